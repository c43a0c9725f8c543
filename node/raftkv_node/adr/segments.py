"""Segments: the log's files on disk (docs/formats/segment.md).

A segment holds a byte-for-byte copy of the log's records, starting at its first LSN. It belongs to one generation,
whose secret is stored in its header. It starts with the hard state, the configuration and the log position as of its
first LSN (D5), so that earlier segments can be deleted. The segments form a chain in which each starts where the
previous one ends.

A file whose sync failed is suspect, because the kernel may have dropped pages while treating them as written. It is
never synced again (D15). The next write copies its synced part to a new file and validates each record. `sync` then
renames the new file over the old one. Until that rename is durable, the old file still holds all records that were
synced earlier.

In disk mode, where batches wait for the flush, zeros are written ahead of the records. A flush that extends the file or
allocates blocks also has to commit the file system's journal. A flush that overwrites previously flushed zeros does
not. Zeros are not a valid record, so recovery treats them as the end of the log (D2).
"""

from __future__ import annotations

import contextlib
import os
import re
import struct
import threading
import time
from bisect import bisect_right
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path
from typing import BinaryIO

from raftkv_node._engine import LogCorrupt, LogIndex, crc32c, log_extract, log_scan
from raftkv_node.adr.decision_table import Owner
from raftkv_node.adr.device_reads import DeviceFile
from raftkv_node.adr.errors import REPLACE, LogFailed, Newer, Refusal, Refused, Unusable, check_record_format
from raftkv_node.adr.files import Files, PagedBytes, is_directory, may_retry
from raftkv_node.adr.held_files import MIN_HELD_SEGMENTS, HeldSegments, name_taken
from raftkv_node.adr.manifest import seed_of
from raftkv_node.adr.os_errors import is_repairable, with_path
from raftkv_node.adr.records import StoredEntry, declared_bytes
from raftkv_node.adr.ring_file import LSN_LIMIT
from raftkv_node.util.histogram import ETCD_BUCKETS, Histogram

SEGMENT_VERSION = 1
SEGMENT_SUFFIX = ".seg"
SEGMENT_HEADER_BYTES = 256
#: Suffix of a segment file while it is being rebuilt.
REBUILT_SUFFIX = ".seg.new"
#: Amount of zeros written ahead in disk mode. With a smaller value, more flushes have to write zeros. With a larger
#: value, those flushes take longer (docs/internals/performance.md).
ZERO_AHEAD_BYTES = 256 << 10
#: No zeros follow a write of this size. Few such writes fit in them, so they would double the log's disk traffic and
#: save few journal commits.
LARGE_WRITE_BYTES = 64 << 10
#: Amount at the end of a segment that stays in the page cache. Older data is dropped in steps of `UNCACHE_STEP_BYTES`.
#: The log is written once and rarely read, and caching all of it would evict the backend's pages.
CACHED_BYTES = 4 << 20
UNCACHE_STEP_BYTES = 2 << 20
#: Amount of a segment or of the log buffer that recovery holds in memory, unless a single record is larger.
READ_CHUNK_BYTES = 1 << 20
#: Amount of a segment's copy that recovery writes between syncs. One sync of a whole segment would block the syncs of
#: other processes on the same disk for tens of milliseconds.
COPY_SYNC_BYTES = 2 << 20

_MAGIC = b"RAFTKVSG"
#: magic, version, crc32c, cluster, member, number, generation, start LSN, ring uuid, disk uuid, secret.
_LAYOUT = struct.Struct("<8sIIQQQQQ16s16s16s")
_CRC_AT = 12
_NAME = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.seg")


@dataclass(frozen=True, slots=True)
class Generation:
    """The values shared by all records of one generation. Each time a log is opened, a new generation starts."""

    number: int
    ring_uuid: bytes
    secret: bytes

    @property
    def seed(self) -> int:
        return seed_of(self.secret)


@dataclass(slots=True)
class Segment:
    """One segment file in the chain.

    `end_lsn` and `highest_index` grow as records are written. `highest_index` is 0 if the segment has no entry.
    """

    path: Path
    generation: Generation
    start_lsn: int
    end_lsn: int
    highest_index: int = 0
    is_released: bool = False
    """Whether the log has deleted the file itself. The segment stays in the chain until that deletion is durable."""

    def offset(self, lsn: int) -> int:
        return SEGMENT_HEADER_BYTES + lsn - self.start_lsn


