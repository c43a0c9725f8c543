"""Checks a transaction against the quotas. Only its net effect counts, so a deletion can make room for a put."""

from __future__ import annotations

from collections.abc import Generator
from typing import Final, final

from raftkv_node.store.backend.prefix_metrics import prefix_end
from raftkv_node.store.budget import Budget
from raftkv_node.store.interval_set import Interval, IntervalSet
from raftkv_node.store.mvcc.index import Index
from raftkv_node.store.mvcc.quotas import COUNTED_KEYS
from raftkv_node.store.mvcc.state import Mvcc
from raftkv_node.store.operations import Delete, Put, Txn
from raftkv_node.store.ranges import interval_end
from raftkv_node.store.sorted_keys import SortedKeys


@final
class _Writes:
    """The net writes of a transaction. Nested transactions can have tens of thousands of operations."""

    def __init__(self) -> None:
        self.written: Final[dict[bytes, int]] = {}
        """The length of the new value of each key that is put and not deleted afterwards."""
        self.deleted: Final[list[Interval]] = []
        self._keys: Final = SortedKeys()
        """The keys of `written`, so that a deletion visits only those in its range."""

    def put(self, key: bytes, value_bytes: int) -> None:
        if key not in self.written:
            self._keys.add(key)
        self.written[key] = value_bytes

    def delete(self, start: bytes, end: bytes | None) -> None:
        self.deleted.append((start, end))
        keys = self._keys.slice(start, end)
        if keys:
            self._keys.remove_run(keys)
        for key in keys:
            del self.written[key]


def check_quotas(txn: Txn, mvcc: Mvcc, budget: Budget) -> Generator[None, None, None]:
    """Raises `EtcdError` if the chosen path, which must have passed `check_puts`, would exceed a quota.

    Deleted keys are examined only if the puts alone exceed a quota, and only until they have freed enough.
    """
    index, writes = mvcc.index, _Writes()
    yield from _collect(txn, index, writes, budget)
    deleted = IntervalSet(writes.deleted)
    for quota, added_keys, added_bytes in mvcc.quotas.growth_by_quota(writes.written):
        if quota.allows(added_keys, added_bytes):
            continue
        spans = deleted.within(quota.prefix, prefix_end(quota.prefix))
        while not quota.allows(added_keys, added_bytes):
            if not spans:
                raise quota.reject(added_keys)
            start, end = spans.pop()
            keys = index.live.slice(start, end, COUNTED_KEYS + 1)
            if len(keys) > COUNTED_KEYS:
                spans.append((keys.pop(), end))
            for key in keys:
                if key not in writes.written:
                    added_keys -= 1
                    added_bytes -= index.live_bytes(index.entries[key])
            if budget.spend(1 + len(keys)):
                yield None


def _collect(txn: Txn, index: Index, writes: _Writes, budget: Budget) -> Generator[None, None, None]:
    """Adds the path's puts and deletions in order, because nested transactions can write a key and then delete it."""
    for op in txn.chosen():
        if isinstance(op, Put):
            if not op.ignore_value:
                writes.put(op.key, len(op.value))
            elif op.key not in writes.written:
                writes.put(op.key, index.value_bytes(op.key))
        elif isinstance(op, Delete):
            writes.delete(op.key, interval_end(op.range_end, op.key))
        elif isinstance(op, Txn):
            yield from _collect(op, index, writes, budget)
        if budget.spend(1):
            yield None
