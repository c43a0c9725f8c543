"""Finds the stored values on which the effect of a write depends. Such a write cannot be applied without them (D19)."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator

from google.protobuf.message import Message

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.mvcc.state import Mvcc
from raftkv_node.store.operations import Put, Txn, Write
from raftkv_node.store.ranges import interval_end


def required_values(request: Message | Write | None) -> Iterator[tuple[bytes, bytes | None]]:
    """Yields the key ranges whose values a request compares or keeps, in any of its branches."""
    if isinstance(request, Txn):
        request = request.request
    if isinstance(request, rpc_pb2.PutRequest | Put) and request.ignore_value:
        yield request.key, request.key + b"\0"
    elif isinstance(request, rpc_pb2.TxnRequest):
        for compare in request.compare:
            if compare.target == rpc_pb2.Compare.VALUE:
                yield compare.key, interval_end(compare.range_end, compare.key)
        for op in (*request.success, *request.failure):
            yield from required_values(op.request_txn if op.HasField("request_txn") else op.request_put)


def has_damaged_value(mvcc: Mvcc, key: bytes) -> bool:
    """Returns whether the current value of a key is known to be damaged. Requires the apply thread."""
    entry = mvcc.index.entries.get(key)
    return entry is not None and entry.version > 0 and mvcc.backend.database.damage.lacks(entry.rid)


def requires_damaged_value(mvcc: Mvcc, request: Message | Write | None) -> bool:
    """Returns whether the effect of a request may depend on a value that is known to be damaged."""
    keys = mvcc.backend.database.damage.current_keys
    for start, end in required_values(request):
        within = keys[bisect_left(keys, start) : None if end is None else bisect_left(keys, end)]
        if any(has_damaged_value(mvcc, key) for key in (start, *within)):
            return True
    return False
