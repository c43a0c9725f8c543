"""A backend's checksums in memory, their stored form, and the digest that members compare.

The checksums are computed from the data that a commit writes, and never from data that it replaces (D20). Damage to the
file therefore changes neither them nor the digest. `docs/formats/backend.md` specifies the bytes.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import takewhile
from typing import NamedTuple

import lmdb

from raftkv_node._engine import ChecksumList, item_sum
from raftkv_node.store.backend.schema import (
    AFTER_LAST_ID,
    APPLIED,
    APPLIED_KEY,
    CONFIGURATION_KEY,
    ITEM_TABLES,
    META_TABLE,
    REVISION_KEY,
    REVISIONS,
    ROOT,
    SNAPSHOT_KEY,
    VERSION_KEY,
)
from raftkv_node.store.encoding import MASK64, record_id

FIRST_ID = record_id(0)
STEP_BLOCKS = 2048
"""Blocks of the checksum list that `Checksums.store_blocks` writes at a time, which is about 700 KB."""


class Digest(NamedTuple):
    """Sums over all replicated state at one applied index (D22)."""

    applied_index: int
    items: int
    """Covers everything except the records: revisions, membership, leases, users, roles, alarms and quotas."""
    history: int
    """Covers the records above the compact revision."""
    compacted: int | None
    """Covers the records that the compaction keeps. None while the member still purges the others."""

    @property
    def is_complete(self) -> bool:
        return self.compacted is not None

    def differences(self, other: Digest) -> list[str]:
        """Returns the names of the parts that both digests have, and that differ."""
        parts = zip(self._fields, self, other, strict=True)
        return [name for name, own, theirs in parts if own != theirs and own is not None and theirs is not None]


class Checksums:
    """The checksums of the newest commit, which may be in progress. Only `records` is safe on other threads."""

    def __init__(self) -> None:
        self.records = ChecksumList()
        self.items: dict[bytes, dict[bytes, bytes]] = {name: {} for name in ITEM_TABLES}
        """The contents of each table of items. A repair writes them to the new file (D29)."""
        self.meta = self.items[META_TABLE]
        self.sums = dict.fromkeys(ITEM_TABLES, 0)

    def update(self, table: bytes, changes: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Applies changes to a table of items. A value of None deletes the key."""
        items, total = self.items[table], self.sums[table]
        for key, value in changes:
            if (old := items.get(key)) is not None:
                total -= item_sum(table, key, old)
            if value is None:
                items.pop(key, None)
            else:
                items[key] = value
                total += item_sum(table, key, value)
        self.sums[table] = total & MASK64

    def root(self) -> bytes:
        """Returns the encoded root."""
        return ROOT.pack(self.meta.get(VERSION_KEY, b""), self.records.sum, *self.sums.values())

    def store_blocks(self, txn: lmdb.Transaction[bytes], table: lmdb._Database, start: bytes) -> bytes | None:
        """Makes the stored blocks equal to the list, for one step from `start`. Returns the next start, or None."""
        blocks = self.records.blocks(start, STEP_BLOCKS + 1)
        end = blocks.pop()[0] if len(blocks) > STEP_BLOCKS else None
        cursor = txn.cursor(table)
        later = cursor.iternext() if cursor.set_range(start) else ()
        stored = dict(takewhile(lambda pair: pair[0] < (end or AFTER_LAST_ID), later))
        changed = [(key, block) for key, block in blocks if stored.pop(key, None) != block]
        write_blocks(txn, table, [*((key, None) for key in stored), *changed])
        return end

    def store_list(self, txn: lmdb.Transaction[bytes], table: lmdb._Database) -> None:
        """Writes the whole list to a new file."""
        start: bytes | None = FIRST_ID
        while start is not None:
            start = self.store_blocks(txn, table, start)

    def digest(self, purged_revision: int | None) -> Digest:
        """Returns the digest. `purged_revision` is a compact revision whose purge is known to be committed."""
        meta = {APPLIED_KEY: bytes(APPLIED.size), REVISION_KEY: REVISIONS.pack(1, -1), **self.meta}
        local = {VERSION_KEY, SNAPSHOT_KEY}
        if meta.get(CONFIGURATION_KEY, b"").startswith(bytes(8)):
            local.add(CONFIGURATION_KEY)  # Only a backend from a snapshot stores the initial configuration.
        items = sum(item_sum(META_TABLE, key, value) for key, value in meta.items() if value and key not in local)
        items += sum(total for table, total in self.sums.items() if table != META_TABLE)
        _, compact_revision = REVISIONS.unpack(meta[REVISION_KEY])
        history = self.records.sum_from(record_id(compact_revision + 1))
        compacted = (self.records.sum - history) & MASK64 if purged_revision == compact_revision else None
        return Digest(APPLIED.unpack(meta[APPLIED_KEY])[0], items & MASK64, history, compacted)


def write_blocks(txn: lmdb.Transaction, table: lmdb._Database, blocks: Iterable[tuple[bytes, bytes | None]]) -> None:
    """Writes blocks of the checksum list. A block of None deletes the key."""
    for key, block in blocks:
        if block is None:
            txn.delete(key, db=table)
        elif not txn.put(key, block, append=True, db=table):  # Appending fills each page completely.
            txn.put(key, block, db=table)
