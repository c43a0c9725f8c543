"""The queue of keys that underlies locks and elections, modeled on etcd's `concurrency` package.

Each contender creates a key `NAME/LEASE` that is attached to its lease. The key with the lowest create revision holds
the lock or the leadership. Every other contender waits until its predecessor's key is deleted. Each deletion therefore
wakes one waiter, and no waiter polls.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Final, NamedTuple, TypeVar

from google.protobuf.message import Message

from raftkv_node.api.methods import Method
from raftkv_node.pb import kv_pb2, rpc_pb2
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.services.frontend import Frontend
from raftkv_node.server.streams.multi_step_calls import Cancel, Resume, Steps, no_cleanup
from raftkv_node.store.errors import (
    CANCELLED,
    INTERNAL,
    LEASE_NOT_FOUND,
    RESOURCE_EXHAUSTED,
    UNAVAILABLE,
    UNKNOWN,
    EtcdError,
)

DEFAULT_LEASE_SECONDS: Final = 60
"""TTL of the lease that is granted to a caller who provides none. This lease is never renewed."""
PASS_THROUGH_CODES: Final = frozenset((CANCELLED, INTERNAL, RESOURCE_EXHAUSTED, UNAVAILABLE))
"""Status codes that are passed through unchanged: gRPC's own, and those on which a client should retry or back off."""
T = TypeVar("T")

_Create = rpc_pb2.WatchCreateRequest
_Range = rpc_pb2.RangeRequest


def concurrency_error(text: str) -> EtcdError:
    """Returns an error with the code UNKNOWN, which etcd uses for all errors of the Lock and Election services."""
    return EtcdError(UNKNOWN, text)


def with_etcd_errors(steps: Steps[T]) -> Steps[T]:
    """Runs `steps`, and converts their errors to the code UNKNOWN as etcd does, except for `PASS_THROUGH_CODES`."""
    try:
        return (yield from steps)
    except EtcdError as error:
        if error.grpc_code in PASS_THROUGH_CODES:
            raise
        raise concurrency_error(error.message) from None


class KeyAccess:
    """Access to the member's keys, leases and watches on behalf of one client call.

    Every operation goes through `_call` or `_listen`, and is subject to the permissions of the call's user.
    """

    def __init__(self, frontend: Frontend, answers: Responses, user: str) -> None:
        self._user = user
        self._frontend = frontend
        self._answers = answers

    def _call(self, method: Method, request: Message, writes: bool, resume: Resume) -> Cancel | None:
        """Step that issues a key-value call as if a client had sent it."""
        call_id = self._answers.expect(resume)
        self._frontend.kv.handle(Calls(method, [call_id], [request.SerializeToString()], monotonic(), user=self._user))
        return None if writes else no_cleanup

    def _listen(self, watches: Sequence[_Create], resume: Resume) -> Cancel:
        """Step that waits for the first response from any of `watches`."""
        return self._frontend.watches.listen(watches, resume, monotonic(), self._user)

    def grant(self) -> Steps[int]:
        """Grants a lease for a caller who provided none, and returns its ID."""
        request = rpc_pb2.LeaseGrantRequest(TTL=DEFAULT_LEASE_SECONDS)
        response = yield partial(self._call, Method.LEASE_GRANT, request, True)
        return rpc_pb2.LeaseGrantResponse.FromString(response).ID

    def change(self, request: rpc_pb2.TxnRequest) -> Steps[rpc_pb2.TxnResponse]:
        """Runs a transaction that writes, and returns its response."""
        response = yield partial(self._call, Method.TXN, request, True)
        return rpc_pb2.TxnResponse.FromString(response)

    def read(self, *ranges: _Range) -> Steps[tuple[rpc_pb2.ResponseHeader, list[list[kv_pb2.KeyValue]]]]:
        """Reads all `ranges` at one revision. Returns the response header and the key-values of each range."""
        request = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=item) for item in ranges])
        response = yield partial(self._call, Method.TXN, request, False)
        txn = rpc_pb2.TxnResponse.FromString(response)
        return txn.header, [list(item.response_range.kvs) for item in txn.responses]

    def read_with_retries(self, *ranges: _Range) -> Steps[tuple[rpc_pb2.ResponseHeader, list[list[kv_pb2.KeyValue]]]]:
        """Reads like `read`, but retries until a quorum is available. It is meant for calls that block anyway."""
        while True:
            try:
                return (yield from self.read(*ranges))
            except EtcdError as error:  # raised only after the read has timed out
                if error.grpc_code != UNAVAILABLE:
                    raise

    def events(self, *watches: _Create) -> Steps[rpc_pb2.WatchResponse]:
        """Waits for events on any of `watches`. The response may have none, and the caller must then read the keys."""
        response = yield partial(self._listen, watches)
        return rpc_pb2.WatchResponse.FromString(response)


class QueuePosition(NamedTuple):
    """A contender's position in the queue."""

    key: bytes
    revision: int
    """The key's create revision."""
    header: rpc_pb2.ResponseHeader
    existing: kv_pb2.KeyValue | None
    """The existing key, if an earlier call with the same lease had created it. Otherwise None."""
    lease: int
    value: bytes


