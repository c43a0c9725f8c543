"""Validates a transaction with very many operations ahead of its dispatch, so that a worker thread can do that.

Never compiled (`docs/internals/map.md`): a compiled class cannot extend `bytes`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from google.protobuf.message import DecodeError

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.validate import TxnSummary, check_txn
from raftkv_node.store.yielding import yield_gil

MAX_INLINE_BYTES = 128 << 10
"""A request up to this size holds at most about 20,000 operations, whose validation takes tens of milliseconds."""
MAX_INLINE_OPERATIONS = 4096


class Copies:
    """The puts with `ignore_value` in a list of operations, grouped by the branches of its transactions."""

    __slots__ = ("keys", "txns")

    def __init__(self, operations: Iterable[rpc_pb2.RequestOp]) -> None:
        yield_gil()
        self.keys: list[bytes] = []
        self.txns: list[tuple[Copies, Copies]] = []
        for op in operations:
            if op.HasField("request_txn"):
                self.add_txn(op.request_txn)
            elif op.request_put.ignore_value:
                self.keys.append(op.request_put.key)

    def add_txn(self, request: rpc_pb2.TxnRequest) -> None:
        """Adds both branches of a transaction, unless neither copies a value."""
        branches = Copies(request.success), Copies(request.failure)
        if any(branch.keys or branch.txns for branch in branches):
            self.txns.append(branches)

    def max_bytes(self, value_bytes: Mapping[bytes, int]) -> int:
        """Returns the size of the copies if each transaction takes its larger branch."""
        return sum(value_bytes.get(key, 0) for key in self.keys) + sum(
            max(success.max_bytes(value_bytes), failure.max_bytes(value_bytes)) for success, failure in self.txns
        )


class CheckedWrite(bytes):
    """An encoded request with the result of its validation. The result stays with the message through every queue."""

    error: EtcdError | None = None
    copied_keys: tuple[bytes, ...] = ()
    """The keys that the request may put with `ignore_value`, which copies their stored values."""
    copies: Copies | None = None
    """The branches that put those keys. Set only for a valid transaction that has such keys."""
    summary: TxnSummary | None = None
    """Set for a transaction that a worker has validated."""


def with_result(
    message: bytes, error: EtcdError | None, copied_keys: set[bytes], txn: rpc_pb2.TxnRequest | None = None
) -> CheckedWrite:
    """Attaches the result of its validation to a request, unless it has one. `txn` is the parsed transaction."""
    if isinstance(message, CheckedWrite):
        return message
    result = CheckedWrite(message)
    result.error, result.copied_keys = error, tuple(copied_keys)
    if txn is not None and error is None and copied_keys:
        result.copies = Copies(())
        result.copies.add_txn(txn)
    return result


def is_slow_to_check(message: bytes, limit_bytes: int) -> bool:
    """Returns whether a request may have too many operations to validate on the event loop."""
    if isinstance(message, CheckedWrite) or not MAX_INLINE_BYTES < len(message) <= limit_bytes:
        return False
    try:
        request = rpc_pb2.TxnRequest.FromString(message)
    except DecodeError:
        return False
    if len(request.compare) + len(request.success) + len(request.failure) > MAX_INLINE_OPERATIONS:
        return True
    return any(op.HasField("request_txn") for branch in (request.success, request.failure) for op in branch)


def checked(message: bytes, max_txn_ops: int) -> CheckedWrite:
    """Validates a request for which `is_slow_to_check` is true."""
    request, summary = rpc_pb2.TxnRequest.FromString(message), TxnSummary()
    error = check_txn(request, max_txn_ops, summary)
    result = with_result(message, error, summary.copied_keys, request)
    summary.copied_keys.clear()  # The result holds them in less memory.
    result.summary = summary
    return result
