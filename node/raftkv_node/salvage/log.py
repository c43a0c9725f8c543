"""Finds every valid record in a member's segments and log buffer, including the records after a damaged one.

Records are aligned and carry their LSN, and a client cannot forge their checksum (D1). A scan can therefore resume
after damage. The log buffer is scanned as a whole, because it has a second copy of drained records until a
clean shutdown.
"""

from __future__ import annotations

import heapq
import os
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from operator import add
from pathlib import Path
from typing import NamedTuple

from raftkv_node._engine import crc32c
from raftkv_node.adr import records
from raftkv_node.adr.errors import Newer, Unusable
from raftkv_node.adr.manifest import Manifest, Mode, State, seed_of
from raftkv_node.adr.ring_file import DATA_OFFSET_BYTES, read_headers, ring_directory
from raftkv_node.adr.segments import SEGMENT_HEADER_BYTES, SEGMENT_SUFFIX, decode_header
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.types import Entry
from raftkv_node.store.backend.pages import BLOCK_BYTES, MAX_VALUE_BYTES, read_blocks

_HEADER = struct.Struct("<IIBBB5xQQ8xQQ8x")
"""The checksum, payload length, version, type, kind, generation, LSN, term and index (docs/formats/adr-ring.md)."""
_PAD = 5
_GENERATION_AT = 16
_SEGMENT_SECRET = slice(88, 104)


class _Record(NamedTuple):
    lsn: int
    size_bytes: int
    type: int
    kind: int
    term: int
    entry_index: int
    file: _File
    offset: int


class _File:
    """A segment or a log buffer. It is open only while it is read, because a log may have thousands of segments."""

    def __init__(self, path: Path, generation: int, seeds: set[int], offset_of: Callable[[int], int]) -> None:
        self.path, self.generation, self.seeds = path, generation, seeds
        self.unreadable: set[int] = set()
        self.offset_of = offset_of
        """Returns the position of an LSN in the file."""

    def scan(self, offset: int) -> Iterator[_Record]:
        marker = self.generation.to_bytes(8, "little")
        with self.path.open("rb") as file:
            fd, end = file.fileno(), os.fstat(file.fileno()).st_size
            while offset < end:
                if (found := self._decode(fd, offset)) is not None:
                    yield found[0]
                    offset += found[0].size_bytes
                    continue
                offset += records.RECORD_ALIGN_BYTES
                at = read_blocks(fd, offset + _GENERATION_AT, BLOCK_BYTES, self.unreadable).find(marker)
                offset += BLOCK_BYTES if at < 0 else at - at % records.RECORD_ALIGN_BYTES

    def payload(self, offset: int) -> bytes:
        with self.path.open("rb") as file:
            if (found := self._decode(file.fileno(), offset)) is None:
                raise Unusable(f"{self.path} changed while it was read: copy the member's files to a healthy disk")
        return found[1]

    def has_remains(self, lsn: int) -> bool:
        """Returns whether a record may have been written at `lsn`, where no valid one was found."""
        if (offset := self.offset_of(lsn)) < 0:
            return False
        with self.path.open("rb") as file:
            data = read_blocks(file.fileno(), offset, 2 * BLOCK_BYTES, self.unreadable)
            if offset // BLOCK_BYTES in self.unreadable:
                return True
            if self.path.suffix == SEGMENT_SUFFIX:
                return any(data)
            # A log buffer has older records there, or a part of one.
            _, _, version, _, _, generation, found_lsn, _, _ = _HEADER.unpack_from(data)
            is_header = found_lsn == lsn or (version, generation) == (1, self.generation)
            return is_header and self._decode(file.fileno(), offset) is None

    def _decode(self, fd: int, offset: int) -> tuple[_Record, bytes] | None:
        header = read_blocks(fd, offset, _HEADER.size, self.unreadable)
        crc, length, version, record_type, kind, generation, lsn, term, index = _HEADER.unpack(header)
        payload = b""
        if generation == self.generation and record_type != _PAD and 0 < length <= MAX_VALUE_BYTES:
            payload = read_blocks(fd, offset + _HEADER.size, length, self.unreadable)
        if generation != self.generation or all(crc32c(header[4:] + payload, seed) != crc for seed in self.seeds):
            return None
        if version != 1 or record_type > _PAD:
            raise Newer(self.path, f"a record of version {version} and type {record_type}")
        return _Record(lsn, records.record_bytes(length), record_type, kind, term, index, self, offset), payload