def prefix_of(name: bytes) -> tuple[bytes, bytes]:
    """Returns the start and the end of the key range that holds the queue for `name`."""
    return name + b"/", name + b"0"


def first(name: bytes) -> _Range:
    """Returns a request for the queue's oldest key, which holds the lock or the leadership."""
    key, end = prefix_of(name)
    return _Range(key=key, range_end=end, limit=1, sort_target=_Range.CREATE, sort_order=_Range.ASCEND)


def created(key: bytes, revision: int) -> rpc_pb2.Compare:
    """Returns a comparison that holds if `key` was created at `revision`. Revision 0 means that it does not exist."""
    return rpc_pb2.Compare(
        key=key, target=rpc_pb2.Compare.CREATE, result=rpc_pb2.Compare.EQUAL, create_revision=revision
    )


def put(key: bytes, value: bytes, lease: int) -> rpc_pb2.RequestOp:
    """Returns a put operation for a transaction."""
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value, lease=lease))


def leave(keys: KeyAccess, key: bytes, revision: int) -> Steps[rpc_pb2.ResponseHeader]:
    """Deletes `key` if its create revision is still `revision`."""
    delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))
    response = yield from keys.change(rpc_pb2.TxnRequest(compare=[created(key, revision)], success=[delete]))
    return response.header


def withdraw(keys: KeyAccess, name: bytes, position: QueuePosition) -> Steps[None]:
    """Deletes the key of a call that has failed, but only while an older key exists.

    The client may have repeated the call at another member with the same lease. Once the key is the oldest, that call
    may have returned, and deleting the key would give the lock a second holder. The check is part of the transaction
    because this member may have been stalled for any length of time.
    """
    start, end = prefix_of(name)
    is_oldest = rpc_pb2.Compare(
        key=start,
        range_end=end,
        target=rpc_pb2.Compare.CREATE,
        result=rpc_pb2.Compare.GREATER,
        create_revision=position.revision - 1,
    )
    delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=position.key))
    unless_oldest = rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(compare=[is_oldest], failure=[delete]))
    with suppress(EtcdError):  # The key then stays until its lease expires.
        yield from keys.change(
            rpc_pb2.TxnRequest(compare=[created(position.key, position.revision)], success=[unless_oldest])
        )


def join_queue(keys: KeyAccess, name: bytes, lease: int, value: bytes = b"") -> Steps[QueuePosition]:
    """Joins the queue by creating the lease's key. An existing key keeps its position."""
    key = prefix_of(name)[0] + b"%x" % lease
    get = rpc_pb2.RequestOp(request_range=_Range(key=key))
    request = rpc_pb2.TxnRequest(compare=[created(key, 0)], success=[put(key, value, lease)], failure=[get])
    response = yield from keys.change(request)
    if response.succeeded:
        return QueuePosition(key, response.header.revision, response.header, None, lease, value)
    existing = response.responses[0].response_range.kvs[0]
    return QueuePosition(key, existing.create_revision, response.header, existing, lease, value)


def wait_until_first(
    keys: KeyAccess, name: bytes, position: QueuePosition, lost: EtcdError
) -> Steps[tuple[QueuePosition, rpc_pb2.ResponseHeader]]:
    """Waits until the caller's key is the oldest in the queue.

    Raises `lost` if the key is deleted first, for example because its lease expires. A client that retries after a
    timeout may find the key of its first call just before that call withdraws it. In that case the key is created
    again.
    """
    while True:
        header = yield from _wait(keys, name, position, lost)
        if header is not None:
            return position, header
        try:
            position = yield from join_queue(keys, name, position.lease, position.value)
        except EtcdError as error:
            raise lost.fresh() if error == LEASE_NOT_FOUND else error from None


def _wait(
    keys: KeyAccess, name: bytes, position: QueuePosition, lost: EtcdError
) -> Steps[rpc_pb2.ResponseHeader | None]:
    """Waits until the key of `position` is the oldest, and returns a response header.

    If the key is deleted, returns None if it came from an earlier call, and raises `lost` otherwise. A call that fails
    while it waits withdraws its key.
    """
    start, end = prefix_of(name)
    own = _Range(key=position.key, keys_only=True)
    predecessor = _Range(key=start, range_end=end, limit=1, keys_only=True, max_create_revision=position.revision - 1)
    predecessor.sort_target, predecessor.sort_order = _Range.CREATE, _Range.DESCEND
    own.serializable = predecessor.serializable = (
        True  # this member has just written or read the key, so it is up to date
    )
    try:
        while True:
            header, (own_keys, older) = yield from keys.read_with_retries(own, predecessor)
            if not own_keys or own_keys[0].create_revision != position.revision:
                break
            if not older:
                return position.header if own.serializable else header
            own.serializable = predecessor.serializable = False
            since = header.revision + 1
            deletions = [
                _Create(key=key, start_revision=since, filters=[_Create.NOPUT]) for key in (position.key, older[0].key)
            ]
            yield from keys.events(*deletions)
    except EtcdError:
        yield from withdraw(keys, name, position)
        raise
    if position.existing is None:
        raise lost.fresh()
    return None
