"""Converts between etcd's snapshot files and RaftKV's records, in both directions (`docs/formats/etcd-snapshot.md`).

A snapshot is the Bolt file of etcd's backend, followed by its SHA-256. Both conversions work in batches of a few
hundred KB, so that memory use does not grow with the number of keys.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import struct
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from google.protobuf.message import DecodeError

from raftkv_node._engine import BoltError, BoltReader, BoltWriter
from raftkv_node.pb import auth_pb2, kv_pb2
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.errors import ConfigurationError
from raftkv_node.store.auth.state import ENABLED_KEY, ROLE_TAG, STATE, STATE_KEY, USER_TAG
from raftkv_node.store.backend.defragment import stable_files
from raftkv_node.store.backend.environment import Commit, read_commit
from raftkv_node.store.backend.schema import (
    APPLIED,
    APPLIED_KEY,
    CONFIGURATION_KEY,
    QUOTAS_KEY,
    REVISION_KEY,
    REVISIONS,
)
from raftkv_node.store.encoding import (
    LEASE,
    LEASE_ID,
    MAX_SUB_REVISION,
    field,
    main_of,
    read_varint,
    record_id,
    record_key,
    signed,
    tombstone_record,
    varint,
)
from raftkv_node.store.errors import StoreDamaged, StoreError
from raftkv_node.store.mvcc.quotas import decode_quotas

from .errors import Kind, SnapshotFileError

DIGEST_BYTES = 32
_ALIGN_BYTES = 512
"""Page sizes are multiples of this value, so the file size shows whether a digest follows the pages."""
_BATCH_BYTES = 512 << 10
_HASH_BYTES = 4 << 20
"""Hashing waits for the GIL twice per piece, and a thread that encrypts the file meanwhile mostly holds it."""
_NEWEST_STORAGE = (3, 8)
"""The newest supported etcd storage version. Later versions are rejected, because their additions are unknown."""
_PACKED = (
    (0, b"\x1f\x8b", "gzip", "gunzip"),
    (0, b"age-encryption.org/", "age", "age --decrypt"),
    (0, b"-----BEGIN AGE ENCRYPTED", "armored age", "age --decrypt"),
    (0, b"BZh", "bzip2", "bunzip2"),
    (0, b"\xfd7zXZ", "xz", "unxz"),
    (0, b"\x28\xb5\x2f\xfd", "zstd", "unzstd"),
    (0, b"PK\x03\x04", "zip", "unzip"),
    (257, b"ustar", "tar", "tar -xf"),
)
"""Formats in which backup jobs pack snapshots: the offset and bytes of the signature, the name, and the tool."""

_KEY, _META, _LEASE, _AUTH = b"key", b"meta", b"lease", b"auth"
_USERS, _ROLES = b"authUsers", b"authRoles"
_RAFTKV = b"raftkv"
"""The bucket for state that etcd does not have. etcd ignores buckets that it does not know."""
_DISPUTED = b"disputed"
_EMPTY = (b"alarm", b"cluster", b"members", b"members_removed")
"""Buckets that etcd requires. They are written empty, and the restore or the new cluster fills them."""

_REVISION = struct.Struct(">QcQ")
"""etcd's revision key: main revision, `_`, sub-revision. A tombstone has an additional `t`."""
_U64 = struct.Struct(">Q")
_FIRST_SUB = b"_" + bytes(8)

_FINISHED, _SCHEDULED = b"finishedCompactRev", b"scheduledCompactRev"
_INDEX, _TERM, _CONF_STATE = b"consistent_index", b"term", b"confState"
_STORAGE_VERSION = b"storageVersion"
_AUTH_ENABLED, _AUTH_REVISION = b"authEnabled", b"authRevision"


