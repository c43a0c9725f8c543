"""Validates a transaction with very many operations ahead of its dispatch, so that a worker thread can do that.

Never compiled (`docs/internals/map.md`): a compiled class cannot extend `bytes`.
"""

from __future__ import annotations

from google.protobuf.message import DecodeError

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.validate import check_txn

MAX_INLINE_BYTES = 128 << 10
"""A request up to this size holds at most about 20,000 operations, whose validation takes tens of milliseconds."""
MAX_INLINE_OPERATIONS = 4096


class CheckedWrite(bytes):
    """An encoded request with the result of its validation. The result stays with the message through every queue."""

    error: EtcdError | None = None
    copied_keys: tuple[bytes, ...] = ()
    """The keys that the request may put with `ignore_value`, which copies their stored values."""


def with_result(message: bytes, error: EtcdError | None, copied_keys: set[bytes]) -> CheckedWrite:
    """Attaches the result of its validation to a request."""
    result = CheckedWrite(message)
    result.error, result.copied_keys = error, tuple(copied_keys)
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
    copied_keys: set[bytes] = set()
    error = check_txn(rpc_pb2.TxnRequest.FromString(message), max_txn_ops, copied_keys)
    return with_result(message, error, copied_keys)
