"""The Election service. The oldest key under an election's name belongs to its leader (see `concurrency.py`).

The key's value is the value that the leader proclaims.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from google.protobuf.message import DecodeError

from raftkv_node.api.methods import ELECTION
from raftkv_node.pb import election_pb2, kv_pb2, rpc_pb2
from raftkv_node.server.runtime.calls import ClientCall
from raftkv_node.server.services.concurrency import (
    KeyAccess,
    concurrency_error,
    created,
    first,
    join_queue,
    leave,
    prefix_of,
    put,
    wait_until_first,
    with_etcd_errors,
    withdraw,
)
from raftkv_node.server.services.unary import UnaryService
from raftkv_node.server.streams.multi_step_calls import MultiStepCalls, ServerStream, Steps
from raftkv_node.store.errors import MALFORMED_REQUEST, EtcdError

NO_LEADER_KEY: Final = concurrency_error('"leader" field must be provided')
NOT_LEADER: Final = concurrency_error("election: not leader")
NO_LEADER: Final = concurrency_error("election: no leader")

_Create = rpc_pb2.WatchCreateRequest


class ElectionService(UnaryService):
    """Handles the RPCs of etcd's Election service."""

    def __init__(self, calls: MultiStepCalls, keys: Callable[[str], KeyAccess]) -> None:
        self._calls = calls
        self._keys = keys
        super().__init__((ELECTION,))

    def _campaign(self, call: ClientCall, request: election_pb2.CampaignRequest, _now: float) -> None:
        steps = with_etcd_errors(_campaign(self._keys(call.user), request))
        self._calls.begin(call, steps, may_wait=True, request_bytes=request.ByteSize())

    def _proclaim(self, call: ClientCall, request: election_pb2.ProclaimRequest, _now: float) -> None:
        self._calls.begin(call, with_etcd_errors(_proclaim(self._keys(call.user), request)), may_wait=False)

    def _resign(self, call: ClientCall, request: election_pb2.ResignRequest, _now: float) -> None:
        self._calls.begin(call, with_etcd_errors(_resign(self._keys(call.user), request)), may_wait=False)

    def _leader(self, call: ClientCall, request: election_pb2.LeaderRequest, _now: float) -> None:
        self._calls.begin(call, with_etcd_errors(_leader(self._keys(call.user), request)), may_wait=False)

    def observe(self, stream: ServerStream, needs_leader: bool, user: str) -> None:
        """Starts to serve an Observe stream that `user` has opened. The request arrives later on the stream."""
        steps = with_etcd_errors(_observe(self._keys(user), stream))
        self._calls.begin(stream, steps, may_wait=True, needs_leader=needs_leader)


def _campaign(keys: KeyAccess, request: election_pb2.CampaignRequest) -> Steps[bytes]:
    lease = request.lease or (yield from keys.grant())
    position = yield from join_queue(keys, request.name, lease, request.value)
    leader = election_pb2.LeaderKey(name=request.name, key=position.key, rev=position.revision, lease=lease)
    if position.existing is not None and position.existing.value != request.value:
        try:
            yield from _set_value(keys, leader, lease, request.value)
        except EtcdError:
            yield from withdraw(keys, request.name, position)
            raise
    position, _ = yield from wait_until_first(keys, request.name, position, NOT_LEADER)
    leader.rev = position.revision
    return election_pb2.CampaignResponse(header=position.header, leader=leader).SerializeToString()


def _set_value(
    keys: KeyAccess, leader: election_pb2.LeaderKey, lease: int, value: bytes
) -> Steps[rpc_pb2.ResponseHeader]:
    """Updates the value of the leader's key. Raises `NOT_LEADER` if the key was deleted or re-created."""
    request = rpc_pb2.TxnRequest(compare=[created(leader.key, leader.rev)], success=[put(leader.key, value, lease)])
    response = yield from keys.change(request)
    if not response.succeeded:
        raise NOT_LEADER.fresh()
    return response.header


def _proclaim(keys: KeyAccess, request: election_pb2.ProclaimRequest) -> Steps[bytes]:
    if not request.HasField("leader"):
        raise NO_LEADER_KEY.fresh()
    lease = request.leader.lease or (yield from keys.grant())
    header = yield from _set_value(keys, request.leader, lease, request.value)
    return election_pb2.ProclaimResponse(header=header).SerializeToString()


def _resign(keys: KeyAccess, request: election_pb2.ResignRequest) -> Steps[bytes]:
    if not request.HasField("leader"):
        raise NO_LEADER_KEY.fresh()
    header = yield from leave(keys, request.leader.key, request.leader.rev)
    return election_pb2.ResignResponse(header=header).SerializeToString()


def _leader(keys: KeyAccess, request: election_pb2.LeaderRequest) -> Steps[bytes]:
    header, (kvs,) = yield from keys.read(first(request.name))
    if not kvs:
        raise NO_LEADER.fresh()
    return election_pb2.LeaderResponse(header=header, kv=kvs[0]).SerializeToString()


def _observe(keys: KeyAccess, stream: ServerStream) -> Steps[bytes]:
    """Streams each successive leader, and every value that it proclaims.

    A slow client blocks nothing, because the next value is read only when the stream has capacity. If the history is
    compacted by then, the stream continues with the current leader.
    """
    message = yield stream.request
    try:
        name = election_pb2.LeaderRequest.FromString(message).name
    except DecodeError:
        raise MALFORMED_REQUEST.fresh() from None
    last_sent = (0, 0)
    while True:
        header, (kvs,) = yield from keys.read_with_retries(first(name))
        if not kvs:
            header, kvs = yield from _first_candidate(keys, name, header.revision + 1)
        for leader in kvs:
            if last_sent != (leader.create_revision, leader.mod_revision):
                yield from _send_leader(stream, header, leader)
            last_sent = yield from _stream_values(keys, stream, leader, header.revision + 1)


def _send_leader(stream: ServerStream, header: rpc_pb2.ResponseHeader, leader: kv_pb2.KeyValue) -> Steps[None]:
    response = election_pb2.LeaderResponse(header=header, kv=leader)
    if not stream.send(response.SerializeToString()):
        yield stream.capacity


def _first_candidate(
    keys: KeyAccess, name: bytes, since: int
) -> Steps[tuple[rpc_pb2.ResponseHeader, list[kv_pb2.KeyValue]]]:
    """Waits for the first candidate's key and returns it. An empty list means that the caller must read the keys
    again."""
    start, end = prefix_of(name)
    response = yield from keys.events(
        _Create(key=start, range_end=end, start_revision=since, filters=[_Create.NODELETE])
    )
    kvs = [event.kv for event in response.events[:1]]
    if kvs:
        response.header.revision = kvs[0].mod_revision  # the response may include later candidates
    return response.header, kvs


def _stream_values(
    keys: KeyAccess, stream: ServerStream, leader: kv_pb2.KeyValue, since: int
) -> Steps[tuple[int, int]]:
    """Streams a leader's values until its key is deleted or the history is compacted.

    Returns the create revision and the mod revision of the last value that was sent.
    """
    last_sent = leader.create_revision, leader.mod_revision
    while True:
        response = yield from keys.events(_Create(key=leader.key, start_revision=since))
        if not response.events:
            return last_sent
        for event in response.events:
            if event.type == kv_pb2.Event.DELETE:
                return last_sent
            yield from _send_leader(stream, response.header, event.kv)
            last_sent = event.kv.create_revision, event.kv.mod_revision
            since = event.kv.mod_revision + 1