def segment_name(start_lsn: int, generation: int) -> str:
    return f"{start_lsn:016x}-{generation:016x}{SEGMENT_SUFFIX}"


def encode_header(member: Owner, generation: Generation, start_lsn: int) -> bytes:
    packed = bytearray(SEGMENT_HEADER_BYTES)
    _LAYOUT.pack_into(
        packed,
        0,
        _MAGIC,
        SEGMENT_VERSION,
        0,
        member.cluster_id,
        member.member_id,
        member.number,
        generation.number,
        start_lsn,
        generation.ring_uuid,
        member.disk_uuid,
        generation.secret,
    )
    struct.pack_into("<I", packed, _CRC_AT, crc32c(bytes(packed)))
    return bytes(packed)


def decode_header(data: bytes, path: object = "a segment") -> tuple[Owner, Generation, int] | None:
    """Decodes the header read from `path` into (owner, generation, first LSN). Returns None if it is damaged.

    Raises `Newer` if the header is intact but has a newer version. Every version keeps the magic, the version and the
    checksum at the same offsets.
    """
    if len(data) < SEGMENT_HEADER_BYTES:
        return None
    packed = bytearray(data[:SEGMENT_HEADER_BYTES])
    (crc,) = struct.unpack_from("<I", packed, _CRC_AT)
    struct.pack_into("<I", packed, _CRC_AT, 0)
    if crc != crc32c(bytes(packed)):
        return None
    magic, version, _, cluster, member, number, generation, start, uuid, disk, secret = _LAYOUT.unpack_from(packed)
    if magic != _MAGIC or version < 1:
        return None
    if version > SEGMENT_VERSION:
        raise Newer(path, f"version {version}")
    return Owner(cluster, member, number, disk), Generation(generation, uuid, secret), start


def has_segments(directory: Path) -> bool:
    return is_directory(directory) and any(path.suffix == SEGMENT_SUFFIX for path in directory.iterdir())


def _corrupt(path: Path, reason: object) -> Refused:
    """Returns the error for a damaged segment. Raises `Newer` instead if `reason` refers to a newer record format."""
    check_record_format(path, reason)
    return Refused(
        Refusal.CORRUPT,
        f"segment {path} is damaged: {reason}",
        remedy=f"{REPLACE} (its files were left as they are)",
    )


@contextlib.contextmanager
def _reading(path: Path) -> Iterator[BinaryIO]:
    """Opens a segment file for recovery, and reports `LogCorrupt` as damage to that file.

    A read error counts as corruption, never as the end of the log (D2). The exception is an error that an administrator
    can fix, such as missing permissions or exhausted resources, which is raised as OSError.
    """
    try:
        with path.open("rb") as file:
            yield file
    except LogCorrupt as error:
        raise _corrupt(path, error) from error
    except OSError as error:
        if is_repairable(error):
            raise with_path(path, error) from error
        raise _corrupt(path, error) from error


def _record_chunks(file: BinaryIO, segment: Segment, lo: int, hi: int | None = None) -> Iterator[tuple[int, bytes]]:
    """Yields the LSN and the bytes of consecutive valid records from `lo`, in chunks of whole records.

    Raises `Refused` if they end before `hi`. Without `hi`, the first invalid record ends the result.
    """
    generation, size_bytes = segment.generation, READ_CHUNK_BYTES
    file_end_lsn = segment.start_lsn + os.fstat(file.fileno()).st_size - SEGMENT_HEADER_BYTES
    limit = file_end_lsn if hi is None else hi
    if file_end_lsn < limit:
        raise _corrupt(segment.path, f"it ends at LSN {file_end_lsn}, before {limit}")
    while lo < limit:
        file.seek(segment.offset(lo))
        data = file.read(min(size_bytes, limit - lo))
        end, _, reason, _ = log_scan(data, lo, generation.number, generation.seed)
        if end > lo:
            yield lo, data[: end - lo]
            lo, size_bytes = end, READ_CHUNK_BYTES
        elif size_bytes < declared_bytes(data) <= limit - lo:
            size_bytes = declared_bytes(data)
        elif hi is None:
            return
        else:
            check_record_format(segment.path, reason)
            raise _corrupt(segment.path, f"no valid record at LSN {lo}")