class SnapshotFile:
    """A read-only view of a snapshot, or of the `db` file of a stopped etcd.

    Any method may raise `SnapshotFileError`. `has_digest` specifies whether a 32-byte SHA-256 follows the pages, in
    which case it is verified. If it is `None`, that is detected from the file size.
    """

    def __init__(self, path: Path, *, has_digest: bool | None = None) -> None:
        self.path = path
        self._check_not_packed()
        size = path.stat().st_size
        size_has_digest = size % _ALIGN_BYTES == DIGEST_BYTES
        self.has_digest = size_has_digest if has_digest is None else has_digest
        try:
            self._pages = BoltReader(path, size - DIGEST_BYTES if size_has_digest and self.has_digest else None)
            if self.has_digest:
                self._check_digest(size, size_has_digest)
            if not {_KEY, _META} <= set(self._pages.buckets()):
                raise self._error(Kind.FOREIGN, "it is a Bolt file without etcd's buckets")
        except BoltError as error:
            raise self._converted(error) from error
        meta = dict(self._items(_META))
        self._check_storage(meta.get(_STORAGE_VERSION, b""))
        self.term = self._number(meta.get(_TERM))
        self.index = self._number(meta.get(_INDEX))
        """etcd's consistent index, or 0 if the file has none."""
        # A compaction that is scheduled but not finished has already taken effect, and etcd resumes it at startup.
        compacted = max(self._main(meta.get(name)) for name in (_FINISHED, _SCHEDULED))
        self.compact_revision = compacted or -1
        """The compact revision, or -1 if the store was never compacted."""
        self.revision = max(self._newest(), compacted, 1)
        self.is_disputed = _DISPUTED in dict(self._items(_RAFTKV))
        """Whether other members held different data when the snapshot was taken (D22)."""

    def records(self, after: int = 0) -> Iterator[tuple[bytes, bytes]]:
        """Yields (record ID, record) in revision order, for main revisions greater than `after`.

        Both are in RaftKV's format (`docs/formats/backend.md`).
        """
        parse = kv_pb2.KeyValue.FromString
        for key, value in self._items(_KEY, _REVISION.pack(after + 1, b"_", 0)):
            main, sub, deleted = self._revision(key)
            if not value:
                continue  # An empty value only marks the revision to which a restore bumped the cluster.
            try:
                found = parse(value)
            except DecodeError:
                raise self._damaged(f"revision {main} is not a valid key-value record") from None
            if deleted:
                yield record_id(main, sub, True), tombstone_record(found.key, main)
            elif found.mod_revision != main or found.version < 1 or not 0 < found.create_revision <= main:
                raise self._damaged(f"revision {main} has inconsistent revision or version fields")
            else:
                yield record_id(main, sub), found.SerializeToString()

    def leases(self) -> Iterator[tuple[int, int, int]]:
        """Yields (lease ID, granted TTL, remaining TTL at etcd's last checkpoint or 0 without one), in seconds."""
        for key, value in self._items(_LEASE):
            try:
                (number,) = LEASE_ID.unpack(key)
                fields = dict(_integers(value))
            except (struct.error, IndexError, ValueError):
                raise self._damaged(f"the lease {key.hex()} cannot be read") from None
            yield signed(number), signed(fields.get(2, 0)), signed(fields.get(3, 0))

    def accounts(self) -> dict[bytes, bytes]:
        """Returns the users, roles and auth settings, in the format of the backend's `accounts` database."""
        state = dict(self._items(_AUTH))
        found = {}
        if state.get(_AUTH_REVISION):
            found[STATE_KEY] = STATE.pack(self._number(state[_AUTH_REVISION]))
        if state.get(_AUTH_ENABLED) == b"\1":
            found[ENABLED_KEY] = b"\1"
        try:
            for name, value in self._items(_USERS):
                found[USER_TAG + name] = auth_pb2.User.FromString(value).SerializeToString(deterministic=True)
            for name, value in self._items(_ROLES):
                found[ROLE_TAG + name] = auth_pb2.Role.FromString(value).SerializeToString(deterministic=True)
        except DecodeError:
            raise self._damaged("a user or role cannot be read") from None
        return found

    def quotas(self) -> bytes:
        """Returns the quotas per prefix in the backend's storage format. The result is empty if there are none."""
        stored = dict(self._items(_RAFTKV)).get(QUOTAS_KEY, b"")
        try:
            decode_quotas(stored)
        except ValueError as error:
            raise self._damaged(str(error)) from None
        return stored

    def voter_ids(self) -> frozenset[int]:
        """Returns the IDs of the cluster's voters. The result is empty if the file does not record them."""
        try:
            return frozenset(json.loads(dict(self._items(_META))[_CONF_STATE])["voters"])
        except (KeyError, TypeError, ValueError):
            return frozenset()

    def _items(self, bucket: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        try:
            while batch := self._pages.read(bucket, start, _BATCH_BYTES):
                yield from batch
                start = batch[-1][0] + b"\0"
        except BoltError as error:
            raise self._converted(error) from error

    def _newest(self) -> int:
        """Returns the highest main revision of any record, or 0 if there is none. Uses binary search."""
        low, high = 0, 1 << 63
        while high - low > 1:
            middle = (low + high) // 2
            try:
                found = self._pages.read(_KEY, _REVISION.pack(middle, b"_", 0), 1)
            except BoltError as error:
                raise self._converted(error) from error
            if found:
                low = self._revision(found[0][0])[0]
            else:
                high = middle
        return low

    def _revision(self, key: bytes) -> tuple[int, int, bool]:
        deleted = len(key) == _REVISION.size + 1 and key.endswith(b"t")
        if len(key) == _REVISION.size or deleted:
            main, between, sub = _REVISION.unpack_from(key)
            if between == b"_" and sub <= MAX_SUB_REVISION and 0 < main < 1 << 63:
                return main, sub, deleted
        raise self._damaged(f"{key.hex()} is not a valid revision key")

    def _main(self, value: bytes | None) -> int:
        return self._revision(value)[0] if value and any(value[:8]) else 0

    def _number(self, value: bytes | None) -> int:
        if not value:
            return 0
        if len(value) != _U64.size:
            raise self._damaged("a metadata field is not a valid number")
        return int(_U64.unpack(value)[0])

    def _check_not_packed(self) -> None:
        if not self.path.is_file():
            return
        with self.path.open("rb") as file:
            head = file.read(_ALIGN_BYTES)
        for offset, magic, name, tool in _PACKED:
            if head.startswith(magic, offset) and head[0]:  # A Bolt file starts with the page number 0.
                raise self._error(Kind.FOREIGN, f"it is in the {name} format; unpack it with {tool} first")

    def _check_storage(self, version: bytes) -> None:
        found = re.match(rb"(\d+)\.(\d+)", version)
        if found and (int(found[1]), int(found[2])) > _NEWEST_STORAGE:
            raise self._error(Kind.NEWER, f"it has the storage version of etcd {version.decode('latin-1')}")

    def _check_digest(self, size: int, size_has_digest: bool) -> None:
        if not size_has_digest:
            raise self._error(
                Kind.TRUNCATED, "its digest is missing. If it is a copy of etcd's db file, add --skip-hash-check"
            )
        hashed = hashlib.sha256()
        with self.path.open("rb") as file:
            left = size - DIGEST_BYTES
            buffer = memoryview(bytearray(min(left, _HASH_BYTES)))
            while left and (count := file.readinto(buffer[:left])):
                hashed.update(buffer[:count])
                left -= count
            if file.read(DIGEST_BYTES) != hashed.digest():
                raise self._error(Kind.CHANGED, "its SHA-256 digest does not match")

    def _converted(self, error: BoltError) -> SnapshotFileError:
        kind, text = error.args
        kinds = {"newer": Kind.NEWER, "truncated": Kind.TRUNCATED, "foreign": Kind.FOREIGN}
        return self._error(kinds.get(kind, Kind.CHANGED), text)

    def _damaged(self, text: str) -> SnapshotFileError:
        return self._error(Kind.CHANGED, text)

    def _error(self, kind: Kind, text: str) -> SnapshotFileError:
        return SnapshotFileError(self.path, kind, text)


def _integers(message: bytes) -> Iterator[tuple[int, int]]:
    """Yields (field number, value) from a protobuf message that has only varint fields."""
    at = 0
    while at < len(message):
        tag, at = read_varint(message, at)
        if tag & 7:
            raise ValueError("a field is not an integer")
        number, at = read_varint(message, at)
        yield tag >> 3, number


@contextmanager
def open_snapshot(
    backend: Path, min_index: int = 0, is_disputed: bool = False
) -> Iterator[tuple[int, Iterator[bytes]]]:
    """Converts a member's LMDB directory, which the member may have open. Yields the snapshot's size and its pieces.

    The snapshot holds the state of a single commit. The data is read twice, because a Bolt file starts with its size
    and the position of its root. That is cheaper than a temporary file, and needs no disk space. Raises `StoreError`,
    `lmdb.Error` or `OSError` on failure. Both passes are verified (D19). `min_index` is an applied index that the
    member has committed.

    `backend` may instead be a data file without a lock file. Its member must then hold a read transaction meanwhile.
    """
    with ExitStack() as stack:
        if backend.is_file():
            commit = stack.enter_context(read_commit(backend, subdir=False))
        else:
            with stable_files(backend):
                commit = stack.enter_context(read_commit(backend, lock=True))
        commit.verify_items()
        if APPLIED.unpack(dict(commit.read(b"meta")).get(APPLIED_KEY, bytes(APPLIED.size)))[0] < min_index:
            raise StoreDamaged(f"the backend in {backend} is damaged: it has reverted to an earlier commit")

        def pages(writer: BoltWriter) -> Iterator[bytes]:
            try:
                for name, items in _buckets(commit, is_disputed):
                    writer.begin(name)
                    yield from map(writer.add, _batches(items))
            except (BoltError, IndexError, ValueError, struct.error):
                deque(commit.read(b"revisions"), maxlen=0)  # Raises `StoreDamaged` instead if damage is the cause.
                raise

        def all_pages() -> Iterator[bytes]:
            yield first_pages
            writer = BoltWriter()
            yield from pages(writer)
            first_pages_again, last_pages, _ = writer.finish()
            if first_pages_again != first_pages:
                raise StoreError(f"the backend in {backend} changed within a read transaction")
            yield last_pages

        counter = BoltWriter(counts_only=True)
        deque(pages(counter), maxlen=0)
        first_pages, _, size_bytes = counter.finish()
        yield size_bytes + DIGEST_BYTES, _with_digest(all_pages())


def _with_digest(pieces: Iterator[bytes]) -> Iterator[bytes]:
    hashed = hashlib.sha256()
    for piece in pieces:
        hashed.update(piece)
        yield piece
    yield hashed.digest()


def write_snapshot(backend: Path, path: Path) -> None:
    """Writes the result of `open_snapshot` to a new file, which is not synced."""
    with open_snapshot(backend) as (_, pieces), open(path, "xb", opener=partial(os.open, mode=0o600)) as file:
        file.writelines(pieces)


Items = Iterable[tuple[bytes, bytes]]


def _buckets(commit: Commit, is_disputed: bool) -> Iterator[tuple[bytes, Items]]:
    """Yields the name of each etcd bucket and its items in key order."""
    meta = dict(commit.read(b"meta"))
    revision, compacted = REVISIONS.unpack(meta.get(REVISION_KEY, REVISIONS.pack(1, -1)))
    yield _KEY, _records(commit.read(b"revisions"), max(compacted, 1), revision)
    yield _META, sorted(_meta(meta, compacted).items())
    yield _LEASE, (_lease(*item) for item in commit.read(b"leases"))
    accounts = dict(commit.read(b"accounts"))
    (auth_revision,) = STATE.unpack(accounts.get(STATE_KEY, STATE.pack(1)))
    enabled = b"\1" if ENABLED_KEY in accounts else b"\0"
    yield _AUTH, [(_AUTH_ENABLED, enabled), (_AUTH_REVISION, _U64.pack(auth_revision))]
    for bucket, tag in ((_USERS, USER_TAG), (_ROLES, ROLE_TAG)):
        yield bucket, sorted((key[1:], value) for key, value in accounts.items() if key[:1] == tag and len(key) > 1)
    own = {_DISPUTED: b"\1" if is_disputed else b"", QUOTAS_KEY: meta.get(QUOTAS_KEY, b"")}
    if any(own.values()):
        yield _RAFTKV, sorted(item for item in own.items() if item[1])
    for bucket in _EMPTY:
        yield bucket, ()


def _records(records: Items, known: int, revision: int) -> Iterator[tuple[bytes, bytes]]:
    """Converts the records up to `revision` into the items of etcd's `key` bucket.

    etcd derives its current revision from the newest record or the compact revision (`known`), whichever is higher. If
    `revision` is higher than both, an empty marker record is added.
    """
    rid, end = b"", record_id(revision + 1)
    for next_rid, record in records:
        if next_rid >= end:
            continue  # A replica cluster may hold part of the next revision. Verification requires reading on.
        rid = next_rid
        sub = int.from_bytes(rid[8:], "big")
        if not sub:
            yield rid[:8] + _FIRST_SUB, record
        elif sub & 1:
            yield _REVISION.pack(main_of(rid), b"_", sub >> 1) + b"t", field(b"\x0a", record_key(record))
        else:
            yield _REVISION.pack(main_of(rid), b"_", sub >> 1), record
    if revision > max(known, main_of(rid)):
        yield _REVISION.pack(revision, b"_", 0), b""


def _meta(meta: dict[bytes, bytes], compacted: int) -> dict[bytes, bytes]:
    index, term = APPLIED.unpack(meta.get(APPLIED_KEY, bytes(APPLIED.size)))
    found = {_INDEX: _U64.pack(index), _TERM: _U64.pack(max(term, 1)), _CONF_STATE: _conf_state(meta)}
    if compacted > 0:
        found[_FINISHED] = found[_SCHEDULED] = _REVISION.pack(compacted, b"_", 0)
    return found


def _conf_state(meta: dict[bytes, bytes]) -> bytes:
    """Returns the voters as etcd's `confState` JSON. A restore replaces them with the new cluster's voters."""
    try:
        voters = sorted(Configuration.decode(meta.get(CONFIGURATION_KEY, b"")[8:]).voters)
    except ConfigurationError:
        voters = []
    return json.dumps({"voters": voters or [1], "auto_leave": False}, separators=(",", ":")).encode()


def _lease(key: bytes, value: bytes) -> tuple[bytes, bytes]:
    granted, left, _ = LEASE.unpack(value)
    fields = ((b"\x08", signed(LEASE_ID.unpack(key)[0])), (b"\x10", granted), (b"\x18", left))
    return key, b"".join(tag + varint(number) for tag, number in fields if number)


def _batches(items: Items) -> Iterator[list[tuple[bytes, bytes]]]:
    batch: list[tuple[bytes, bytes]] = []
    size = 0
    for item in items:
        batch.append(item)
        size += 100 + len(item[1])
        if size >= _BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
