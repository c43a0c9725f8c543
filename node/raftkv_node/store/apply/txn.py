"""Transactions: If/Then/Else over many keys, with nesting.

Evaluation follows etcd's order, and every step is identical on all members:

1. All comparisons are evaluated before anything is written, including those of nested transactions on the chosen path.
2. The writes and ranges on that path are validated (leases, `ignore_*`, revisions).
3. The operations are applied. After step 2 they cannot fail partway.

Range results are computed only on a member with a waiting client, because they never affect what is written.
Large ones are left to a worker (`deferred`). So are those with a damaged record, which must fail only the response
(D19). The generators in this module yield to pause (`budget`).
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Sequence

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.apply.compare import INDEX_TARGETS, compare_holds, range_compare_holds
from raftkv_node.store.apply.deferred import (
    MAX_INLINE_BYTES,
    MAX_INLINE_KEYS,
    DeferredRange,
    Part,
    as_field,
    concatenate,
    must_defer,
)
from raftkv_node.store.budget import Budget
from raftkv_node.store.encoding import field, inner_header, parse_record, varint
from raftkv_node.store.errors import (
    COMPACTED,
    FUTURE_REVISION,
    KEY_NOT_FOUND,
    LEASE_NOT_FOUND,
    StoreDamaged,
    StoreError,
)
from raftkv_node.store.mvcc.cursor import View, read_range
from raftkv_node.store.mvcc.state import Mvcc
from raftkv_node.store.ranges import interval_end


class TxnPath:
    """A transaction with its comparisons evaluated: the chosen branch, and the paths of its nested transactions."""

    __slots__ = ("nested", "ops", "succeeded")

    def __init__(self, request: rpc_pb2.TxnRequest, succeeded: bool) -> None:
        self.succeeded = succeeded
        self.ops: Sequence[rpc_pb2.RequestOp] = request.success if succeeded else request.failure
        self.nested: dict[int, TxnPath] = {}


def choose_path(request: rpc_pb2.TxnRequest, mvcc: Mvcc, view: View, budget: Budget) -> Generator[None, None, TxnPath]:
    """Evaluates the comparisons of a transaction and of the nested transactions on its path, on the apply thread."""
    succeeded = True
    for compare in request.compare:
        if compare.range_end or (compare.target not in INDEX_TARGETS and compare.target != rpc_pb2.Compare.VALUE):
            succeeded = yield from range_compare_holds(compare, mvcc, budget)
        else:
            succeeded = compare_holds(compare, view)
            if compare.target not in INDEX_TARGETS:
                budget.count_read(mvcc.index.value_bytes(compare.key))
        if budget.spend(1):
            yield None
        if not succeeded:
            break
    path = TxnPath(request, succeeded)
    for i, op in enumerate(path.ops):
        if op.WhichOneof("request") == "request_txn":
            nested = yield from choose_path(op.request_txn, mvcc, view, budget)
            path.nested[i] = nested
            if budget.spend(len(nested.ops)):
                yield None
    return path


def check_puts(
    path: TxnPath, view: View, mvcc: Mvcc, budget: Budget, revisions: dict[int, None]
) -> Generator[None, None, int]:
    """Raises `EtcdError` if a put on the path refers to a missing lease, or uses `ignore_*` on a missing key.

    Returns the size of the values that the path copies with `ignore_value`. Adds the revisions of its ranges to
    `revisions`, in order, because etcd reports their errors only after those of all puts.
    """
    copied_bytes = 0
    for i, op in enumerate(path.ops):
        kind = op.WhichOneof("request")
        if kind == "request_put":
            put = op.request_put
            if put.ignore_value or put.ignore_lease:
                if view.key_metadata(put.key) is None:
                    raise KEY_NOT_FOUND.fresh()
                if put.ignore_value:
                    copied_bytes += mvcc.index.value_bytes(put.key)
            if put.lease and put.lease not in mvcc.leases.ttls:
                raise LEASE_NOT_FOUND.fresh()
        elif kind == "request_range":
            revisions[op.request_range.revision] = None
        elif kind == "request_txn":
            nested_bytes = yield from check_puts(path.nested[i], view, mvcc, budget, revisions)
            copied_bytes += nested_bytes
            if budget.spend(len(path.nested[i].ops)):
                yield None
    return copied_bytes


def check_revisions(revisions: Iterable[int], revision: int, compacted: int) -> None:
    """Raises `EtcdError` if a range in a transaction requests a future or compacted revision.

    Unlike in a standalone range, only 0 means the current revision here. A negative revision counts as compacted.
    """
    for requested in revisions:
        if requested > revision:
            raise FUTURE_REVISION.fresh()
        if requested and (requested < compacted or requested < 0):
            raise COMPACTED.fresh()


def put_in_revision(mvcc: Mvcc, put: rpc_pb2.PutRequest, budget: Budget) -> None:
    """Writes one validated put in the open revision."""
    value, lease = put.value, put.lease
    if put.ignore_lease:
        lease = mvcc.leases.lease_of.get(put.key, 0)
    if put.ignore_value:
        current = mvcc.newest(put.key)
        if current is None:
            raise StoreError("internal error: the key of an ignore_value put vanished after validation")
        budget.count_read(len(current))
        value = parse_record(current).value
    mvcc.put(put.key, value, lease)


def previous_field(put: rpc_pb2.PutRequest, mvcc: Mvcc, budget: Budget) -> Part:
    """Returns the field `prev_kv` of a PutResponse, which is empty for a new key. Call it before the put."""
    if budget.must_pause is not None and budget.response_bytes >= MAX_INLINE_BYTES:
        return DeferredRange(put, b"", mvcc)
    try:
        prev = mvcc.newest(put.key)
    except StoreDamaged:
        return DeferredRange(put, b"", mvcc)
    if prev is None:
        return b""
    budget.count_response(len(prev))
    return field(b"\x12", prev)


def _current_records(mvcc: Mvcc, delete: rpc_pb2.DeleteRangeRequest) -> list[bytes]:
    index = mvcc.index
    if not delete.range_end:
        entry = index.entries.get(delete.key)
        return [mvcc.record_of(entry)] if entry is not None and entry.version else []
    keys = index.live.slice(delete.key, interval_end(delete.range_end, delete.key))
    return [mvcc.record_of(index.entries[key]) for key in keys]


def delete_in_revision(
    mvcc: Mvcc, delete: rpc_pb2.DeleteRangeRequest, want_prev: bool, budget: Budget
) -> Generator[None, None, Part]:
    """Deletes a key or range in the open revision. Returns the DeleteRangeResponse without its header."""
    mvcc.delete_ranges_total += 1
    index, first_sub, start = mvcc.index, mvcc.sub, delete.key
    deferred = DeferredRange(delete, b"", mvcc) if want_prev and must_defer(delete, mvcc, budget) else None
    end = interval_end(delete.range_end, start)
    records: list[bytes] = []
    if want_prev and deferred is None:
        try:
            records = _current_records(mvcc, delete)
        except StoreDamaged:
            deferred = DeferredRange(delete, b"", mvcc)
    if delete.range_end:
        while keys := index.live.slice(start, end, budget.slice_keys):
            mvcc.delete_run(keys)
            if budget.spend(len(keys)):
                yield None
    elif (entry := index.entries.get(start)) is not None and entry.version:
        mvcc.delete(start)
    deleted = mvcc.sub - first_sub
    response = b"\x10" + varint(deleted) if deleted else b""
    if deferred is not None:
        return concatenate([response, deferred])
    if records:
        response += b"".join([field(b"\x1a", record) for record in records])
        budget.count_response(len(response))
    return response


def txn_response(header: bytes, succeeded: bool, responses: Sequence[Part]) -> Part:
    """Encodes a TxnResponse. `responses` are encoded ResponseOps."""
    parts: list[Part] = [header]
    if succeeded:
        parts.append(b"\x10\x01")
    parts += [as_field(b"\x1a", response) for response in responses]
    return concatenate(parts)


def apply_path(
    path: TxnPath, mvcc: Mvcc, view: View, want_results: bool, budget: Budget
) -> Generator[None, None, list[Part]]:
    """Executes the chosen path in the open revision. Returns the encoded ResponseOps if `want_results` is set."""
    responses: list[Part] = []
    for i, op in enumerate(path.ops):
        if budget.spend(1):
            yield None
        kind = op.WhichOneof("request")
        if kind == "request_put":
            put = op.request_put
            prev = previous_field(put, mvcc, budget) if want_results and put.prev_kv else None
            put_in_revision(mvcc, put, budget)
            if want_results:
                header = inner_header(mvcc.main)
                responses.append(as_field(b"\x12", header if prev is None else concatenate([header, prev])))
        elif kind == "request_delete_range":
            delete = op.request_delete_range
            deleted = yield from delete_in_revision(mvcc, delete, want_results and delete.prev_kv, budget)
            if want_results:
                responses.append(as_field(b"\x1a", concatenate([inner_header(view.read_revision), deleted])))
        elif kind == "request_range":
            if want_results:
                responses.append(as_field(b"\x0a", _read_or_defer(op.request_range, mvcc, view, budget)))
        elif kind == "request_txn":
            nested = path.nested[i]
            inner = yield from apply_path(nested, mvcc, view, want_results, budget)
            if want_results:
                responses.append(as_field(b"\x22", txn_response(b"\x0a\x00", nested.succeeded, inner)))
    return responses


def _read_or_defer(request: rpc_pb2.RangeRequest, mvcc: Mvcc, view: View, budget: Budget) -> Part:
    if must_defer(request, mvcc, budget):
        return DeferredRange(request, inner_header(view.read_revision), mvcc)
    try:
        response = range_in_path(request, view)
    except StoreDamaged:
        return DeferredRange(request, inner_header(view.read_revision), mvcc)
    budget.count_response(len(response))
    if request.range_end:
        budget.spent_keys += MAX_INLINE_KEYS
    return response


def range_in_path(request: rpc_pb2.RangeRequest, view: View) -> bytes:
    """Returns the encoded RangeResponse for a range inside a transaction that has passed `check_revisions`."""
    current = view.read_revision
    return b"".join(read_range(view, request, inner_header(current), request.revision or current))
