"""Decodes KV requests and runs etcd's static checks, before the requests are proposed or served.

Each function processes all requests of one type that arrived in a turn (one iteration of the event loop). Plain puts
are recognized by their byte layout and are never parsed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, TypeVar, final

from google.protobuf.message import DecodeError
from mypy_extensions import mypyc_attr

from raftkv_node.api.checked_txn import CheckedWrite, with_result
from raftkv_node.pb import rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.apply.compare_and_put import match_compare_and_put
from raftkv_node.store.encoding import simple_put
from raftkv_node.store.errors import MALFORMED_REQUEST, NO_SPACE, REQUEST_TOO_LARGE, EtcdError
from raftkv_node.store.operations import parse_delete, parse_put, parse_txn
from raftkv_node.store.validate import (
    TxnSummary,
    check_delete,
    check_put,
    check_range,
    check_range_stream,
    check_txn,
    puts_keys,
)

Errors = list[tuple[int, EtcdError]]
T = TypeVar("T")


@final
@mypyc_attr(acyclic=True)
class Admitted:
    """The result of validating writes: the calls that may be proposed, and an error for each rejected call."""

    __slots__ = ("call_ids", "errors", "has_copies", "payloads")

    def __init__(self, call_ids: list[int], payloads: list[bytes], errors: Errors) -> None:
        self.call_ids: Final = call_ids
        self.payloads: Final = payloads
        self.errors: Final = errors
        self.has_copies = False
        """Whether a payload is a `CheckedWrite` with `copied_keys`."""


class Ranges(NamedTuple):
    """Validated range requests. Serializable ones are served locally at once, linearizable ones after a ReadIndex."""

    serializable: list[tuple[int, rpc_pb2.RangeRequest]]
    linearizable: list[tuple[int, rpc_pb2.RangeRequest]]
    errors: Errors


@final
@mypyc_attr(acyclic=True)
class Txns:
    """Validated transactions, split into writes, serializable reads and linearizable reads."""

    __slots__ = ("linearizable", "parsed_writes", "serializable", "writes")

    def __init__(self) -> None:
        self.writes: Final = Admitted([], [], [])
        self.serializable: Final[list[tuple[int, rpc_pb2.TxnRequest]]] = []
        self.linearizable: Final[list[tuple[int, rpc_pb2.TxnRequest]]] = []
        self.parsed_writes: Final[list[tuple[int, rpc_pb2.TxnRequest, TxnSummary]]] = []
        """The parsed requests of `writes`, with their call IDs. Compare-and-puts are omitted."""


def _parse(parse: Callable[[bytes], T], payload: bytes, limit_bytes: int) -> T | EtcdError:
    if len(payload) > limit_bytes:
        return REQUEST_TOO_LARGE
    try:
        return parse(payload)
    except DecodeError:
        return MALFORMED_REQUEST


def _admit(call_ids: Sequence[int], payloads: Sequence[bytes], check: Callable[[bytes], EtcdError | None]) -> Admitted:
    admitted = Admitted([], [], [])
    for call_id, payload in zip(call_ids, payloads, strict=True):
        error = check(payload)
        if error is None:
            admitted.call_ids.append(call_id)
            admitted.payloads.append(payload)
        else:
            admitted.errors.append((call_id, error))
    return admitted


def _is_plain(payload: bytes, limit_bytes: int) -> bool:
    """Returns whether a put has only a key and a value, and is within the size limit."""
    return simple_put(payload) > 0 and len(payload) <= limit_bytes


def _is_compare_and_put(payload: bytes, limit_bytes: int) -> bool:
    """Returns whether a transaction is a simple compare-and-put (`CompareAndPut`), and is within the size limit."""
    return len(payload) <= limit_bytes and match_compare_and_put(payload) is not None


def admit_puts(call_ids: list[int], payloads: list[bytes], limit_bytes: int) -> Admitted:
    """Validates a batch of Put requests. Plain puts (only a key and a value) are not parsed."""
    if all(_is_plain(payload, limit_bytes) for payload in payloads):
        return Admitted(call_ids, payloads, [])

    admitted = Admitted([], [], [])
    for call_id, payload in zip(call_ids, payloads, strict=True):
        copying: bytes | None = None
        if not _is_plain(payload, limit_bytes):
            request = _parse(parse_put, payload, limit_bytes)
            error = request if isinstance(request, EtcdError) else check_put(request)
            if error is not None or isinstance(request, EtcdError):
                admitted.errors.append((call_id, error or MALFORMED_REQUEST))
                continue
            if request.ignore_value:
                copying, admitted.has_copies = with_result(payload, None, {request.key}), True
        admitted.call_ids.append(call_id)
        admitted.payloads.append(copying or payload)
    return admitted


def admit_deletes(call_ids: list[int], payloads: list[bytes], limit_bytes: int) -> Admitted:
    """Validates a batch of DeleteRange requests."""

    def check(payload: bytes) -> EtcdError | None:
        request = _parse(parse_delete, payload, limit_bytes)
        return request if isinstance(request, EtcdError) else check_delete(request)

    return _admit(call_ids, payloads, check)


def admit_compactions(call_ids: list[int], payloads: list[bytes], limit_bytes: int) -> Admitted:
    """Validates a batch of Compact requests. Their revisions are checked only when they are applied."""

    def check(payload: bytes) -> EtcdError | None:
        request = _parse(rpc_pb2.CompactionRequest.FromString, payload, limit_bytes)
        return request if isinstance(request, EtcdError) else None

    return _admit(call_ids, payloads, check)


def within_quota(kind: int, admitted: Admitted, room_bytes: int = 0) -> Admitted:
    """Filters `admitted` by the backend's remaining quota `room_bytes`, rejecting the rest with NO_SPACE.

    Requests that fit are kept. As in etcd, transactions without a put are always kept.
    """
    kept = Admitted([], [], [])
    for call_id, payload in zip(admitted.call_ids, admitted.payloads, strict=True):
        size = len(payload)
        if 0 < size <= room_bytes:
            room_bytes -= size
        elif kind != commands.TXN or puts_keys(parse_txn(payload)):
            kept.errors.append((call_id, NO_SPACE))
            continue
        kept.call_ids.append(call_id)
        kept.payloads.append(payload)
    return kept


def admit_txns(call_ids: list[int], payloads: list[bytes], limit_bytes: int, max_txn_ops: int) -> Txns:
    """Validates a batch of Txn requests and splits them into writes and reads. Compare-and-puts are not parsed."""
    txns = Txns()
    for at, payload in enumerate(payloads):
        call_id = call_ids[at]
        if max_txn_ops > 0 and _is_compare_and_put(payload, limit_bytes):
            txns.writes.call_ids.append(call_id)
            txns.writes.payloads.append(payload)
            continue
        request = _parse(parse_txn, payload, limit_bytes)
        if isinstance(request, EtcdError):
            txns.writes.errors.append((call_id, request))
        elif isinstance(payload, CheckedWrite) and payload.summary is not None:
            txns.writes.has_copies = txns.writes.has_copies or bool(payload.copied_keys)
            _add_txn(txns, call_id, payload, request, payload.error or payload.summary)
        else:
            summary = TxnSummary()
            _add_txn(txns, call_id, payload, request, check_txn(request, max_txn_ops, summary) or summary)
    return txns


def _add_txn(
    txns: Txns, call_id: int, payload: bytes, request: rpc_pb2.TxnRequest, checked: TxnSummary | EtcdError
) -> None:
    if not isinstance(checked, TxnSummary):
        txns.writes.errors.append((call_id, checked))
    elif checked.has_write:
        txns.parsed_writes.append((call_id, request, checked))
        txns.writes.call_ids.append(call_id)
        if checked.copied_keys:
            txns.writes.payloads.append(with_result(payload, None, checked.copied_keys, request))
            txns.writes.has_copies = True
        else:
            txns.writes.payloads.append(payload)
    elif checked.is_serializable:
        txns.serializable.append((call_id, request))
    else:
        txns.linearizable.append((call_id, request))


def admit_ranges(call_ids: list[int], payloads: list[bytes], limit_bytes: int) -> Ranges:
    """Validates a batch of Range requests and splits them into serializable and linearizable reads."""
    ranges = Ranges([], [], [])
    for call_id, payload in zip(call_ids, payloads, strict=True):
        request = _parse(rpc_pb2.RangeRequest.FromString, payload, limit_bytes)
        error = request if isinstance(request, EtcdError) else check_range(request)
        if error is not None or isinstance(request, EtcdError):
            ranges.errors.append((call_id, error or MALFORMED_REQUEST))
        elif request.serializable:
            ranges.serializable.append((call_id, request))
        else:
            ranges.linearizable.append((call_id, request))
    return ranges


def admit_range_stream(payload: bytes, limit_bytes: int) -> rpc_pb2.RangeRequest | EtcdError:
    """Returns the parsed RangeStream request, or the error if it is invalid."""
    request = _parse(rpc_pb2.RangeRequest.FromString, payload, limit_bytes)
    return request if isinstance(request, EtcdError) else check_range_stream(request) or request
