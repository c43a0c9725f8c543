"""What locks and elections have in common, as etcd's `concurrency` package: keys that stand in a queue.

Who wants a lock, or to lead, has a key `NAME/LEASE` that its lease holds. The key that was created first has it, and
every other one waits until the one before it is deleted. So each end wakes one that waits, and nobody asks in between.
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
from raftkv_node.server.member import Member
from raftkv_node.server.process.answers import Answers
from raftkv_node.server.process.metrics import Metrics
from raftkv_node.server.services.kv import KeySpace
from raftkv_node.server.streams.stepped import BreakOff, Resume, Steps
from raftkv_node.store.errors import (
    CANCELLED,
    INTERNAL,
    LEASE_NOT_FOUND,
    RESOURCE_EXHAUSTED,
    UNAVAILABLE,
    UNKNOWN,
    EtcdError,
)

OWN_LEASE_SECONDS: Final = 60
"""The lease of those who bring none. Nobody keeps it alive."""
KEPT_CODES: Final = frozenset((CANCELLED, INTERNAL, RESOURCE_EXHAUSTED, UNAVAILABLE))
"""gRPC's own, and those that tell a client to try again, or later."""
T = TypeVar("T")

_Create = rpc_pb2.WatchCreateRequest
_Range = rpc_pb2.RangeRequest


def concurrency_error(text: str) -> EtcdError:
    """etcd gives all errors of these services the code UNKNOWN."""
    return EtcdError(UNKNOWN, text)


def as_etcd(steps: Steps[T]) -> Steps[T]:
    """The same with etcd's codes."""
    try:
        return (yield from steps)
    except EtcdError as error:
        if error.grpc_code in KEPT_CODES:
            raise
        raise concurrency_error(error.message) from None


class Keys:
    """The member's key space, leases and watches as one client's call uses them: all of it goes through `_ask` and
    `_listen`, and is permitted to its user or not."""

    def __init__(self, key_space: KeySpace, member: Member, answers: Answers, metrics: Metrics, user: str) -> None:
        self._user = user
        self._key_space = key_space
        self._member = member
        self._answers = answers
        self._metrics = metrics

    def _ask(self, method: Method, request: Message, changes: bool, resume: Resume) -> BreakOff | None:
        """A step: a call of the key space, as if a client had made it; it counts as one, too."""
        counters = self._metrics.method(method)
        counters.started += 1
        counters.received += 1
        call_id = self._answers.expect(resume)
        self._key_space.handle(method, [call_id], [request.SerializeToString()], monotonic(), self._user)
        return None if changes else _nothing

    def _listen(self, watches: Sequence[_Create], resume: Resume) -> BreakOff:
        """A step: the first thing that one of these watches tells."""
        return self._member.watches.listen(watches, resume, monotonic(), self._user)

    def grant(self) -> Steps[int]:
        """A lease for who brought none."""
        request = rpc_pb2.LeaseGrantRequest(TTL=OWN_LEASE_SECONDS)
        answer = yield partial(self._ask, Method.LEASE_GRANT, request, True)
        return rpc_pb2.LeaseGrantResponse.FromString(answer).ID

    def change(self, request: rpc_pb2.TxnRequest) -> Steps[rpc_pb2.TxnResponse]:
        """A transaction that writes."""
        answer = yield partial(self._ask, Method.TXN, request, True)
        return rpc_pb2.TxnResponse.FromString(answer)

    def read(self, *ranges: _Range) -> Steps[tuple[rpc_pb2.ResponseHeader, list[list[kv_pb2.KeyValue]]]]:
        """What is there, all at one revision."""
        request = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=one) for one in ranges])
        answer = yield partial(self._ask, Method.TXN, request, False)
        found = rpc_pb2.TxnResponse.FromString(answer)
        return found.header, [list(one.response_range.kvs) for one in found.responses]

    def read_patiently(self, *ranges: _Range) -> Steps[tuple[rpc_pb2.ResponseHeader, list[list[kv_pb2.KeyValue]]]]:
        """The same for who waits anyway: without a quorum, until there is one."""
        while True:
            try:
                return (yield from self.read(*ranges))
            except EtcdError as error:  # after as long as a read may take
                if error.grpc_code != UNAVAILABLE:
                    raise

    def events(self, *watches: _Create) -> Steps[rpc_pb2.WatchResponse]:
        """Waits until there are some. It may come back without: then only a look tells what is."""
        answer = yield partial(self._listen, watches)
        return rpc_pb2.WatchResponse.FromString(answer)


