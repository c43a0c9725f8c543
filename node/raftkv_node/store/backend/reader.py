"""Reads verified records from the commit queue and from LMDB, on any thread.

**Visibility.** A chunk leaves the queue only after it is committed. A reader checks the queue first and opens its LMDB
transaction afterwards. Any chunk that was no longer queued is therefore visible in that transaction.

**Verification.** The checksum list decides which records exist, and every record from LMDB is checked against it (D19).
A commit updates the list before LMDB. A listed record is therefore in the queue or in LMDB, or else it is damaged.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import sys
from bisect import bisect_left
from collections.abc import Sequence
from functools import partial

from raftkv_node.store.backend.commit_queue import Chunks, CommitQueue, find, first_revision
from raftkv_node.store.backend.contents import Contents
from raftkv_node.store.backend.damage import DAMAGE_ERRORS
from raftkv_node.store.backend.environment import (
    MAX_UNCHECKED_BYTES,
    Access,
    Database,
    Pairs,
)
from raftkv_node.store.backend.schema import (
    AFTER_LAST_ID,
    REVISIONS_TABLE,
)
from raftkv_node.store.encoding import main_of, record_id
from raftkv_node.store.errors import StoreError

SLICE_RECORDS = 1024
SLICE_BYTES = 512 << 10
"""Limits on the records that are read or written in one step."""


def _read_unverified(
    database: Database, chunks: Chunks, rids: list[bytes], limit_bytes: int, access: Access
) -> list[bytes | None]:
    """Returns the queued or stored bytes for `rids`, up to the record that reaches `limit_bytes`."""
    first_queued = record_id(chunks[0].first) if chunks else AFTER_LAST_ID
    found: list[bytes | None] = []
    remaining_bytes, is_mapped = limit_bytes, access is Access.MAPPED and not database.damage.defects
    try:
        with database.try_begin(database.tables.get(REVISIONS_TABLE)) as txn:
            get = txn.get if txn and is_mapped else partial(database.page_reader(access).get, REVISIONS_TABLE)
            for rid in rids:
                record = get(rid) if rid < first_queued else find(chunks, rid) or get(rid)
                if isinstance(record, memoryview):
                    is_small = len(record) <= MAX_UNCHECKED_BYTES
                    record = record.tobytes() if is_small else database.page_reader().get(REVISIONS_TABLE, rid)
                found.append(record)
                if record and (remaining_bytes := remaining_bytes - len(record)) <= 0:
                    break
    except DAMAGE_ERRORS as error:
        database.damage.found_defect(error)
        return _read_unverified(database, chunks, rids, limit_bytes, Access.CACHE) if is_mapped else [None] * len(rids)
    return found


class RecordReader:
    """Reads records by id. All methods except `read_intact` and `each_intact` raise `StoreDamaged` for damage."""

    def __init__(self, queue: CommitQueue, contents: Contents) -> None:
        self._queue = queue
        self._contents = contents

    def read(self, rid: bytes) -> bytes | None:
        """Returns a record by id from the commit queue or LMDB, or None if it does not exist."""
        return find(self._queue.chunks, rid) or self._read([rid], sys.maxsize, True)[0]

    def read_many(self, rids: list[bytes], limit_bytes: int = sys.maxsize) -> list[bytes | None]:
        """Reads records like `read_some`, but returns None for a record that does not exist."""
        return self._read(rids, limit_bytes, True)

    def read_intact(
        self, rids: list[bytes], limit_bytes: int = sys.maxsize, access: Access = Access.CACHE
    ) -> list[bytes | None]:
        """Reads records like `read_many`, but also returns None for a damaged record. It cannot crash."""
        return self._read(rids, limit_bytes, False, access)

    def each_intact(self, rids: Sequence[bytes]) -> Pairs:
        """Yields the ids and records of those `rids` that verify, with bounded memory."""
        at = 0
        while piece := list(rids[at : at + SLICE_RECORDS]):
            records = self.read_intact(piece, SLICE_BYTES)
            yield from ((rid, record) for rid, record in zip(piece, records, strict=False) if record)
            at += len(records)

    def read_some(self, rids: list[bytes], limit_bytes: int = sys.maxsize) -> list[bytes]:
        """Reads records in order until their total size reaches `limit_bytes`, but at least one.

        Raises `StoreError` if a record does not exist.
        """
        found = self._read(rids, limit_bytes, True) if rids else []
        if not all(found):
            raise StoreError(f"record {rids[found.index(None)].hex()} is in the index but is missing from the backend")
        return found  # type: ignore[return-value]  # checked above to be bytes

    def _read(
        self,
        rids: list[bytes],
        limit_bytes: int,
        must_be_intact: bool,
        access: Access = Access.MAPPED,
        is_retry: bool = False,
    ) -> list[bytes | None]:
        chunks = self._queue.chunks
        database, listed = self._contents.database, self._contents.checksums.records
        found = _read_unverified(
            database, chunks, rids, limit_bytes, self._contents.access if access is Access.MAPPED else access
        )
        damage, omitted = database.damage, database.omitted
        del database  # A traceback that refers to it would keep the repair from releasing the file.
        for i in listed.mismatches(rids, found):
            rid, stored = rids[i], found[i]
            found[i] = find(chunks, rid) or damage.supplied.get(rid)
            if found[i] is not None or rid not in listed or rid in omitted:
                continue
            if is_retry and must_be_intact:
                raise damage.found_record(rid, stored)
            if is_retry:
                damage.found_record(rid, stored)
            elif must_be_intact or not damage.lacks(rid):
                # The record may have been queued and listed only after this read began.
                again = Access.CACHE if access is Access.MAPPED else access
                found[i] = self._read([rid], sys.maxsize, must_be_intact, again, is_retry=True)[0]
        return found

    def scan(self, start: bytes, end: bytes, limit: int, limit_bytes: int = sys.maxsize) -> list[tuple[bytes, bytes]]:
        """Returns up to `limit` (id, record) pairs with ids in [start, end), in id order.

        The scan also stops after the record that reaches `limit_bytes`.
        """
        chunks = self._queue.chunks[:]
        found: list[tuple[bytes, bytes]] = []
        while ids := self._contents.checksums.records.ids(start, end, min(limit - len(found), SLICE_RECORDS)):
            records = self.read_many(ids, limit_bytes)
            for rid, record in zip(ids, records, strict=False):
                if record is not None:  # Otherwise it was purged meanwhile.
                    found.append((rid, record))
                    limit_bytes -= len(record)
                    if limit_bytes <= 0:
                        return found
            start = ids[len(records) - 1] + b"\0"
        if len(found) < limit:
            for chunk in chunks[max(bisect_left(chunks, main_of(start), key=first_revision) - 1, 0) :]:
                if record_id(chunk.first) >= end:
                    break
                if next(reversed(chunk.records), b"") < start:
                    continue
                for rid, value in chunk.records.items():
                    if start <= rid < end:
                        found.append((rid, value))
                        limit_bytes -= len(value)
                        if limit_bytes <= 0 or len(found) >= limit:
                            return found
        return found
