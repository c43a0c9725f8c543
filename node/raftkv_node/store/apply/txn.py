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
from typing import Final

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.apply.compare import range_compare_holds
from raftkv_node.store.apply.deferred import (
    MAX_INLINE_BYTES,
    MAX_INLINE_KEYS,
    DeferredRange,
    Part,
    as_field,
    concatenate,
    must_defer,
    prefixed,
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
from raftkv_node.store.mvcc.cached_reader import CachedReader
from raftkv_node.store.mvcc.cursor import View, read_range
from raftkv_node.store.mvcc.state import Mvcc
from raftkv_node.store.operations import CREATE, MOD, VALUE, Comparison, Delete, Put, Txn
from raftkv_node.store.ranges import interval_end

_EQUAL: Final[int] = rpc_pb2.Compare.EQUAL
_NOT_EQUAL: Final[int] = rpc_pb2.Compare.NOT_EQUAL
_GREATER: Final[int] = rpc_pb2.Compare.GREATER
_LESS: Final[int] = rpc_pb2.Compare.LESS


def _satisfies(result: int, difference: int) -> bool:
    """Returns whether the stored value minus the given one has the requested sign. An unknown `result` always holds."""
    if result == _EQUAL:
        return difference == 0
    if result == _NOT_EQUAL:
        return difference != 0
    return difference > 0 if result == _GREATER else result != _LESS or difference < 0


def holds_in_index(compare: Comparison, mvcc: Mvcc) -> bool:
    """Evaluates a comparison for which `is_indexed` is set. The revisions and the version of a missing key are 0."""
    entry, found = mvcc.index.entries.get(compare.key), 0
    if entry is not None and entry.version:
        found = entry.main if compare.target == MOD else entry.create if compare.target == CREATE else entry.version
    return _satisfies(compare.result, found - compare.number)


def _value_holds(compare: Comparison, mvcc: Mvcc, budget: Budget) -> bool:
    """Compares the value of one key. A missing key has no value, so the result is false."""
    record = mvcc.newest(compare.key)
    if record is None:
        return False
    found, given = parse_record(record).value, compare.request.value
    budget.count_read(len(found))
    return _satisfies(compare.result, 0 if found == given else 1 if found > given else -1)


def choose_path(txn: Txn, mvcc: Mvcc, budget: Budget) -> Generator[None, None, None]:
    """Sets `succeeded` of a transaction and of the nested transactions on its path."""
    succeeded = True
    for compare in txn.comparisons():
        if compare.is_indexed:
            succeeded = holds_in_index(compare, mvcc)
        elif compare.target == VALUE and not compare.range_end:
            succeeded = _value_holds(compare, mvcc, budget)
        else:
            succeeded = yield from range_compare_holds(compare.request, mvcc, budget)
        if budget.spend(1):
            yield None
        if not succeeded:
            budget.spent_keys += len(txn.comparisons())  # The remaining comparisons were converted too.
            break
    txn.succeeded = succeeded
    for op in txn.chosen():
        if isinstance(op, Txn):
            yield from choose_path(op, mvcc, budget)
            if budget.spend(len(op.chosen())):
                yield None


def exists(key: bytes, mvcc: Mvcc) -> bool:
    """Returns whether a key is live, including the changes of the open revision."""
    entry = mvcc.index.entries.get(key)
    return entry is not None and entry.version > 0


def check_puts(txn: Txn, mvcc: Mvcc, budget: Budget, revisions: dict[int, None]) -> Generator[None, None, int]:
    """Raises `EtcdError` if a put on the path refers to a missing lease, or uses `ignore_*` on a missing key.

    Returns the size of the values that the path copies with `ignore_value`. Adds the revisions of its ranges to
    `revisions`, in order, because etcd reports their errors only after those of all puts.
    """
    copied_bytes = 0
    for op in txn.chosen():
        if isinstance(op, Put):
            if (op.ignore_value or op.ignore_lease) and not exists(op.key, mvcc):
                raise KEY_NOT_FOUND.fresh()
            if op.ignore_value:
                copied_bytes += mvcc.index.value_bytes(op.key)
            if op.lease and op.lease not in mvcc.leases.ttls:
                raise LEASE_NOT_FOUND.fresh()
        elif isinstance(op, Txn):
            nested_bytes = yield from check_puts(op, mvcc, budget, revisions)
            copied_bytes += nested_bytes
            if budget.spend(len(op.chosen())):
                yield None
        elif not isinstance(op, Delete):
            revisions[op.revision] = None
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


def put_in_revision(mvcc: Mvcc, put: Put, budget: Budget) -> None:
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


def previous_field(put: Put, mvcc: Mvcc, budget: Budget) -> Part:
    """Returns the field `prev_kv` of a PutResponse, which is empty for a new key. Call it before the put."""
    if budget.must_pause is not None and budget.response_bytes >= MAX_INLINE_BYTES:
        return DeferredRange(rpc_pb2.PutRequest(key=put.key), b"", mvcc)
    try:
        prev = mvcc.newest(put.key)
    except StoreDamaged:
        return DeferredRange(rpc_pb2.PutRequest(key=put.key), b"", mvcc)
    if prev is None:
        return b""
    budget.count_response(len(prev))
    return field(b"\x12", prev)


def _current_records(mvcc: Mvcc, delete: Delete) -> list[bytes]:
    index = mvcc.index
    if not delete.range_end:
        entry = index.entries.get(delete.key)
        return [mvcc.record_of(entry)] if entry is not None and entry.version else []
    keys = index.live.slice(delete.key, interval_end(delete.range_end, delete.key))
    return [mvcc.record_of(index.entries[key]) for key in keys]


def _deleted_records(mvcc: Mvcc, delete: Delete, budget: Budget) -> Part:
    """Returns the field `prev_kvs` of a DeleteRangeResponse. Call it before the deletion."""
    if must_defer(delete.request, mvcc, budget):
        return DeferredRange(delete.request, b"", mvcc)
    try:
        records = _current_records(mvcc, delete)
    except StoreDamaged:
        return DeferredRange(delete.request, b"", mvcc)
    encoded = b"".join([field(b"\x1a", record) for record in records])
    budget.count_response(len(encoded))
    return encoded


def delete_key(mvcc: Mvcc, delete: Delete, want_prev: bool, budget: Budget) -> Part:
    """Deletes one key in the open revision. Returns the DeleteRangeResponse without its header."""
    mvcc.delete_ranges_total += 1
    if not exists(delete.key, mvcc):
        return b""
    previous = _deleted_records(mvcc, delete, budget) if want_prev else b""
    mvcc.delete(delete.key)
    return prefixed(b"\x10\x01", previous)


def delete_range(mvcc: Mvcc, delete: Delete, want_prev: bool, budget: Budget) -> Generator[None, None, Part]:
    """Deletes a range in the open revision. Returns the DeleteRangeResponse without its header."""
    mvcc.delete_ranges_total += 1
    previous = _deleted_records(mvcc, delete, budget) if want_prev else b""
    first_sub, end = mvcc.sub, interval_end(delete.range_end, delete.key)
    while keys := mvcc.index.live.slice(delete.key, end, budget.slice_keys):
        mvcc.delete_run(keys)
        if budget.spend(len(keys)):
            yield None
    deleted = mvcc.sub - first_sub
    return prefixed(b"\x10" + varint(deleted) if deleted else b"", previous)


def txn_response(header: bytes, succeeded: bool, responses: Sequence[Part]) -> Part:
    """Encodes a TxnResponse. `responses` are encoded ResponseOps."""
    parts: list[Part] = [header]
    if succeeded:
        parts.append(b"\x10\x01")
    parts += [as_field(b"\x1a", response) for response in responses]
    return concatenate(parts)


def _response_op(tag: bytes, response: Part) -> Part:
    """Encodes an element of a TxnResponse's `responses`. `tag` selects the field of the ResponseOp."""
    return as_field(b"\x1a", as_field(tag, response))


def apply_path(txn: Txn, mvcc: Mvcc, view: View, want_results: bool, budget: Budget) -> Generator[None, None, Part]:
    """Executes the chosen path in the open revision. With `want_results`, returns the TxnResponse without a header."""
    parts: list[Part] = [b"\x10\x01" if txn.succeeded else b""]
    put_response: Part | None = None  # It is the same for all puts without `prev_kv`.
    for op in txn.chosen():
        if budget.spend(1):
            yield None
        if isinstance(op, Put):
            if want_results and op.prev_kv:
                parts.append(_response_op(b"\x12", prefixed(inner_header(mvcc.main), previous_field(op, mvcc, budget))))
            elif want_results:
                if put_response is None:
                    put_response = _response_op(b"\x12", inner_header(mvcc.main))
                parts.append(put_response)
            put_in_revision(mvcc, op, budget)
        elif isinstance(op, Delete):
            if op.range_end:
                deleted = yield from delete_range(mvcc, op, want_results and op.prev_kv, budget)
            else:
                deleted = delete_key(mvcc, op, want_results and op.prev_kv, budget)
            if want_results:
                parts.append(_response_op(b"\x1a", prefixed(inner_header(mvcc.read_revision), deleted)))
        elif isinstance(op, Txn):
            inner = yield from apply_path(op, mvcc, view, want_results, budget)
            if want_results:
                parts.append(_response_op(b"\x22", prefixed(b"\x0a\x00", inner)))
        elif want_results:
            parts.append(_response_op(b"\x0a", _read_or_defer(op, mvcc, view, budget)))
    return concatenate(parts) if want_results else b""


def _read_or_defer(request: rpc_pb2.RangeRequest, mvcc: Mvcc, view: View, budget: Budget) -> Part:
    header = inner_header(mvcc.read_revision)
    if must_defer(request, mvcc, budget):
        return DeferredRange(request, header, mvcc)
    cached = CachedReader(mvcc).read(request, header, request.revision or mvcc.read_revision)
    try:
        response = range_in_path(request, view) if cached is None else cached
    except StoreDamaged:
        return DeferredRange(request, header, mvcc)
    budget.count_response(len(response))
    if request.range_end:
        budget.spent_keys += MAX_INLINE_KEYS
    return response


def range_in_path(request: rpc_pb2.RangeRequest, view: View) -> bytes:
    """Returns the encoded RangeResponse for a range inside a transaction that has passed `check_revisions`."""
    current = view.read_revision
    return b"".join(read_range(view, request, inner_header(current), request.revision or current))