class Place(NamedTuple):
    """In the queue."""

    key: bytes
    revision: int
    """In which the key was created."""
    header: rpc_pb2.ResponseHeader
    before: kv_pb2.KeyValue | None
    """The key as it was, if it was there already: the same lease has asked before."""
    lease: int
    value: bytes


def prefix_of(name: bytes) -> tuple[bytes, bytes]:
    """The queue's keys, as an interval."""
    return name + b"/", name + b"0"


def first(name: bytes) -> _Range:
    """Who has it."""
    key, end = prefix_of(name)
    return _Range(key=key, range_end=end, limit=1, sort_target=_Range.CREATE, sort_order=_Range.ASCEND)


def created(key: bytes, revision: int) -> rpc_pb2.Compare:
    """Whether a key is the one that was created then; 0: there is none."""
    return rpc_pb2.Compare(
        key=key, target=rpc_pb2.Compare.CREATE, result=rpc_pb2.Compare.EQUAL, create_revision=revision
    )


def put(key: bytes, value: bytes, lease: int) -> rpc_pb2.RequestOp:
    """Part of a transaction."""
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value, lease=lease))


def leave(keys: Keys, key: bytes, revision: int) -> Steps[rpc_pb2.ResponseHeader]:
    """Delete a key, unless it is another one by now."""
    delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))
    answer = yield from keys.change(rpc_pb2.TxnRequest(compare=[created(key, revision)], success=[delete]))
    return answer.header


def withdraw(keys: Keys, name: bytes, place: Place) -> Steps[None]:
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
        create_revision=place.revision - 1,
    )
    delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=place.key))
    unless_oldest = rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(compare=[is_oldest], failure=[delete]))
    with suppress(EtcdError):  # The key then stays until its lease expires.
        yield from keys.change(
            rpc_pb2.TxnRequest(compare=[created(place.key, place.revision)], success=[unless_oldest])
        )


def stand_in_line(keys: Keys, name: bytes, lease: int, value: bytes = b"") -> Steps[Place]:
    """Create the lease's key. One that is there keeps its place."""
    key = prefix_of(name)[0] + b"%x" % lease
    get = rpc_pb2.RequestOp(request_range=_Range(key=key))
    request = rpc_pb2.TxnRequest(compare=[created(key, 0)], success=[put(key, value, lease)], failure=[get])
    answer = yield from keys.change(request)
    if answer.succeeded:
        return Place(key, answer.header.revision, answer.header, None, lease, value)
    there = answer.responses[0].response_range.kvs[0]
    return Place(key, there.create_revision, answer.header, there, lease, value)


def wait_in_line(keys: Keys, name: bytes, place: Place, lost: EtcdError) -> Steps[tuple[Place, rpc_pb2.ResponseHeader]]:
    """Until the own key is the oldest; `lost` when it is deleted before, as when its lease ends.

    Who has timed out and asks again may find the key of his first call, just before that one leaves the line. Then he
    stands in it anew.
    """
    while True:
        header = yield from _wait(keys, name, place, lost)
        if header is not None:
            return place, header
        try:
            place = yield from stand_in_line(keys, name, place.lease, place.value)
        except EtcdError as error:
            raise lost.fresh() if error == LEASE_NOT_FOUND else error from None


def _wait(keys: Keys, name: bytes, place: Place, lost: EtcdError) -> Steps[rpc_pb2.ResponseHeader | None]:
    """The same for one key; `None` when one that was there before is deleted.

    A call that fails while it waits withdraws its key.
    """
    start, end = prefix_of(name)
    own = _Range(key=place.key, keys_only=True)
    before = _Range(key=start, range_end=end, limit=1, keys_only=True, max_create_revision=place.revision - 1)
    before.sort_target, before.sort_order = _Range.CREATE, _Range.DESCEND
    own.serializable = before.serializable = True  # the key was just written, or seen: this member is as far
    try:
        while True:
            header, (mine, older) = yield from keys.read_patiently(own, before)
            if not mine or mine[0].create_revision != place.revision:
                break
            if not older:
                return place.header if own.serializable else header
            own.serializable = before.serializable = False
            since = header.revision + 1
            ends = [
                _Create(key=one, start_revision=since, filters=[_Create.NOPUT]) for one in (place.key, older[0].key)
            ]
            yield from keys.events(*ends)
    except EtcdError:
        yield from withdraw(keys, name, place)
        raise
    if place.before is None:
        raise lost.fresh()
    return None


def _nothing() -> None:
    """What reads may be broken off at any time."""
