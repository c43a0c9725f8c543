"""Answers a small read-only transaction on the event loop, if all its records are in memory."""

from __future__ import annotations

from typing import Final

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.apply.compare import compare_holds
from raftkv_node.store.encoding import inner_header, varint
from raftkv_node.store.mvcc.cached_reader import CachedReader
from raftkv_node.store.mvcc.cursor import View
from raftkv_node.store.mvcc.state import Mvcc

_VALUE: Final[int] = rpc_pb2.Compare.VALUE


def read_cached_txn(mvcc: Mvcc, view: View, request: rpc_pb2.TxnRequest, header: bytes) -> bytes | None:
    """Returns the encoded TxnResponse, or None if `cold.read_only_txn` must respond. `view` is that of apply."""
    reader, current, succeeded = CachedReader(mvcc), mvcc.revision, True
    compares = request.compare
    for i in range(len(compares)):  # Iterating over a repeated field would end with a slow IndexError.
        compare = compares[i]
        if not _is_in_memory(mvcc, compare, reader):
            return None
        if not compare_holds(compare, view):
            succeeded = False
            break
    parts, inner = [header, b"\x10\x01" if succeeded else b""], inner_header(current)
    ops = request.success if succeeded else request.failure
    for i in range(len(ops)):
        read = ops[i].request_range
        revision = read.revision or current
        is_readable = 0 < revision <= current and revision >= mvcc.compact_revision
        response = reader.read(read, inner, revision) if is_readable else None
        if response is None:
            return None
        length = varint(len(response))
        parts += [b"\x1a", varint(1 + len(length) + len(response)), b"\x0a", length, response]
    return b"".join(parts)


def _is_in_memory(mvcc: Mvcc, compare: rpc_pb2.Compare, reader: CachedReader) -> bool:
    if compare.range_end or mvcc.sub:  # The view of apply includes the changes of an open revision.
        return False
    entry = mvcc.index.entries.get(compare.key)
    if entry is None or not entry.version or compare.target != _VALUE:
        return reader.spend(1, 0)
    record = entry.record
    return record is not None and reader.spend(1, len(record))
