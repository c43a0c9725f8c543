"""Backend snapshots as byte streams, produced from one consistent view and verified as they are received.

`SnapshotSource` holds an LMDB read transaction, which sees exactly one synced commit, and produces the stream in
pieces. Changes that are applied but not yet committed are not included. They are in the log, and the stream states its
applied index. The transaction prevents LMDB from reusing the pages that it sees, so a source must not stay open
indefinitely, and it fails before the growth of the file endangers the backend.

`SnapshotSink` accepts the stream in pieces of any size, verifies it, and writes it to a separate LMDB environment. It
modifies nothing else. Its memory use is bounded by two batches of `SINK_BYTES` plus one record and one piece,
apart from the checksums. `docs/formats/snapshot.md` specifies the format.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import hashlib
import shutil
import struct
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

import lmdb

from raftkv_node._engine import KeyOrderError, crc32c
from raftkv_node.adr.free_space import usage_of
from raftkv_node.adr.volume import Volume
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.errors import ConfigurationError, ConfigurationTooNew
from raftkv_node.raft.ready import Snapshot
from raftkv_node.store.backend.checksums import Checksums
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.environment import Commit
from raftkv_node.store.backend.schema import (
    APPLIED,
    APPLIED_KEY,
    CHECKSUMS_TABLE,
    CHECKSUMS_VERSION,
    CONFIGURATION_KEY,
    FIRST_VERSION,
    LMDB_LIB_VERSION,
    META_TABLE,
    REVISION_KEY,
    REVISIONS,
    REVISIONS_TABLE,
    ROOT_KEY,
    SNAPSHOT_KEY,
    VERSION,
    VERSION_KEY,
)
from raftkv_node.store.backend.schema import FORMAT_VERSION as BACKEND_VERSION
from raftkv_node.store.errors import StoreCorrupt, StoreDamaged, StoreError, StoreNewer

MAGIC = b"RAFTKVSN"
FORMAT_VERSION = 1
HEADER = struct.Struct(">8sIIQQQQI")
"""The stream header: magic, version, backend version, cluster id, index, term, configuration index and length."""
CHECK = struct.Struct(">I")
RECORD = struct.Struct(">BHI")
"""A record header: database number, key length, value length."""
END = struct.Struct(">BQ")
"""The trailer: a zero byte and the number of records. The digest follows it."""
DIGEST_BYTES = 32
META = 1
DATABASES = ((META, b"meta"), (2, b"members"), (3, b"revisions"), (4, b"leases"), (5, b"accounts"))
"""The backend's databases with their numbers, in stream order."""
MAX_CONFIGURATION_BYTES = 16 << 20
MAX_RECORD_BYTES = 256 << 20
"""An upper bound on the size of a record. None can be larger, because a request has at most 48 MiB."""
PIECE_BYTES = 64 << 10
"""The source collects records up to this size before it hashes and emits them."""
SINK_BYTES = 4 << 20
"""The sink writes a transaction once it has buffered this many bytes."""
MAX_GROWTH_SHARE = 0.5
"""Share of the space that is left for the backend's file at the start of a snapshot, which the file may use up."""


def max_backend_bytes(backend: Backend) -> int:
    """Returns the size to which the backend's file may grow during a snapshot that starts now.

    A full disk or map would stop the member. The free space is measured through the open file, which may be
    renamed or deleted at any moment.
    """
    spare_bytes = min(backend.map_bytes - backend.size_bytes, usage_of(backend.database.file.open_path).free_bytes)
    return backend.size_bytes + int(max(0, spare_bytes) * MAX_GROWTH_SHARE)


class SnapshotInvalid(StoreCorrupt):
    """The data is not a valid, complete snapshot of this format."""


class SnapshotHeader(NamedTuple):
    """The decoded header of a snapshot stream."""

    cluster_id: int
    snapshot: Snapshot
    configuration: bytes
    """The encoded configuration, exactly as it appears in the stream."""


