"""Transactions: If/Then/Else over many keys, with nesting.

Evaluation follows etcd's order, and every step is identical on all members:

1. All comparisons are evaluated before anything is written, including those of nested transactions on the chosen path.
2. The writes and ranges on that path are validated (leases, `ignore_*`, revisions).
3. The operations are applied. After step 2 they cannot fail partway.

Range results are computed only on a member with a waiting client, because they never affect what is written.
"""

from __future__ import annotations

from collections.abc import Container, Sequence

from raftkv_node.pb import rpc_pb2
from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.store.apply.compare import compare_holds
from raftkv_node.store.apply.delete_range import Deletion
from raftkv_node.store.encoding import field, inner_header, varint
from raftkv_node.store.errors import COMPACTED, FUTURE_REVISION, KEY_NOT_FOUND, LEASE_NOT_FOUND, StoreError
from raftkv_node.store.mvcc.state import Mvcc
from raftkv_node.store.mvcc.view import View
from raftkv_node.store.ranges import count_response, interval_end, range_response, resolve_revision, scan_limit
from raftkv_node.store.yielding import yield_gil


class TxnPath:
    """A transaction with its comparisons evaluated: the chosen branch, and the paths of its nested transactions."""

    __slots__ = ("nested", "ops", "succeeded")

    def __init__(self, request: rpc_pb2.TxnRequest, view: View) -> None:
        self.succeeded = all(compare_holds(compare, view) for compare in request.compare)
        self.ops: Sequence[rpc_pb2.RequestOp] = request.success if self.succeeded else request.failure
        self.nested = {
            i: TxnPath(op.request_txn, view)
            for i, op in enumerate(self.ops)
            if op.WhichOneof("request") == "request_txn"
        }


def check_puts(path: TxnPath, view: View, leases: Container[int]) -> None:
    """Raises `EtcdError` if a put on the path refers to a missing lease, or uses `ignore_*` on a missing key."""
    for i, op in enumerate(path.ops):
        kind = op.WhichOneof("request")
        if kind == "request_put":
            put = op.request_put
            if (put.ignore_value or put.ignore_lease) and view.key_metadata(put.key) is None:
                raise KEY_NOT_FOUND.fresh()
            if put.lease and put.lease not in leases:
                raise LEASE_NOT_FOUND.fresh()
        elif kind == "request_txn":
            check_puts(path.nested[i], view, leases)


def check_ranges(path: TxnPath, revision: int, compacted: int) -> None:
    """Raises `EtcdError` if a range on the path requests a future or compacted revision.

    Unlike in a standalone range, only 0 means the current revision here. A negative revision counts as compacted.
    """
    for i, op in enumerate(path.ops):
        kind = op.WhichOneof("request")
        if kind == "request_range":
            requested = op.request_range.revision
            if requested > revision:
                raise FUTURE_REVISION.fresh()
            if requested and (requested < compacted or requested < 0):
                raise COMPACTED.fresh()
        elif kind == "request_txn":
            check_ranges(path.nested[i], revision, compacted)


def range_body(request: rpc_pb2.RangeRequest, header: bytes, view: View, compacted: int) -> bytes:
    """Reads a range from `view` and returns the encoded RangeResponse."""
    revision = resolve_revision(request.revision, view.read_revision, compacted)
    end = interval_end(request.range_end, request.key)
    if request.count_only:
        return count_response(header, view.count(request.key, end, revision))
    records, total = view.rows(request.key, end, revision, scan_limit(request))
    return range_response(request, header, records, total)


def put_in_revision(mvcc: Mvcc, put: rpc_pb2.PutRequest) -> None:
    """Writes one validated put in the open revision."""
    value, lease = put.value, put.lease
    if put.ignore_value or put.ignore_lease:
        current = mvcc.newest(put.key)
        if current is None:
            raise StoreError("internal error: the key of an ignore_value or ignore_lease put vanished after validation")
        kv = KeyValue.FromString(current)
        if put.ignore_value:
            value = kv.value
        if put.ignore_lease:
            lease = kv.lease
    mvcc.put(put.key, value, lease)


def delete_in_revision(mvcc: Mvcc, delete: rpc_pb2.DeleteRangeRequest, want_prev: bool) -> tuple[int, list[bytes]]:
    """Deletes a key or range in the open revision.

    Returns the number of deleted keys and, with `want_prev`, their previous records.
    """
    mvcc.delete_ranges_total += 1
    key = delete.key
    if delete.range_end:
        deletion = Deletion(mvcc, (key, interval_end(delete.range_end, key)), mvcc.main, mvcc.sub, want_prev)
        while not deletion.prepare_slice():
            yield_gil()
        deletion.apply()
        return len(deletion.keys), deletion.prev
    entry = mvcc.index.entries.get(key)
    if entry is None or not entry.version:
        return 0, []
    prev = [mvcc.record_of(entry)] if want_prev else []
    mvcc.delete(key)
    return 1, prev


def delete_response(header: bytes, deleted: int, prev: Sequence[bytes]) -> bytes:
    """Encodes a DeleteRangeResponse."""
    parts = [header]
    if deleted:
        parts.append(b"\x10" + varint(deleted))
    parts += [field(b"\x1a", record) for record in prev]
    return b"".join(parts)


def txn_response(header: bytes, succeeded: bool, responses: Sequence[bytes]) -> bytes:
    """Encodes a TxnResponse. `responses` are encoded ResponseOps."""
    parts = [header]
    if succeeded:
        parts.append(b"\x10\x01")
    parts += [field(b"\x1a", response) for response in responses]
    return b"".join(parts)


def apply_path(path: TxnPath, mvcc: Mvcc, view: View, want_results: bool) -> list[bytes]:
    """Executes the chosen path in the open revision. Returns the encoded ResponseOps if `want_results` is set."""
    responses = []
    for i, op in enumerate(path.ops):
        kind = op.WhichOneof("request")
        if kind == "request_put":
            put = op.request_put
            prev = mvcc.newest(put.key) if want_results and put.prev_kv else None
            put_in_revision(mvcc, put)
            if want_results:
                body = inner_header(mvcc.main)
                responses.append(field(b"\x12", body if prev is None else body + field(b"\x12", prev)))
        elif kind == "request_delete_range":
            delete = op.request_delete_range
            deleted, records = delete_in_revision(mvcc, delete, want_results and delete.prev_kv)
            if want_results:
                responses.append(field(b"\x1a", delete_response(inner_header(view.read_revision), deleted, records)))
        elif kind == "request_range":
            if want_results:
                responses.append(field(b"\x0a", range_in_path(op.request_range, view, mvcc.compact_revision)))
        elif kind == "request_txn":
            nested = path.nested[i]
            inner = apply_path(nested, mvcc, view, want_results)
            if want_results:
                responses.append(field(b"\x22", txn_response(b"\x0a\x00", nested.succeeded, inner)))
    return responses


def range_in_path(request: rpc_pb2.RangeRequest, view: View, compacted: int) -> bytes:
    """Returns the encoded RangeResponse for a range inside a transaction."""
    return range_body(request, inner_header(view.read_revision), view, compacted)
