"""Builders for etcd API requests, and parsers for their responses."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Generic, TypeVar

from raftkv_client.arguments import check_flags, check_numbers
from raftkv_client.protocol import message
from raftkv_client.transactions import Txn, TxnResult, only_reads, txn_message
from raftkv_client.values import Data, Deleted, Event, KeyValue, LeaseId, Range, Written, as_bytes, lease_id

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Request(Generic[T]):
    """An RPC to send, together with the parser for its response.

    Attributes:
        repeatable: True if executing the request twice is harmless, so it can be retried when no response arrives.
        local: True if a member without a leader may serve the request.
        writes: True if the request may change keys, so that an unknown outcome sets `may_have_happened`.
        brief: True if the request concerns one key or lease, so that a long silence indicates a lost member.
    """

    method: str
    message: Any
    parse: Callable[[Any], T]
    repeatable: bool = False
    local: bool = False
    writes: bool = False
    brief: bool = False


def key_value(kv: Any) -> KeyValue:
    return KeyValue(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)


def event(found: Any) -> Event:
    previous = key_value(found.prev_kv) if found.HasField("prev_kv") else None
    return Event("DELETE" if found.type else "PUT", key_value(found.kv), previous)


def _range(response: Any) -> Range:
    return Range(tuple(map(key_value, response.kvs)), response.header.revision, response.more, response.count)


def _written(response: Any) -> Written:
    return Written(response.header.revision, key_value(response.prev_kv) if response.HasField("prev_kv") else None)


def _deleted(response: Any) -> Deleted:
    return Deleted(response.header.revision, response.deleted, tuple(map(key_value, response.prev_kvs)))


def _txn_result(response: Any) -> TxnResult:
    parse: dict[str, Callable[[Any], Range | Written | Deleted | TxnResult]] = {
        "response_range": _range,
        "response_put": _written,
        "response_delete_range": _deleted,
        "response_txn": _txn_result,
    }
    kinds = ((item.WhichOneof("response"), item) for item in response.responses)
    results = tuple(parse[kind](getattr(item, kind)) for kind, item in kinds)
    return TxnResult(response.succeeded, response.header.revision, results)


def read(key: bytes, end: bytes = b"", **fields: Any) -> Request[Range]:
    """Builds a Range request. `fields` are additional fields of etcd's RangeRequest."""
    body = message("RangeRequest")(key=key, range_end=end, **fields)
    return Request("KV/Range", body, _range, repeatable=True, local=body.serializable, brief=not end)


def without_size_limit(request: Request[T]) -> Request[T] | None:
    """Returns a read of at most one key as a transaction, whose response may have any size. Otherwise returns None."""
    body = request.message
    if request.method != "KV/Range" or (body.range_end and body.limit != 1):
        return None
    wrapped = message("TxnRequest")(success=[{"request_range": body}])
    return replace(
        request, method="KV/Txn", message=wrapped, parse=lambda done: request.parse(done.responses[0].response_range)
    )


def header(key: bytes) -> Request[Any]:
    """Builds a linearizable read of `key`, whose result is the header with the `cluster_id` and the `revision`."""
    body = message("RangeRequest")(key=key, count_only=True)
    return Request("KV/Range", body, lambda response: response.header, repeatable=True, brief=True)


def put(key: Data, value: Data, lease: LeaseId, previous: bool) -> Request[Written]:
    check_flags(previous=previous)
    stored = as_bytes(value, "the value")
    body = message("PutRequest")(key=as_bytes(key), value=stored, lease=lease_id(lease), prev_kv=previous)
    return Request("KV/Put", body, _written, writes=True)


def delete(key: bytes, end: bytes, previous: bool) -> Request[Deleted]:
    check_flags(previous=previous)
    body = message("DeleteRangeRequest")(key=key, range_end=end, prev_kv=previous)
    return Request("KV/DeleteRange", body, _deleted, writes=True)


def txn(transaction: Txn, *, repeatable: bool = False) -> Request[TxnResult]:
    writes = not only_reads(transaction)
    return Request("KV/Txn", txn_message(transaction), _txn_result, repeatable or not writes, writes=writes)


def grant(ttl: int) -> Request[tuple[int, int]]:
    """Builds a LeaseGrant request, whose result is the ID and the TTL of the new lease.

    The request is safe to retry. If a response is lost, the unused lease has no keys and expires.
    """
    check_numbers(ttl=ttl)
    body = message("LeaseGrantRequest")(TTL=ttl)
    return Request("Lease/LeaseGrant", body, lambda response: (response.ID, response.TTL), repeatable=True, brief=True)


def revoke(lease: LeaseId, brief: bool = False) -> Request[None]:
    """Builds a LeaseRevoke request. Set `brief` only if LeaseLost is ignored: a retry may find the lease revoked."""
    body = message("LeaseRevokeRequest")(ID=lease_id(lease))
    return Request("Lease/LeaseRevoke", body, lambda response: None, repeatable=True, writes=True, brief=brief)


def keep_alive(lease: int) -> Request[int]:
    """Builds a LeaseKeepAlive request, whose result is the renewed TTL, or 0 if the lease no longer exists.

    LeaseKeepAlive is a streaming RPC, but it also works as a unary call.
    """
    body = message("LeaseKeepAliveRequest")(ID=lease)
    return Request("Lease/LeaseKeepAlive", body, lambda response: int(response.TTL), repeatable=True, brief=True)


def time_to_live(lease: int) -> Request[int]:
    """Builds a LeaseTimeToLive request, whose result is the remaining seconds, or is negative for a missing lease."""
    body = message("LeaseTimeToLiveRequest")(ID=lease)
    return Request("Lease/LeaseTimeToLive", body, lambda response: int(response.TTL), repeatable=True, brief=True)


def ping() -> Request[bool]:
    """Builds a linearizable MemberList request, which needs a login and a majority, but no permission."""
    body = message("MemberListRequest")(linearizable=True)
    return Request("Cluster/MemberList", body, lambda response: True, repeatable=True, brief=True)


def authenticate(name: str, password: str) -> Request[str]:
    body = message("AuthenticateRequest")(name=name, password=password)
    return Request("Auth/Authenticate", body, lambda response: str(response.token), repeatable=True)
