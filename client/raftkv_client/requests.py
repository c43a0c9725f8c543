"""Builders for etcd API requests, and parsers for their responses."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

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
    """

    method: str
    message: Any
    parse: Callable[[Any], T]
    repeatable: bool = False
    local: bool = False


def key_value(kv: Any) -> KeyValue:
    return KeyValue(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)


def event(found: Any) -> Event:
    previous = key_value(found.prev_kv) if found.HasField("prev_kv") else None
    return Event("DELETE" if found.type else "PUT", key_value(found.kv), previous)


def _range(answer: Any) -> Range:
    return Range(tuple(map(key_value, answer.kvs)), answer.header.revision, answer.more, answer.count)


def _written(answer: Any) -> Written:
    return Written(answer.header.revision, key_value(answer.prev_kv) if answer.HasField("prev_kv") else None)


def _deleted(answer: Any) -> Deleted:
    return Deleted(answer.header.revision, answer.deleted, tuple(map(key_value, answer.prev_kvs)))


def _txn_result(answer: Any) -> TxnResult:
    parse: dict[str, Callable[[Any], Range | Written | Deleted | TxnResult]] = {
        "response_range": _range,
        "response_put": _written,
        "response_delete_range": _deleted,
        "response_txn": _txn_result,
    }
    kinds = ((one.WhichOneof("response"), one) for one in answer.responses)
    results = tuple(parse[kind](getattr(one, kind)) for kind, one in kinds)
    return TxnResult(answer.succeeded, answer.header.revision, results)


def read(key: bytes, end: bytes = b"", **fields: Any) -> Request[Range]:
    """Builds a Range request. `fields` are additional fields of etcd's RangeRequest."""
    asked = message("RangeRequest")(key=key, range_end=end, **fields)
    return Request("KV/Range", asked, _range, repeatable=True, local=asked.serializable)


def put(key: Data, value: Data, lease: LeaseId, previous: bool) -> Request[Written]:
    asked = message("PutRequest")(key=as_bytes(key), value=as_bytes(value), lease=lease_id(lease), prev_kv=previous)
    return Request("KV/Put", asked, _written)


def delete(key: bytes, end: bytes, previous: bool) -> Request[Deleted]:
    asked = message("DeleteRangeRequest")(key=key, range_end=end, prev_kv=previous)
    return Request("KV/DeleteRange", asked, _deleted)


def txn(what: Txn, *, repeatable: bool = False) -> Request[TxnResult]:
    return Request("KV/Txn", txn_message(what), _txn_result, repeatable or only_reads(what))


def grant(ttl: int) -> Request[tuple[int, int]]:
    """Builds a LeaseGrant request, whose result is the ID and the TTL of the new lease.

    The request is safe to retry. If a response is lost, the unused lease has no keys and expires.
    """
    asked = message("LeaseGrantRequest")(TTL=ttl)
    return Request("Lease/LeaseGrant", asked, lambda answer: (answer.ID, answer.TTL), repeatable=True)


def revoke(lease: LeaseId) -> Request[None]:
    asked = message("LeaseRevokeRequest")(ID=lease_id(lease))
    return Request("Lease/LeaseRevoke", asked, lambda answer: None, repeatable=True)


def keep_alive(lease: int) -> Request[int]:
    """Builds a LeaseKeepAlive request, whose result is the renewed TTL, or 0 if the lease no longer exists.

    LeaseKeepAlive is a streaming RPC, but it also works as a unary call.
    """
    asked = message("LeaseKeepAliveRequest")(ID=lease)
    return Request("Lease/LeaseKeepAlive", asked, lambda answer: int(answer.TTL), repeatable=True)


def authenticate(name: str, password: str) -> Request[str]:
    asked = message("AuthenticateRequest")(name=name, password=password)
    return Request("Auth/Authenticate", asked, lambda answer: str(answer.token), repeatable=True)