def _absorb(file: BinaryIO, segment: Segment, index: LogIndex, hi: int | None = None) -> None:
    """Adds the records after the segment's `end_lsn` to it and to `index`. `hi` is as in `_record_chunks`."""
    generation = segment.generation
    for lsn, data in _record_chunks(file, segment, segment.end_lsn, hi):
        _, highest = index.absorb(data, lsn, generation.number, generation.seed, lsn == segment.start_lsn)
        segment.end_lsn = lsn + len(data)
        segment.highest_index = max(segment.highest_index, highest)


class Segments:
    """The chain of segment files, the last of which is open for writing. One thread writes, and any thread may read."""

    def __init__(self, files: Files, directory: Path, member: Owner) -> None:
        self._files = files
        self._directory = directory
        self._member = member
        self._lock = threading.Lock()
        self._chain: list[Segment] = []
        self._fd: int | None = None
        self._unsynced = False
        #: Whether the last segment's file must no longer be used after an error. `_replacement` is the file that
        #: replaces it.
        self._suspect = False
        self._replacement: Path | None = None
        #: Amount of zeros written ahead of the records, or 0 for none. Must be set before the first write.
        self.zero_ahead_bytes = 0
        #: Offset in the open file up to which writing zeros was attempted. The attempt may have run out of space.
        self._zeros_to = 0
        self.held = HeldSegments()
        self._written_lsn = 0
        self.rebuilds = 0
        self.sync_durations = Histogram(ETCD_BUCKETS)

    # --- opening ---

    def load(
        self, drained_lsn: int, index: LogIndex, *, may_start_at_drained_lsn: bool = False
    ) -> list[tuple[Path, int, int]]:
        """Reads and validates all records below `drained_lsn`, which must be intact, and adds them to `index`.

        Returns the files that start at or after `drained_lsn` without reading them. Each is a tuple of path, first LSN
        and generation, taken from the file name. No file is changed. `may_start_at_drained_lsn` means that
        `drained_lsn` is the start of the newest segment (disk mode), so all earlier segments may have been released.
        """
        named = []
        for path in sorted(self._directory.iterdir()) if is_directory(self._directory) else []:
            match = _NAME.fullmatch(path.name)
            if match is not None:
                named.append((int(match[1], 16), int(match[2], 16), path))
            elif path.suffix == SEGMENT_SUFFIX:
                raise _corrupt(path, "its file name is not a valid segment name")
        named.sort()
        below = [item for item in named if item[0] < drained_lsn]
        released = may_start_at_drained_lsn and any(start == drained_lsn for start, _, _ in named)
        if drained_lsn > 0 and not below and not released:
            raise Refused(
                Refusal.CORRUPT,
                f"the segments below LSN {drained_lsn} are missing in {self._directory}",
                remedy=REPLACE,
            )
        for position, (start, _, path) in enumerate(below):
            end = below[position + 1][0] if position + 1 < len(below) else drained_lsn
            self._chain.append(self._read_segment(path, start, end, index))
        return [(path, start, generation) for start, generation, path in named if start >= drained_lsn]

    def _header(self, path: Path, data: bytes, start_lsn: int) -> Generation:
        header = decode_header(data, path)
        if header is None:
            raise _corrupt(path, "it has no valid header")
        owner, generation, start = header
        if owner != self._member:
            raise Refused(
                Refusal.MISMATCH,
                f"segment {path} belongs to member {owner.member_id:016x} of cluster {owner.cluster_id:016x} on disk "
                f"{owner.disk_uuid.hex()}, not to this member",
            )
        if start != start_lsn or segment_name(start, generation.number) != path.name:
            raise _corrupt(path, "its header does not match its file name")
        return generation

    def _read_segment(self, path: Path, start: int, end: int, index: LogIndex) -> Segment:
        with _reading(path) as file:
            segment = Segment(path, self._header(path, file.read(SEGMENT_HEADER_BYTES), start), start, start)
            _absorb(file, segment, index, end)
        return segment

    def scan_tail(self, later: list[tuple[Path, int, int]], generation: Generation, index: LogIndex) -> tuple[int, int]:
        """Scans the records of `generation` that follow those read by `load`, and adds them to `index` (disk mode).

        Returns the LSN at which the log ends, and the size of the valid records dropped after it. No file is changed.
        The first invalid record ends the log, unless a later record shows that it was already durable, which means
        corruption (D2). The existence of a later segment shows the same.
        """
        tail = self._chain[-1] if self._chain else None
        dropped = 0
        if tail is not None and tail.generation == generation:
            dropped = self._extend(tail, index)
        for path, start, number in later:
            if number != generation.number:
                continue
            with _reading(path) as file:
                data = file.read(SEGMENT_HEADER_BYTES + 1)
                segment = Segment(path, generation, start, start)
                if decode_header(data, path) is None:
                    if any(_record_chunks(file, segment, start)):
                        raise _corrupt(path, "it has records but no valid header")
                    continue
            found = self._header(path, data, start)
            end = self._chain[-1].end_lsn if self._chain else start
            if found != generation or start != end:
                raise _corrupt(
                    self._chain[-1].path, f"its records end at LSN {end}, but the next segment begins at {start}"
                )
            if len(data) > SEGMENT_HEADER_BYTES:
                dropped = self._extend(segment, index)
            self._chain.append(segment)
        return (self._chain[-1].end_lsn if self._chain else 0), dropped

    def _extend(self, segment: Segment, index: LogIndex) -> int:
        generation = segment.generation
        with _reading(segment.path) as file:
            _absorb(file, segment, index)
            file.seek(segment.offset(segment.end_lsn))
            # Unless the file is damaged, the rest holds only zeros and the write that was interrupted.
            _, count, reason, dropped = log_scan(file.read(), segment.end_lsn, generation.number, generation.seed)
        if reason is not None:
            raise _corrupt(segment.path, reason)
        if count:
            # These records were invalid in the first read. They may be acknowledged, so they must not be dropped (D2).
            raise Unusable(f"segment {segment.path} changed during recovery: check its device, and start again")
        return dropped

    def settle(self, later: list[tuple[Path, int, int]], proven_lsn: int) -> None:
        """Makes the chain durable and removes all data after its end, so that dropped records cannot reappear (D3).

        The data below `proven_lsn` was synced before the manifest recorded that LSN. Segments with records beyond it
        (disk mode) are copied to new files. If their sync failed before the last stop, the kernel treats the dropped
        pages as written, and another sync would succeed without writing them (D15).
        """
        kept = {segment.path for segment in self._chain if segment.end_lsn > segment.start_lsn}
        self._chain = [segment for segment in self._chain if segment.path in kept]
        for path, _, _ in later:
            if path not in kept:
                self._files.unlink(path)
        if self._directory.is_dir():
            for path in sorted(self._directory.glob("*" + REBUILT_SUFFIX)):
                self._files.unlink(path)
        for segment in self._chain:
            if segment.end_lsn > proven_lsn:
                self._replace(segment)
                continue
            fd = self._files.open(segment.path)
            try:
                if os.fstat(fd).st_size > segment.offset(segment.end_lsn):
                    self._files.truncate(fd, segment.offset(segment.end_lsn))
                self._files.fsync(fd)
            finally:
                self._files.close(fd)
        self._files.sync_folder(self._directory)

    # --- writing: one thread ---

    @property
    def end_lsn(self) -> int:
        return self._chain[-1].end_lsn if self._chain else 0

    @property
    def newest_lsn(self) -> int:
        """The start LSN of the newest segment, or -1 if there is no segment."""
        return self._chain[-1].start_lsn if self._chain else -1

    def start(self, generation: Generation, lsn: int) -> None:
        """Creates a new segment at `lsn`, which must be the end of the chain.

        The previous segment must be synced (D14). After an error the file is removed, and the call can be retried with
        a new file.
        """
        assert not self._unsynced, "the previous segment must be synced first (D14)"
        assert not self._chain or self._chain[-1].end_lsn == lsn, "segments must be contiguous"
        self.close()
        path = self._directory / segment_name(lsn, generation.number)
        assert all(segment.path != path for segment in self._chain), "a segment that is in use must not be replaced"
        if path.exists():
            self._files.unlink(path)  # left by a failed attempt that also failed to remove it
        fd = self._files.create(path)
        try:
            # The header and the file name are durable before the first record is written. Records after an invalid
            # header therefore always mean corruption.
            self._files.pwrite(fd, encode_header(self._member, generation, lsn), 0)
            self._files.fsync(fd)
            self._files.sync_folder(self._directory)
        except OSError:
            self._files.close(fd)
            with contextlib.suppress(OSError):
                self._files.unlink(path)
            raise
        self._fd = fd
        self.held.hold(path, fd)
        with self._lock:
            self._chain.append(Segment(path, generation, lsn, lsn))

    def reopen(self) -> None:
        """Opens the last segment for writing, so that recovered records can be appended to it."""
        assert self._fd is None
        self._fd = self._files.open(self._chain[-1].path)

    def write(self, data: bytes, lsn: int, highest_index: int) -> None:
        """Writes records to the last segment at `lsn`. Idempotent until `sync`, which advances the segment's end.

        After an error, the caller must write again starting at the segment's `end_lsn`. The retry uses the same file if
        the disk was full, and a replacement file otherwise.
        """
        segment = self._chain[-1]
        if self._suspect:
            self._rebuild(segment)
        assert self._fd is not None
        self._unsynced = True
        end = segment.offset(lsn) + len(data)
        try:
            self._files.pwrite(self._fd, data, segment.offset(lsn))
            self._written_lsn = lsn + len(data)
            if self.zero_ahead_bytes and end > self._zeros_to and len(data) < LARGE_WRITE_BYTES:
                self._zero_ahead(end)
        except OSError as error:
            self._suspect = not may_retry(error)
            raise
        segment.highest_index = max(segment.highest_index, highest_index)

    def _zero_ahead(self, end: int) -> None:
        """Writes zeros after the records, starting at the file offset `end`. The next sync makes them durable.

        Running out of space is ignored, so that the disk accepts records for as long as it would without the zeros. The
        next attempt is made when the records pass the end of this attempt's range.
        """
        assert self._fd is not None
        self._zeros_to = end + self.zero_ahead_bytes
        try:
            self._files.pwrite(self._fd, PagedBytes(self.zero_ahead_bytes), end)
        except OSError as error:
            if not may_retry(error):
                raise

    def sync(self, end_lsn: int) -> None:
        """Makes all written records durable, and advances the last segment's end to `end_lsn`."""
        assert self._fd is not None
        assert not self._suspect, "a failed sync is never tried again on the same file (D15)"
        started_at = time.monotonic()
        try:
            self._files.fdatasync(self._fd)
        except OSError:
            self._suspect = True
            raise
        segment = self._chain[-1]
        if self._replacement is not None:
            self._files.rename(self._replacement, segment.path)
            self.held.hold(segment.path, self._fd)
            self._replacement = None
            self._files.sync_folder(self._directory)
            self.rebuilds += 1
        self.sync_durations.add(time.monotonic() - started_at)
        self._unsynced = False
        steps_before = segment.offset(segment.end_lsn) // UNCACHE_STEP_BYTES
        with self._lock:
            segment.end_lsn = end_lsn
        reached = segment.offset(end_lsn) // UNCACHE_STEP_BYTES * UNCACHE_STEP_BYTES
        if reached > max(steps_before * UNCACHE_STEP_BYTES, CACHED_BYTES):
            self._files.uncache(self._fd, reached - CACHED_BYTES)

    def _rebuild(self, segment: Segment) -> None:
        """Copies the synced part of a suspect segment to a new file and opens it. The caller rewrites the rest."""
        self.close()
        self._fd, self._replacement = self._copy(segment)
        self._suspect = False

    def _replace(self, segment: Segment) -> None:
        """Replaces a segment's file with a synced copy. The caller syncs the directory."""
        fd, temporary = self._copy(segment, in_steps=True)
        try:
            self._files.fsync(fd)
        finally:
            self._files.close(fd)
        self._files.rename(temporary, segment.path)

    def _copy(self, segment: Segment, *, in_steps: bool = False) -> tuple[int, Path]:
        """Validates a segment's header and its records up to `end_lsn`, and copies them to a temporary file.

        Returns the descriptor and the path of the copy, which the caller must sync. `in_steps` also syncs it after each
        `COPY_SYNC_BYTES`. A running member omits it, because any failed sync discards the copy and counts as a retry.
        """
        temporary = segment.path.with_suffix(REBUILT_SUFFIX)
        with contextlib.suppress(FileNotFoundError):
            self._files.unlink(temporary)
        fd = self._files.create(temporary)
        try:
            held = self.held.descriptor(segment.path)
            with segment.path.open("rb") if held is None else os.fdopen(held, "rb", closefd=False) as file:
                file.seek(0)
                header = file.read(SEGMENT_HEADER_BYTES)
                self._header(segment.path, header, segment.start_lsn)
                self._files.pwrite(fd, header, 0)
                synced_lsn = segment.start_lsn
                for lsn, data in _record_chunks(file, segment, segment.start_lsn, segment.end_lsn):
                    if in_steps and lsn + len(data) - synced_lsn > COPY_SYNC_BYTES:
                        self._files.fdatasync(fd)
                        synced_lsn = lsn
                    self._files.pwrite(fd, data, segment.offset(lsn))
        except Exception:
            self._files.close(fd)
            with contextlib.suppress(OSError):
                self._files.unlink(temporary)
            raise
        return fd, temporary

    def close(self) -> None:
        if self._fd is not None:
            self._files.close(self._fd)
            self._fd = None
        self._zeros_to = 0

    # --- deleted files (D32) ---

    def hold_files(self) -> None:
        self.held.is_enabled = True
        for segment in self._chain:
            with contextlib.suppress(FileNotFoundError), segment.path.open("rb") as file:
                self.held.hold(segment.path, file.fileno())
        if self._fd is not None and self._replacement is None:  # This file may have been deleted since the start.
            self.held.hold(self._chain[-1].path, self._fd)

    def close_stored(self, below_index: int) -> None:
        """Closes the older segments that hold only entries below `below_index`, which the database has stored.

        The others stay open. A member that cannot save a deleted segment stores no vote until the segment's entries
        are committed, and that commit may require its vote.
        """
        if not self.held.has_older_segments:
            return
        with self._lock:
            older = self._chain[:-MIN_HELD_SEGMENTS]
        for segment in takewhile(lambda segment: segment.highest_index < below_index, older):
            self.held.drop(segment.path)

    def relocate(self, directory: Path) -> bool:
        """Continues in the moved `directory`. Returns whether it still has all segments."""
        self._directory = directory
        for segment in self._chain:
            segment.path = directory / segment.path.name
        return not self.missing()

    def missing(self) -> list[Segment]:
        with self._lock:
            chain = list(self._chain)
        return [segment for segment in chain if not segment.is_released and self.held.is_missing(segment.path)]

    def save_missing(self, below_index: int, index: LogIndex) -> None:
        """Copies the deleted segments that are open, and releases the others as far as `below_index` allows.

        The newest comes first, because a crash must not leave a shorter log that looks complete.
        """
        for segment in reversed(self.missing()):
            if self.held.descriptor(segment.path) is None:
                self.release(below_index, index, max_segments=self._chain.index(segment) + 1)
                return
            try:
                self._save(segment)
            except OSError as error:
                if may_retry(error):  # The open files still occupy the space that their deletion was meant to free.
                    self.release(below_index, index)
                raise

    def _save(self, segment: Segment) -> None:
        with contextlib.suppress(FileNotFoundError), segment.path.open("rb") as other:
            if other.read(SEGMENT_HEADER_BYTES) != encode_header(self._member, segment.generation, segment.start_lsn):
                raise name_taken(segment.path)
        fd, temporary = self._copy(segment)
        try:
            self._files.fsync(fd)
            self._files.rename(temporary, segment.path)
            self._files.sync_folder(self._directory)
        except OSError:
            self._files.close(fd)
            raise
        self.held.hold(segment.path, fd)
        if segment is self._chain[-1]:
            self.close()
            self._fd, self._replacement, self._suspect = fd, None, False
        else:
            self._files.close(fd)

    # --- reading: any thread ---

    def segment_at(self, lsn: int) -> Segment | None:
        """Returns the segment whose synced records include `lsn`, or None if there is none."""
        with self._lock:
            position = bisect_right(self._chain, lsn, key=lambda segment: segment.start_lsn) - 1
            if position < 0 or lsn >= self._chain[position].end_lsn:
                return None
            return self._chain[position]

    def read(self, segment: Segment, places: list[tuple[int, int, int]]) -> list[StoredEntry]:
        """Reads and validates the entries at `places`, an ascending list of (index, LSN, size in bytes).

        Raises FileNotFoundError if the segment was released concurrently, and `LogFailed` if it is damaged.
        """
        lo = places[0][1]
        hi = places[-1][1] + places[-1][2]
        with segment.path.open("rb", buffering=0) as file:
            data = os.pread(file.fileno(), hi - lo, segment.offset(lo))
        generation = segment.generation
        try:
            found = log_extract(data, lo, generation.number, generation.seed, [place[1] for place in places])
        except LogCorrupt as error:
            if self.held.is_enabled and self.held.is_missing(segment.path):  # Another file has taken its name.
                raise FileNotFoundError(segment.path) from error
            raise LogFailed(f"segment {segment.path} is damaged: {error}") from error
        return [StoredEntry(*item) for item in found]

    def verify(self, lsn: int, on_read: Callable[[int], object]) -> int | None:
        """Implements `Log.verify_segment`."""
        with self._lock:
            segment = next((segment for segment in self._chain if segment.end_lsn > lsn), None)
        if segment is None:
            return None
        end_lsn = segment.end_lsn
        try:
            with _reading(segment.path), DeviceFile(segment.path) as file:
                self._header(segment.path, file.read(SEGMENT_HEADER_BYTES), segment.start_lsn)
                for _, data in _record_chunks(file, segment, segment.start_lsn, end_lsn):
                    on_read(len(data))
        except (Refused, FileNotFoundError) as error:
            is_absent = isinstance(error.__cause__ or error, FileNotFoundError)
            if self.held.is_enabled and (is_absent or self.held.is_missing(segment.path)):
                return end_lsn  # A deleted file is saved again, which verifies it.
            # `release` deletes the oldest file before it removes that segment from the chain.
            with self._lock:
                may_be_released = segment not in (self._chain[1:] or self._chain)
            if segment.path.exists() or not may_be_released:
                raise
        return end_lsn

    # --- releasing ---

    def release(
        self, below_index: int, index: LogIndex, *, proven_lsn: int = LSN_LIMIT, max_segments: int = 1 << 62
    ) -> int:
        """Deletes up to `max_segments` of the oldest segments that hold only entries below `below_index` (D14).

        Returns the number of deleted segments. The newest segment is never deleted. A segment is deleted only if its
        successor's file name and preamble are synced. For a segment written by this process, `end_lsn` shows that,
        because only `sync` advances it. For a segment that was only read during recovery, it is known only below
        `proven_lsn`.
        """
        released = 0
        while released < max_segments:
            with self._lock:
                if len(self._chain) < 2:
                    return released
                oldest, following = self._chain[0], self._chain[1]
            is_synced = following.end_lsn > following.start_lsn and following.start_lsn < proven_lsn
            if oldest.highest_index >= below_index or not is_synced:
                return released
            index.release(following.start_lsn)
            # Sync after each deletion, so that a power loss cannot bring back an older segment and leave a gap after
            # it. Remove the segment from the chain last, so that it is retried first after an error.
            with contextlib.suppress(FileNotFoundError):
                self._files.unlink(oldest.path)
            oldest.is_released = True
            self.held.drop(oldest.path)
            self._files.sync_folder(self._directory)
            with self._lock:
                self._chain.pop(0)
            released += 1
        return released

    def total_bytes(self) -> int:
        with self._lock:
            return sum(segment.end_lsn - segment.start_lsn for segment in self._chain)

    def unsynced_bytes(self) -> int:
        """Returns the size of the records that occupy space, but are not part of `total_bytes` yet."""
        return max(self._written_lsn - self.end_lsn, 0)

    def count(self) -> int:
        with self._lock:
            return len(self._chain)

    def forget(self) -> None:
        """Closes the open file and empties the chain when the log is retired. `wipe_segments` deletes the files."""
        self.close()
        with self._lock:
            self._chain = []


def wipe_segments(files: Files, directory: Path) -> None:
    """Durably deletes all segments in `directory`, including partly rebuilt ones. Succeeds if there are none."""
    for path in sorted(directory.glob("*.seg*")):
        if path.name.endswith((SEGMENT_SUFFIX, REBUILT_SUFFIX)):
            with contextlib.suppress(FileNotFoundError):
                files.unlink(path)
    if directory.is_dir():
        files.sync_folder(directory)
