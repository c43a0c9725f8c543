"""Builds a backend directly from the records of a backup, rather than by applying a log.

Memory use is bounded by `BUFFER_BYTES` plus one record, regardless of the backup's size. Unlike in a running member
(D13), transactions are not synced individually. The directory must not be used before `finish` has returned, which
syncs all of it. An interrupted build leaves a directory that must be discarded.

`digest` covers all data on which members must agree. Two backends that could return different results never have the
same digest.
"""

from __future__ import annotations

import hashlib
from array import array
from collections.abc import Iterable, Mapping
from itertools import islice
from pathlib import Path

from raftkv_node.adr.files import Files
from raftkv_node.backup.databases import create_database
from raftkv_node.store.backend.schema import (
    APPLIED,
    APPLIED_KEY,
    QUOTAS_KEY,
    QUOTAS_VERSION,
    REVISION_KEY,
    REVISIONS,
    SECOND_VERSION,
    SNAPSHOT_KEY,
    VERSION,
    VERSION_KEY,
)
from raftkv_node.store.encoding import LEASE, LEASE_ID, MASK64, main_of
from raftkv_node.store.errors import StoreCorrupt

BUFFER_BYTES = 16 << 20
"""Amount of buffered records at which a transaction is written."""
RECORD_COST_BYTES = 100
"""Python's memory overhead per record. Counting it also bounds the memory used by many small records."""
LEASE_BATCH_SIZE = 10_000


class BackendBuilder:
    """Creates a new backend directory (docs/formats/backend.md) from records in revision order."""

    def __init__(self, directory: Path) -> None:
        """Creates the directory, which must not exist.

        This and the other methods raise `OSError` or `lmdb.Error` if the disk cannot be written.
        """
        self.records = 0
        self._folder = directory
        self._buffer: list[tuple[bytes, bytes]] = []
        self._buffer_bytes = 0
        self._last = b""
        self._content, self._lengths = hashlib.sha256(), hashlib.sha256()
        """Contents and lengths are hashed separately, so the digest does not depend on transaction boundaries."""
        directory.mkdir(mode=0o700)
        self._env = create_database(directory)
        names = (b"revisions", b"meta", b"members", b"leases", b"accounts")
        self._revisions, self._meta, _, self._leases, self._accounts = [self._env.open_db(name) for name in names]

    def add(self, records: Iterable[tuple[bytes, bytes]]) -> None:
        """Adds (record ID, stored record) pairs. Raises `StoreCorrupt` if the IDs are not in ascending order."""
        buffer, size = self._buffer, self._buffer_bytes
        for item in records:
            buffer.append(item)
            size += len(item[1]) + RECORD_COST_BYTES
            if size >= BUFFER_BYTES:
                self._write()
                size = 0
        self._buffer_bytes = size

    def _write(self) -> None:
        buffer = self._buffer
        if not buffer:
            return
        with self._env.begin(write=True) as txn:
            _, added = txn.cursor(self._revisions).putmulti(buffer, append=True)
        if added != len(buffer):
            raise StoreCorrupt(f"records are out of order after revision {main_of(self._last) if self._last else 0}")
        self._last = buffer[-1][0]
        self.records += len(buffer)
        self._content.update(b"".join([part for item in buffer for part in item]))
        self._lengths.update(array("Q", [len(data) for _, data in buffer]).tobytes())
        buffer.clear()

    def finish(
        self,
        *,
        revision: int,
        compact_revision: int,
        leases: Iterable[tuple[int, int, int]],
        accounts: Mapping[bytes, bytes],
        index: int,
        term: int,
        quotas: bytes = b"",
    ) -> None:
        """Writes the remaining records, the leases, the auth data and the metadata, then syncs and closes the backend.

        `leases` yields (lease ID, granted TTL, remaining TTL) in seconds, where a remaining TTL of 0 means the full
        TTL. `accounts` holds the users and roles, and `quotas` the quotas, in the backend's storage format. `index` and
        `term` identify the log entry that this state corresponds to. Raises `StoreCorrupt` if a record or
        `compact_revision` is newer than `revision`.
        """
        self._write()
        newest = main_of(self._last) if self._last else 1
        if newest > revision or compact_revision > revision:
            raise StoreCorrupt(
                f"revision {max(newest, compact_revision)} is higher than the backup's current revision, {revision}"
            )
        self._write_leases(leases)
        with self._env.begin(write=True) as txn:
            for key, value in sorted(accounts.items()):
                txn.put(key, value, db=self._accounts)
                self._hash_item(key, value)
            revisions, applied = REVISIONS.pack(revision, compact_revision), APPLIED.pack(index, term)
            for key, value in (
                (VERSION_KEY, VERSION.pack(QUOTAS_VERSION if quotas else SECOND_VERSION)),
                (REVISION_KEY, revisions),
                (APPLIED_KEY, applied),
                (SNAPSHOT_KEY, applied),
                *([(QUOTAS_KEY, quotas)] if quotas else []),
            ):
                txn.put(key, value, db=self._meta)
                self._hash_item(key, value)
        self._env.sync(True)
        self.close()
        Files().sync_folder(self._folder)

    def _write_leases(self, leases: Iterable[tuple[int, int, int]]) -> None:
        rest = iter(leases)
        while batch := list(islice(rest, LEASE_BATCH_SIZE)):
            items = [(LEASE_ID.pack(lease & MASK64), LEASE.pack(ttl, left, 0)) for lease, ttl, left in batch]
            with self._env.begin(write=True) as txn:
                txn.cursor(self._leases).putmulti(items)
        with self._env.begin() as txn:
            for key, value in txn.cursor(self._leases):
                self._hash_item(key, value)

    def _hash_item(self, key: bytes, value: bytes) -> None:
        self._content.update(key + value)
        self._lengths.update(array("Q", (len(key), len(value))).tobytes())

    @property
    def digest(self) -> bytes:
        """The SHA-256 of the data written so far. It covers the whole backend once `finish` has returned."""
        return hashlib.sha256(self._content.digest() + self._lengths.digest()).digest()

    def close(self) -> None:
        """Closes the database. May be called more than once."""
        self._env.close()
