"""Checks a transaction against the quotas. Only its net effect counts, so a deletion can make room for a put."""

from __future__ import annotations

from collections.abc import Generator

from raftkv_node.store.apply.txn import TxnPath
from raftkv_node.store.backend.prefix_metrics import prefix_end
from raftkv_node.store.budget import Budget
from raftkv_node.store.mvcc.index import Index
from raftkv_node.store.mvcc.quotas import COUNTED_KEYS
from raftkv_node.store.mvcc.state import Mvcc
from raftkv_node.store.ranges import interval_end

Span = tuple[bytes, bytes | None]
"""A key range [start, end). An end of None means unbounded."""


def check_quotas(path: TxnPath, mvcc: Mvcc, budget: Budget) -> Generator[None, None, None]:
    """Raises `EtcdError` if the path, which must have passed `check_puts`, would exceed a quota. Yields to pause.

    Deleted keys are examined only if the puts alone exceed a quota, and only until they have freed enough.
    """
    index = mvcc.index
    written: dict[bytes, int] = {}
    deleted: list[Span] = []
    _collect(path, index, written, deleted)
    for quota, added_keys, added_bytes in mvcc.quotas.growth_by_quota(written):
        spans = _disjoint(deleted, quota.prefix)
        while not quota.allows(added_keys, added_bytes):
            if not spans:
                raise quota.reject(added_keys)
            start, end = spans.pop()
            keys = index.live.slice(start, end, COUNTED_KEYS + 1)
            if len(keys) > COUNTED_KEYS:
                spans.append((keys.pop(), end))
            for key in keys:
                if key not in written:
                    added_keys -= 1
                    added_bytes -= index.live_bytes(index.entries[key])
            if budget.spend(1 + len(keys)):
                yield None


def _collect(path: TxnPath, index: Index, written: dict[bytes, int], deleted: list[Span]) -> None:
    """Adds the path's puts and deletions in order, because nested transactions can write a key and then delete it."""
    for i, op in enumerate(path.ops):
        kind = op.WhichOneof("request")
        if kind == "request_put":
            put = op.request_put
            key = put.key
            if not put.ignore_value:
                written[key] = len(put.value)
            elif key not in written:
                written[key] = index.live_bytes(index.entries[key]) - len(key)
        elif kind == "request_delete_range":
            start = op.request_delete_range.key
            end = interval_end(op.request_delete_range.range_end, start)
            deleted.append((start, end))
            for removed in [key for key in written if key >= start and (end is None or key < end)]:
                del written[removed]
        elif kind == "request_txn":
            _collect(path.nested[i], index, written, deleted)


def _disjoint(spans: list[Span], prefix: bytes) -> list[Span]:
    """Returns non-overlapping ranges that cover the same keys under `prefix` as `spans`."""
    found: list[Span] = []
    covered, last = prefix, prefix_end(prefix)
    for span in sorted(spans, key=lambda span: span[0]):
        start, end = max(span[0], covered), span[1]
        if end is None or (last is not None and end > last):
            end = last
        if end is None:
            return [*found, (start, None)]
        if start < end:
            found.append((start, end))
            covered = end
    return found