class SnapshotSource:
    """Produces a snapshot stream from one LMDB read transaction. Use it from one thread at a time.

    Close it promptly, because the open transaction prevents LMDB from reusing pages.
    """

    def __init__(self, backend: Backend, cluster_id: int, bootstrap_configuration: bytes) -> None:
        """`bootstrap_configuration` is in encoded form, and is used if no configuration entry has been applied yet."""
        backend.queue.expedite()  # A receiver that needs a newer state retries.
        self.size_bytes = backend.size_in_use_bytes
        """The approximate size of the stream."""
        self._backend = backend
        self._max_backend_bytes = max_backend_bytes(backend)
        self._failure: Callable[[], StoreError] | None = None
        self._commit: Commit | None = Commit(backend.database)
        self._buffer = bytearray()
        try:
            meta = dict(self._commit.read(META_TABLE))
            self.index, self.term = APPLIED.unpack(meta[APPLIED_KEY]) if APPLIED_KEY in meta else (0, 0)
            self.revision: int = REVISIONS.unpack(meta[REVISION_KEY])[0] if REVISION_KEY in meta else 1
            stored = meta.get(CONFIGURATION_KEY, bytes(8) + bootstrap_configuration)
            head = HEADER.pack(
                MAGIC,
                FORMAT_VERSION,
                VERSION.unpack(meta[VERSION_KEY])[0],
                cluster_id,
                self.index,
                self.term,
                int.from_bytes(stored[:8], "big"),
                len(stored) - 8,
            )
            head += stored[8:]
            head += CHECK.pack(crc32c(head))
            self._pieces: Iterator[bytes] | None = _pieces(head, self._commit)
        except BaseException:
            self.close()
            raise

    def read(self, max_bytes: int) -> bytes:
        """Returns up to `max_bytes` of the stream, or b"" at its end.

        Raises `StoreDamaged` for damage, and `StoreError` if the backend has grown beyond `max_backend_bytes`.
        """
        if self._commit is not None and self._backend.size_bytes > self._max_backend_bytes:
            self._failure = partial(
                StoreError, "the database grew too much during the transfer; enlarge the member's disk and quota"
            )
            self.close()  # The caller may keep the source for retries, but the growth must stop now.
        if self._failure is not None:
            raise self._failure()
        buffer = self._buffer
        while len(buffer) < max_bytes and self._pieces is not None:
            try:
                piece = next(self._pieces, None)
            except StoreDamaged as error:
                self._failure = partial(StoreDamaged, str(error), error.needs_snapshot)
                self.close()
                raise
            if piece is None:
                self._release()
            else:
                buffer += piece
        data = bytes(memoryview(buffer)[:max_bytes])
        del buffer[:max_bytes]
        return data

    @property
    def done(self) -> bool:
        """Whether the whole stream has been read."""
        return self._pieces is None and not self._buffer and self._failure is None

    def close(self) -> None:
        """Releases the source. May be called more than once, but not while another thread is reading."""
        self._buffer.clear()
        self._release()

    def _release(self) -> None:
        """Ends the read transaction, so that LMDB can reuse its pages."""
        self._pieces = None
        if self._commit is not None:
            commit, self._commit = self._commit, None
            commit.close()


def _pieces(head: bytes, commit: Commit) -> Iterator[bytes]:
    """Yields the stream in pieces of about `PIECE_BYTES`. The trailer follows only if all tables verify (D19)."""
    digest = hashlib.sha256()
    pack = RECORD.pack
    parts, size, records = [head], len(head), 0
    for number, name in DATABASES:
        for key, value in commit.read(name):
            parts += (pack(number, len(key), len(value)), key, value)
            size += RECORD.size + len(key) + len(value)
            records += 1
            if size >= PIECE_BYTES:
                data = b"".join(parts)
                digest.update(data)
                yield data
                parts, size = [], 0
    parts.append(END.pack(0, records))
    data = b"".join(parts)
    digest.update(data)
    yield data + digest.digest()


_LOCK_FILE_BYTES = 8192
"""The size of LMDB's lock file for its default number of readers."""


