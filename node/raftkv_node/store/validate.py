"""etcd's static request checks, which reject a request before it is proposed.

Each check returns the error for the client, or None. The checks depend only on the request, so the result is the same
on every member and at any time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.errors import (
    DUPLICATE_KEY,
    EMPTY_KEY,
    INVALID_SORT_OPTION,
    KEY_NOT_FOUND,
    LEASE_PROVIDED,
    STREAM_WITH_FILTER,
    STREAM_WITH_SORT,
    TOO_MANY_OPERATIONS,
    VALUE_PROVIDED,
    EtcdError,
)
from raftkv_node.store.interval_set import Interval, IntervalSet
from raftkv_node.store.ranges import has_filters, interval_end

DEFAULT_MAX_TXN_OPS: Final = 128
_SORT_ORDERS: Final = frozenset(rpc_pb2.RangeRequest.SortOrder.values())
_NONE: Final = rpc_pb2.RangeRequest.NONE
_ASCEND: Final = rpc_pb2.RangeRequest.ASCEND
_KEY: Final = rpc_pb2.RangeRequest.KEY
_SORT_TARGETS: Final = frozenset(rpc_pb2.RangeRequest.SortTarget.values())


def check_range(request: rpc_pb2.RangeRequest) -> EtcdError | None:
    """Returns the error for a statically invalid RangeRequest, or None."""
    if not request.key:
        return EMPTY_KEY
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS:
        return INVALID_SORT_OPTION
    return None


def check_range_stream(request: rpc_pb2.RangeRequest) -> EtcdError | None:
    """Returns the error for a statically invalid RangeStream request, or None.

    As in etcd 3.7, custom sort orders and revision filters are rejected, because they need the whole range first.
    """
    if (error := check_range(request)) is not None:
        return error
    if request.sort_order != _NONE and (request.sort_target != _KEY or request.sort_order != _ASCEND):
        return STREAM_WITH_SORT
    return STREAM_WITH_FILTER if has_filters(request) else None


def check_put(request: rpc_pb2.PutRequest) -> EtcdError | None:
    """Returns the error for a statically invalid PutRequest, or None."""
    if not request.key:
        return EMPTY_KEY
    if request.ignore_value and request.value:
        return VALUE_PROVIDED
    if request.ignore_lease and request.lease:
        return LEASE_PROVIDED
    return None


def check_delete(request: rpc_pb2.DeleteRangeRequest) -> EtcdError | None:
    """Returns the error for a statically invalid DeleteRangeRequest, or None."""
    return None if request.key else EMPTY_KEY


def check_txn(request: rpc_pb2.TxnRequest, max_txn_ops: int = DEFAULT_MAX_TXN_OPS) -> EtcdError | None:
    """Returns the error for a statically invalid TxnRequest, including its nested transactions, or None."""
    return _check_operations(request, max_txn_ops) or _check_duplicates(request)


def _check_operations(request: rpc_pb2.TxnRequest, max_ops: int) -> EtcdError | None:
    operations = max(len(request.compare), len(request.success), len(request.failure))
    if operations > max_ops:
        return TOO_MANY_OPERATIONS
    for compare in request.compare:
        if not compare.key:
            return EMPTY_KEY
    for branch in (request.success, request.failure):
        for op in branch:
            error = _check_operation(op, max_ops - operations)
            if error is not None:
                return error
    return None


def _check_operation(op: rpc_pb2.RequestOp, max_ops: int) -> EtcdError | None:
    kind = op.WhichOneof("request")
    if kind == "request_range":
        return check_range(op.request_range)
    if kind == "request_put":
        return check_put(op.request_put)
    if kind == "request_delete_range":
        return check_delete(op.request_delete_range)
    if kind == "request_txn":
        return _check_operations(op.request_txn, max_ops)
    return KEY_NOT_FOUND


class _Duplicate(Exception):
    pass


def _check_duplicates(request: rpc_pb2.TxnRequest) -> EtcdError | None:
    try:
        _collect(request.success)
        _collect(request.failure)
    except _Duplicate:
        return DUPLICATE_KEY
    return None


def _collect(ops: Iterable[rpc_pb2.RequestOp]) -> tuple[set[bytes], list[Interval]]:
    """Returns the keys that a branch puts and the ranges that it deletes. Raises `_Duplicate` if two writes conflict.

    The two branches of a nested transaction are mutually exclusive, so they may put the same key. Overlapping deletes
    are allowed. As in etcd, a nested put is checked against the deletes at this level and in earlier nested
    transactions.
    """
    deletes: list[Interval] = []
    puts: set[bytes] = set()
    nested = []
    own = []
    for op in ops:
        kind = op.WhichOneof("request")
        if kind == "request_delete_range":
            delete = op.request_delete_range
            deletes.append((delete.key, interval_end(delete.range_end, delete.key)))
        elif kind == "request_txn":
            nested.append(op.request_txn)
        elif kind == "request_put":
            own.append(op.request_put.key)
    for txn in nested:
        then_puts, then_deletes = _collect(txn.success)
        else_puts, else_deletes = _collect(txn.failure)
        nested_puts = then_puts | else_puts
        _check_disjoint(nested_puts, puts, deletes)
        puts |= nested_puts
        deletes += then_deletes
        deletes += else_deletes
    _check_disjoint(own, puts, deletes)
    before = len(puts)
    puts.update(own)
    if len(puts) < before + len(own):
        raise _Duplicate
    return puts, deletes


def _check_disjoint(keys: Collection[bytes], puts: set[bytes], deletes: list[Interval]) -> None:
    """Raises `_Duplicate` if any of `keys` is in `puts` or in a range of `deletes`."""
    if not puts.isdisjoint(keys):
        raise _Duplicate
    if keys and deletes:
        deleted = IntervalSet(deletes)
        if any(key in deleted for key in keys):
            raise _Duplicate


def is_read_only(request: rpc_pb2.TxnRequest) -> bool:
    """Returns whether both branches contain only ranges, so that the transaction needs no log entry.

    A nested transaction counts as a write.
    """
    return all(
        op.WhichOneof("request") == "request_range" for branch in (request.success, request.failure) for op in branch
    )


def puts_keys(request: rpc_pb2.TxnRequest) -> bool:
    """Returns whether any branch of a transaction contains a put, at any nesting level."""
    return any(
        op.HasField("request_put") or (op.HasField("request_txn") and puts_keys(op.request_txn))
        for branch in (request.success, request.failure)
        for op in branch
    )


def is_serializable(request: rpc_pb2.TxnRequest) -> bool:
    """Returns whether a read-only transaction can be served from local state.

    It can if it has at least one range and all its ranges are serializable.
    """
    ops = [*request.success, *request.failure]
    return bool(ops) and all(
        op.WhichOneof("request") == "request_range" and op.request_range.serializable for op in ops
    )