class SalvagedLog:
    """The entries that can be read. Their indexes may have gaps."""

    def __init__(self, manifest: Manifest | None, segments: Path, adr_path: Path | None, founding: bytes) -> None:
        self._entries: dict[int, _Record] = {}
        self.last_index = self.commit_index = self._last_term = 0
        self._voters = Configuration.decode(founding).all_voters if founding else frozenset()
        self.open_end = "" if manifest is not None else "the manifest is missing or damaged"
        """The reason why entries after `last_index` may have existed, or empty."""
        self.member_id = int(manifest.member_id, 16) if manifest is not None else 0
        self._manifest = manifest
        self._files: list[_File] = []
        self._reclaimed_lsn = 0
        """The log reached at least this LSN, according to the log buffer's header."""
        buffered = self._scan_buffer(adr_path)
        end_lsn = self._load(heapq.merge(self._scan_segments(segments), buffered, key=lambda record: record.lsn))
        if manifest is not None:
            is_dirty = manifest.state == State.DIRTY
            if end_lsn < manifest.drained_lsn + (is_dirty and manifest.mode == Mode.DISK):
                self.open_end = f"the end of the log in {segments} is missing or damaged (see --adr-drain-dir)"
            elif end_lsn < self._reclaimed_lsn:
                self.open_end = "the log buffer has drained records that this disk lacks, so the disk is an old copy"
            elif is_dirty and any(file.has_remains(end_lsn) for file in self._files):
                self.open_end = "the last write to the log is damaged, or was never completed"

    @property
    def is_sole_voter(self) -> bool:
        return self._voters == {self.member_id}

    def _scan_buffer(self, adr_path: Path | None) -> list[_Record]:
        manifest = self._manifest
        if manifest is None or manifest.mode != Mode.RING:
            return []
        directory = ring_directory(adr_path or Path(manifest.adr_path), int(manifest.cluster_id, 16), manifest.number)
        path, data_bytes = directory / manifest.ring_file, manifest.ring_size_bytes - DATA_OFFSET_BYTES
        file = _File(path, manifest.generation, {manifest.seed}, lambda lsn: DATA_OFFSET_BYTES + lsn % data_bytes)
        try:
            found = sorted(file.scan(DATA_OFFSET_BYTES), key=lambda record: record.lsn)
            self._reclaimed_lsn = max((header.reclaimed_lsn for header in read_headers(path)), default=0)
        except OSError as error:
            if manifest.state == State.DIRTY:  # Otherwise the segments have all records.
                self.open_end = f"the log buffer {file.path} cannot be read: {error.strerror} (see --adr-path)"
            return []
        self._files.append(file)
        return found

    def _scan_segments(self, directory: Path) -> Iterator[_Record]:
        manifest, named = self._manifest, []
        for path in sorted(directory.iterdir()) if directory.exists() else ():
            with suppress(ValueError):
                start, generation = (int(part, 16) for part in path.name.removesuffix(SEGMENT_SUFFIX).split("-"))
                named.append((start, generation, path))
        for number, (start, generation, path) in enumerate(named, 1):
            with path.open("rb") as opened:
                header = read_blocks(opened.fileno(), 0, SEGMENT_HEADER_BYTES, set())
            file = _File(
                path, generation, {seed_of(header[_SEGMENT_SECRET])}, partial(add, SEGMENT_HEADER_BYTES - start)
            )
            decoded = decode_header(header, path)
            if manifest is not None:
                if decoded is not None and decoded[0].disk_uuid.hex() != manifest.disk_uuid:
                    raise Unusable(f"the segment {path} belongs to another member: correct --adr-drain-dir")
                file.seeds.add(manifest.seed)
            self._files.append(file)
            for record in file.scan(SEGMENT_HEADER_BYTES):
                is_in_place = record.offset == file.offset_of(record.lsn)
                if is_in_place and (number == len(named) or record.lsn < named[number][0]):
                    yield record

    def _load(self, found: Iterator[_Record]) -> int:
        """Builds the list of entries from records in LSN order, and returns the LSN after the last record."""
        end_lsn, commit_at_gap = 0, None
        for record in found:
            if record.lsn < end_lsn:
                continue
            if record.lsn > end_lsn and commit_at_gap is None:
                commit_at_gap = self.commit_index
            end_lsn, index = record.lsn + record.size_bytes, record.entry_index
            is_entry = record.type == records.ENTRY
            is_position = record.type == records.MARK and record.kind in (records.MARK_POSITION, records.MARK_SNAPSHOT)
            is_new_term = (is_entry or is_position or record.type == records.HARD_STATE) and (
                record.term != self._last_term
            )
            if commit_at_gap is not None and is_new_term and not self.is_sole_voter:
                self._truncate(commit_at_gap)  # The lost records may have replaced the uncommitted entries.
            if is_entry:
                self._truncate(index - 1)
                self._entries[index] = record
            elif is_position:
                self._truncate(index if record.kind == records.MARK_POSITION else 0)
            elif record.type == records.HARD_STATE:
                self.commit_index = index
            elif record.type == records.CONFIGURATION and (payload := record.file.payload(record.offset)):
                self._voters = Configuration.decode(payload).all_voters
            if is_entry or is_position:
                self.last_index, self._last_term, commit_at_gap = index, record.term, None
        if commit_at_gap is not None:
            self.open_end = "records at the end of the log are damaged"
        return end_lsn

    def _truncate(self, last_index: int) -> None:
        while self._entries and next(reversed(self._entries)) > last_index:
            self._entries.popitem()

    def reach(self, index: int, term: int) -> int:
        """Returns the last index to which the log continues the state at this entry without a gap."""
        if index in self._entries and self._entries[index].term != term:
            return index
        while (record := self._entries.get(index + 1)) is not None and record.term >= term:
            index, term = index + 1, record.term
        return index

    def entries(self, after: int) -> Iterator[Entry]:
        """Yields the entries above an index in order, also across gaps."""
        for index, record in self._entries.items():
            if index > after:
                yield Entry(record.term, index, record.kind, record.file.payload(record.offset))
