"""etcd's static request checks, which reject a request before it is proposed.

Each check returns the error for the client, or None. The checks depend only on the request, so the result is the same
on every member and at any time.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from typing import Final, final

from mypy_extensions import mypyc_attr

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
from raftkv_node.store.yielding import YIELD_EVERY, yield_gil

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


@final
@mypyc_attr(acyclic=True)
class TxnSummary:
    """Facts that `check_txn` collects about all branches of a valid transaction, so that no caller visits it again."""

    __slots__ = ("copied_keys", "flat_operations", "has_linearizable_range", "has_range", "has_write", "is_flat")

    def __init__(self) -> None:
        self.copied_keys: Final[set[bytes]] = set()
        """The keys that are put with `ignore_value`."""
        self.has_write = False
        """Whether the transaction needs a log entry. A nested transaction counts as a write."""
        self.has_range = False
        self.has_linearizable_range = False
        self.is_flat = True
        """Whether no transaction is nested, and each comparison and deletion names a single key."""
        self.flat_operations = 0
        """The number of comparisons plus the length of the longer branch. Valid only if `is_flat` is set."""

    @property
    def is_serializable(self) -> bool:
        """Whether a read-only transaction can be served from local state."""
        return self.has_range and not self.has_linearizable_range


def check_txn(
    request: rpc_pb2.TxnRequest, max_txn_ops: int = DEFAULT_MAX_TXN_OPS, summary: TxnSummary | None = None
) -> EtcdError | None:
    """Returns the error for a statically invalid TxnRequest, including its nested transactions, or None."""
    puts: list[bytes] = []
    deletes: list[Interval] = []
    error = _check_operations(request, max_txn_ops, puts, deletes, TxnSummary() if summary is None else summary)
    if error is not None or len(puts) + len(deletes) < 2:
        return error
    contested = _contested_keys(puts, deletes)
    return DUPLICATE_KEY if contested and _has_conflict(request, contested) else None


def _check_operations(
    request: rpc_pb2.TxnRequest, max_ops: int, puts: list[bytes], deletes: list[Interval], summary: TxnSummary
) -> EtcdError | None:
    """Checks each operation by itself, and appends the writes of all branches to `puts` and `deletes`."""
    yield_gil()
    compares, success, failure = request.compare, request.success, request.failure
    longer = max(len(success), len(failure))
    operations = max(len(compares), longer)
    if operations > max_ops:
        return TOO_MANY_OPERATIONS
    summary.flat_operations = len(compares) + longer
    for compare in compares[:]:  # Iterating over a repeated field ends with an exception, which costs more.
        if not compare.key:
            return EMPTY_KEY
        if compare.range_end:
            summary.is_flat = False
    for op in success[:] + failure[:]:
        kind = op.WhichOneof("request")
        if kind == "request_put":
            put = op.request_put
            key, copies = put.key, put.ignore_value
            error = check_put(put) if not key or copies or put.ignore_lease else None
            puts.append(key)
            summary.has_write = True
            if copies:
                summary.copied_keys.add(key)
        elif kind == "request_range":
            read = op.request_range
            error = check_range(read)
            summary.has_range = True
            summary.has_linearizable_range = summary.has_linearizable_range or not read.serializable
        elif kind == "request_delete_range":
            delete = op.request_delete_range
            error = check_delete(delete)
            deletes.append(_interval_of(delete))
            summary.has_write, summary.is_flat = True, summary.is_flat and not delete.range_end
        elif kind == "request_txn":
            error = _check_operations(op.request_txn, max_ops - operations, puts, deletes, summary)
            summary.has_write, summary.is_flat = True, False
        else:
            error = KEY_NOT_FOUND
        if error is not None:
            return error
    return None


def _interval_of(delete: rpc_pb2.DeleteRangeRequest) -> Interval:
    key = delete.key
    return key, interval_end(delete.range_end, key)


def _contested_keys(puts: list[bytes], deletes: list[Interval]) -> list[bytes]:
    """Returns the keys that are put twice, or both put and deleted, in sorted order. No other key can conflict."""
    deleted = IntervalSet(deletes) if puts and deletes else None
    seen: set[bytes] = set()
    contested: set[bytes] = set()
    for number, key in enumerate(puts):
        if number % YIELD_EVERY == 0:
            yield_gil()
        if key in seen or (deleted is not None and key in deleted):
            contested.add(key)
        seen.add(key)
    return sorted(contested)


_Write = tuple[int, int, bool]
"""A write to the contested keys, as (first position, position after the last, whether it is a put)."""


def _has_conflict(request: rpc_pb2.TxnRequest, keys: list[bytes]) -> bool:
    """Returns whether one of the sorted `keys` is put after it may have been put or deleted.

    The two branches of a transaction are mutually exclusive, so their writes do not conflict. The writes are therefore
    numbered with each success branch first, and visited with each failure branch first. A write can precede another
    only if it is earlier in both orders. The cost of this search does not depend on the nesting.
    """
    writes: list[_Write] = []
    order = _list_writes(request, keys, writes)
    # A segment tree over `keys`. Each node holds the lowest number of a visited write that covers all its keys.
    lowest = [len(writes)] * (2 * len(keys))
    for number in order:
        if number % YIELD_EVERY == 0:
            yield_gil()
        first, last, is_put = writes[number]
        low, high = first + len(keys), last + len(keys)
        node = low if is_put else 0
        while node:
            if lowest[node] < number:
                return True
            node >>= 1
        while low < high:
            if low & 1:
                lowest[low] = min(lowest[low], number)
            if high & 1:
                lowest[high - 1] = min(lowest[high - 1], number)
            low, high = (low + 1) >> 1, high >> 1
    return False


def _list_writes(request: rpc_pb2.TxnRequest, keys: list[bytes], writes: list[_Write]) -> list[int]:
    """Appends the writes of the success branch and then of the failure branch. Returns their indexes, failure first."""
    yield_gil()
    success = _list_branch(request.success, keys, writes)
    return _list_branch(request.failure, keys, writes) + success


def _list_branch(ops: Iterable[rpc_pb2.RequestOp], keys: list[bytes], writes: list[_Write]) -> list[int]:
    """Does the work of `_list_writes` for one branch, in etcd's order: deletes, nested transactions, and then puts."""
    order: list[int] = []
    nested: list[rpc_pb2.TxnRequest] = []
    puts: list[bytes] = []
    for op in ops:
        kind = op.WhichOneof("request")
        if kind == "request_put":
            puts.append(op.request_put.key)
        elif kind == "request_delete_range":
            start, end = _interval_of(op.request_delete_range)
            order.append(len(writes))
            writes.append((bisect_left(keys, start), len(keys) if end is None else bisect_left(keys, end), False))
        elif kind == "request_txn":
            nested.append(op.request_txn)
    for txn in nested:
        order += _list_writes(txn, keys, writes)
    for key in puts:
        position = bisect_left(keys, key)
        if position < len(keys) and keys[position] == key:
            order.append(len(writes))
            writes.append((position, position + 1, True))
    return order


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