class SnapshotSink:
    """Verifies a snapshot stream and writes it to a new LMDB environment. Use it from one thread at a time."""

    def __init__(self, directory: Path, cluster_id: int, map_bytes: int, volume: Volume | None = None) -> None:
        """Creates `directory`, replacing any existing directory. `map_bytes` is the environment's map size."""
        self.directory = directory
        self.head: SnapshotHeader | None = None
        self.complete = False
        """Whether the whole stream was received and its digest verified. It is durable only after `finish`."""
        self.bytes = 0
        self._cluster_id = cluster_id
        self._volume = volume
        self._backend_version = FIRST_VERSION
        self._digest = hashlib.sha256()
        self._buffer = bytearray()
        self._records = 0
        self._buffered: dict[int, list[tuple[bytes, bytes]]] = {number: [] for number, _ in DATABASES}
        self._buffered_bytes = 0
        self._last = (0, b"")
        self._checksums = Checksums()
        """Computed from the stream if the sender stores its checksums."""
        self._writer = ThreadPoolExecutor(2, "snapshot-sink")
        self._writing: list[Future[None]] = []
        """The transaction of the previous batch, and the sync of the batch before it."""
        shutil.rmtree(directory, ignore_errors=True)
        self._require_space()
        directory.mkdir(mode=0o700)
        # LMDB maps its lock file. On a full volume, a write to an unallocated page of that map raises SIGBUS.
        lock_file = directory / "lock.mdb"
        lock_file.touch(0o600)
        lock_file.write_bytes(bytes(_LOCK_FILE_BYTES))
        self._env: lmdb.Environment | None = lmdb.open(
            str(directory),
            map_size=map_bytes,
            max_dbs=8,
            mode=0o600,
            readahead=False,
            sync=False,  # Nothing depends on the file before `finish` has synced it.
            lib_version=LMDB_LIB_VERSION,
        )
        self._databases = {number: self._env.open_db(name) for number, name in DATABASES}

    def feed(self, data: bytes) -> None:
        """Consumes the next bytes of the stream.

        Raises `SnapshotInvalid` for bad data, `lmdb.Error` or `OSError` for a disk failure, and `StoreNewer` for a
        snapshot from a newer release. Discard the sink after an error.
        """
        if self.complete:
            raise SnapshotInvalid("unexpected data follows the end of the snapshot")
        self.bytes += len(data)
        self._buffer += data
        offset = 0
        if self.head is None:
            offset = self._parse_header()
            if self.head is None:
                return
        offset = self._parse_records(offset)
        self._digest.update(memoryview(self._buffer)[:offset])
        del self._buffer[:offset]
        if self._buffer[:1] == b"\0" and len(self._buffer) >= END.size + DIGEST_BYTES:
            self._parse_trailer()
        if self._buffered_bytes >= SINK_BYTES or self.complete:
            self._write()
        if self.complete:
            self._wait_for_write()

    def _parse_header(self) -> int:
        """Parses and validates the header. Returns its end offset, or 0 if it has not fully arrived yet."""
        buffer = self._buffer
        if len(buffer) < HEADER.size:
            return 0
        magic, version, backend_version, cluster_id, index, term, configuration_index, length = HEADER.unpack_from(
            buffer
        )
        if magic != MAGIC:
            raise SnapshotInvalid("the data does not start with a RaftKV snapshot header")
        if length > MAX_CONFIGURATION_BYTES:
            raise SnapshotInvalid(f"the snapshot's membership configuration is too large ({length} bytes)")
        end = HEADER.size + length
        if len(buffer) < end + CHECK.size:
            return 0
        head = bytes(buffer[:end])
        if CHECK.unpack_from(buffer, end)[0] != crc32c(head):
            raise SnapshotInvalid("the snapshot's header checksum does not match")
        found = f"version {version} with a backend of version {backend_version}"
        if version > FORMAT_VERSION or backend_version > BACKEND_VERSION:
            raise StoreNewer("a snapshot that the leader sent", found)
        if version < 1 or backend_version < FIRST_VERSION:
            raise SnapshotInvalid(f"the snapshot has an invalid format ({found})")
        if cluster_id != self._cluster_id:
            raise SnapshotInvalid(
                f"the snapshot belongs to cluster {cluster_id:x}, but this member is in cluster {self._cluster_id:x}"
            )
        try:
            configuration = Configuration.decode(head[HEADER.size :])
        except ConfigurationTooNew as error:
            raise StoreNewer("the configuration in a snapshot that the leader sent", str(error)) from error
        except ConfigurationError as error:
            raise SnapshotInvalid(f"the snapshot's membership configuration is invalid: {error}") from error
        self._backend_version = backend_version
        self.head = SnapshotHeader(
            cluster_id, Snapshot(index, term, configuration_index, configuration), head[HEADER.size :]
        )
        return HEADER.size + int(length) + CHECK.size

    def _parse_records(self, offset: int) -> int:
        """Parses all complete records from `offset` on. Returns the offset of the unparsed remainder."""
        buffer, buffered = self._buffer, self._buffered
        unpack = RECORD.unpack_from
        end = len(buffer)
        last_number, last_key = self._last
        while end - offset >= RECORD.size and buffer[offset]:
            number, key_bytes, value_bytes = unpack(buffer, offset)
            if number not in buffered or value_bytes > MAX_RECORD_BYTES:
                raise SnapshotInvalid(f"the snapshot has an invalid record (database {number}, {value_bytes} bytes)")
            key_at = offset + RECORD.size
            value_at = key_at + key_bytes
            if end - value_at < value_bytes:
                break
            key = bytes(buffer[key_at:value_at])
            if (number, key) <= (last_number, last_key):
                raise SnapshotInvalid(f"snapshot record {key.hex()} is out of order")
            offset = value_at + value_bytes
            buffered[number].append((key, bytes(memoryview(buffer)[value_at:offset])))
            self._buffered_bytes += RECORD.size + key_bytes + value_bytes
            self._records += 1
            last_number, last_key = number, key
        self._last = last_number, last_key
        return offset

    def _parse_trailer(self) -> None:
        _, records = END.unpack_from(self._buffer)
        self._digest.update(self._buffer[: END.size])
        found = bytes(self._buffer[END.size : END.size + DIGEST_BYTES])
        if records != self._records or found != self._digest.digest():
            raise SnapshotInvalid("the snapshot's SHA-256 digest or record count does not match its contents")
        if len(self._buffer) > END.size + DIGEST_BYTES:
            raise SnapshotInvalid("unexpected data follows the end of the snapshot")
        self.complete = True

    def _require_space(self) -> None:
        volume = self._volume
        if volume is not None and not volume.make_room(self._buffered_bytes + volume.copy_margin_bytes()):
            volume.has_refused_snapshot = True
            raise OSError(
                f"the volume of {volume.directory} has no space for a second copy of the database: enlarge it, "
                "or replace this member"
            )

    def _write(self) -> None:
        """Waits until the previous batch is written. Then starts to sync it, and to write the buffered records.

        The syncs limit the dirty pages. One large sync at the end would delay every log on the same disk.
        """
        self._wait_for_write()
        self._require_space()
        batch, self._buffered = self._buffered, {number: [] for number in self._buffered}
        self._buffered_bytes = 0
        try:
            self._writing = [self._writer.submit(self._sync), self._writer.submit(self._commit, batch)]
        except RuntimeError as error:  # For example at the limit on processes. That must fail only the transfer.
            raise OSError(f"cannot start the thread that writes the snapshot: {error}") from error

    def _wait_for_write(self) -> None:
        """Waits for the running transaction and sync. Raises their errors, which a later sync would not report."""
        while self._writing:
            self._writing.pop().result()

    def _sync(self) -> None:
        assert self._env is not None
        self._env.sync(True)

    def _commit(self, batch: dict[int, list[tuple[bytes, bytes]]]) -> None:
        """Writes a batch of records in one transaction."""
        assert self._env is not None
        with self._env.begin(write=True) as txn:
            for number, items in batch.items():
                if items:
                    self._add_checksums(dict(DATABASES)[number], items)
                    _, added = txn.cursor(self._databases[number]).putmulti(items, append=True)
                    if added != len(items):
                        raise SnapshotInvalid(f"LMDB stored only {added} of {len(items)} snapshot records")

    def _add_checksums(self, name: bytes, items: list[tuple[bytes, bytes]]) -> None:
        if self._backend_version < CHECKSUMS_VERSION:
            return
        if name != REVISIONS_TABLE:
            self._checksums.update(name, items)
            return
        try:
            deque(map(self._checksums.records.add, items), maxlen=0)
        except KeyOrderError as error:
            raise SnapshotInvalid("the snapshot has an invalid record id") from error

    def finish(self) -> Snapshot:
        """Checks the received state against the header, adds the snapshot metadata, syncs, and closes the sink.

        Raises `SnapshotInvalid` if the state and the header disagree.
        """
        assert self._env is not None and self.head is not None and self.complete
        snapshot = self.head.snapshot
        meta = self._databases[META]
        with self._env.begin(write=True) as txn:
            if txn.get(VERSION_KEY, db=meta) != VERSION.pack(self._backend_version):
                raise SnapshotInvalid("the snapshot's data and header have different format versions")
            if txn.get(APPLIED_KEY, db=meta) != APPLIED.pack(snapshot.index, snapshot.term):
                raise SnapshotInvalid("the snapshot's data and header have different applied indexes or terms")
            added = [
                (CONFIGURATION_KEY, snapshot.configuration_index.to_bytes(8, "big") + self.head.configuration),
                (SNAPSHOT_KEY, APPLIED.pack(snapshot.index, snapshot.term)),
            ]
            txn.cursor(meta).putmulti(added)
            self._add_checksums(META_TABLE, added)
            if self._backend_version >= CHECKSUMS_VERSION:
                table = self._env.open_db(CHECKSUMS_TABLE, txn=txn)
                txn.put(ROOT_KEY, self._checksums.root(), db=table)
                self._checksums.store_list(txn, table)
        self._sync()
        self.close()
        return snapshot

    def close(self) -> None:
        """Closes the environment. May be called more than once."""
        self._writer.shutdown()  # A transaction must not outlive its environment.
        if self._env is not None:
            env, self._env = self._env, None
            env.close()
