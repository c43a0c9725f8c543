"""Loads that each fill a member's memory in their own way, and seeded mixes of them.

A load adds about `STEP_BYTES` of memory per step, so that the steps of different loads can be interleaved. It records
only acknowledged writes. A refusal is `RESOURCE_EXHAUSTED`, and any other error fails the test.
"""

from __future__ import annotations

import random
from collections import defaultdict, deque
from collections.abc import Iterable
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from itertools import compress
from typing import Any

import grpc
import h2.events
import h2.exceptions
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.store.errors import NO_SPACE

from tests.support.engine.pipelined import PipelinedClient
from tests.support.engine.raw_http2 import Raw, message
from tests.support.polling import wait_until
from tests.support.server.memory_loads import KEYS_PER_TXN, TIMEOUT_SECONDS
from tests.support.server.processes import NodeProcess, channel
from tests.support.values import incompressible

STEP_BYTES = 256 << 10
MAX_TXN_BYTES = 1 << 20
CALLS_IN_FLIGHT = 512
LEASE_SECONDS = 7200
STREAMS_PER_CONNECTION = 100
WATCH_HEADERS = (
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/etcdserverpb.Watch/Watch"),
    (":authority", "x"),
    ("content-type", "application/grpc"),
)
DELETED_KEY_BYTES = 2_000_000
"""The total length of the keys in one deletion. The runbook deletes as much if the keys have 2,000 bytes."""
IN_USE = "etcd_mvcc_db_total_size_in_use_in_bytes"
LARGE_PURGE_BYTES = 700_000_000
"""By the manual's figure, a smaller purge ends within the request timeout."""
PURGE_SECONDS = 15
"""The time after a timeout in which a purge of the whole default quota ends."""
NEARLY_FULL_SHARE = 0.75


class Client:
    """The connections of a test to one member. Leaving `stack` closes them."""

    def __init__(self, stack: ExitStack, member: NodeProcess) -> None:
        self.stack = stack
        self.member = member
        connection = self.connect()
        self.kv = rpc_pb2_grpc.KVStub(connection)
        self.leases = rpc_pb2_grpc.LeaseStub(connection)
        self.auth = rpc_pb2_grpc.AuthStub(connection)
        self._pipelined = stack.enter_context(closing(PipelinedClient(member.client_port, TIMEOUT_SECONDS)))
        self.has_no_space = False
        """Whether a call was rejected with NOSPACE."""
        self.refusals = 0

    def connect(self) -> grpc.Channel:
        """Opens another connection."""
        options = (("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1))
        return self.stack.enter_context(channel(self.member.endpoint, *options))

    def call_all(self, calls: Iterable[tuple[Any, Any]], in_flight: int = CALLS_IN_FLIGHT) -> list[bool]:
        """Sends (method, request) pairs of any size. Returns whether each was accepted."""
        pending: deque[Any] = deque()
        accepted = []
        for method, request in calls:
            pending.append(method.future(request, timeout=TIMEOUT_SECONDS))
            if len(pending) >= in_flight:
                accepted.append(self._finish(pending.popleft()))
        return accepted + [self._finish(future) for future in pending]

    def _finish(self, future: Any) -> bool:
        return self._is_accepted(future.code().value[0], future.details())

    def call_small(self, method: str, requests: Iterable[Any]) -> list[bytes | None]:
        """Sends small requests to a method of etcd's API. Returns the encoded responses, or None for a refusal."""
        payloads, replies = [request.SerializeToString() for request in requests], []
        for first in range(0, len(payloads), CALLS_IN_FLIGHT):
            replies += self._pipelined.call_all(f"/etcdserverpb.{method}", payloads[first : first + CALLS_IN_FLIGHT])
        return [reply.payload if self._is_accepted(reply.code, reply.text) else None for reply in replies]

    def grant(self, ids: Iterable[int]) -> list[int]:
        """Grants leases, and returns the IDs of those that were not refused. The member replaces an ID of 0."""
        requests = (rpc_pb2.LeaseGrantRequest(ID=one, TTL=LEASE_SECONDS) for one in ids)
        responses = filter(None, self.call_small("Lease/LeaseGrant", requests))
        return [rpc_pb2.LeaseGrantResponse.FromString(response).ID for response in responses]

    def delete(self, request: rpc_pb2.DeleteRangeRequest) -> None:
        """Deletes a range. Only a large purge on a nearly full member explains a timeout, and the keys must be gone."""
        share = self.member.metric("raftkv_memory_required_bytes") / self.member.metric("raftkv_memory_limit_bytes")
        purged_bytes = self.member.metric(IN_USE) - LARGE_PURGE_BYTES
        try:
            self.kv.DeleteRange(request, timeout=TIMEOUT_SECONDS)
        except grpc.RpcError as error:
            if error.details() != "etcdserver: request timed out" or share < NEARLY_FULL_SHARE:
                raise
            print("  a deletion has timed out", flush=True)
            count = rpc_pb2.RangeRequest(key=request.key, range_end=request.range_end, count_only=True)
            wait_until("the end of a large purge", lambda: self.member.metric(IN_USE) < purged_bytes, PURGE_SECONDS)
            assert self.kv.Range(count, timeout=TIMEOUT_SECONDS).count == 0

    def _is_accepted(self, code: int, text: str) -> bool:
        if code:
            if code != NO_SPACE.grpc_code:
                raise ConnectionError(f"a call has failed with the code {code}: {text}")
            self.refusals += 1
            self.has_no_space |= text == NO_SPACE.message
        return not code


class Load:
    """One kind of data or of client."""

    def step(self, client: Client) -> None:
        """Adds to the load."""
        raise NotImplementedError

    def verify(self, client: Client) -> None:
        """Requires that the member has all acknowledged data."""

    def free(self, client: Client) -> None:
        """Removes the load's data, as the runbook does before its compaction."""


@dataclass
class Keys(Load):
    """New keys, of which each is written `versions` times."""

    prefix: bytes
    key_bytes: int
    value_bytes: int = 1
    versions: int = 1
    keys_per_lease: int = 0
    """The keys are attached to leases unless this is 0."""
    txns_per_step: int = 0
    """If set, a step has this many concurrent transactions, whatever their size."""
    sent: int = field(default=0, repr=False)
    unanswered: int = field(default=0, repr=False)
    """The keys of steps whose connection was closed. They may have been written."""
    stored: set[int] = field(default_factory=set, repr=False)
    """The number of the first key of each acknowledged transaction."""
    leases: list[int] = field(default_factory=list, repr=False)

    @property
    def keys_per_txn(self) -> int:
        return min(KEYS_PER_TXN, MAX_TXN_BYTES // (self.key_bytes + self.value_bytes))

    @property
    def count(self) -> int:
        return len(self.stored) * self.keys_per_txn

    def _key(self, number: int) -> bytes:
        # The log compresses requests, which would hide the size of repetitive keys from its buffers.
        return (b"%s%09d" % (self.prefix, number) + random.randbytes(self.key_bytes // 2).hex().encode())[
            : self._length
        ]

    @property
    def _length(self) -> int:
        return max(self.key_bytes, len(self.prefix) + 9)

    def step(self, client: Client) -> None:
        if self.keys_per_lease and self.sent >= self.keys_per_lease * len(self.leases):
            self.leases += client.grant([0])
            if client.has_no_space:
                return
        txn_bytes = self.keys_per_txn * (250 + self.key_bytes + self.value_bytes // 4 + 30 * self.versions)
        firsts = [
            self.sent + self.keys_per_txn * at for at in range(self.txns_per_step or STEP_BYTES // txn_bytes or 1)
        ]
        self.sent = firsts[-1] + self.keys_per_txn
        calls = [(client.kv.Txn, self._txn(first)) for first in firsts]
        self.unanswered += len(firsts) * self.keys_per_txn
        for _ in range(self.versions):
            self.stored.update(compress(firsts, client.call_all(calls)))
        self.unanswered -= len(firsts) * self.keys_per_txn

    def _txn(self, first: int) -> rpc_pb2.TxnRequest:
        lease = self.leases[-1] if self.leases else 0
        puts = (
            {"key": self._key(first + at), "value": random.randbytes(self.value_bytes), "lease": lease}
            for at in range(self.keys_per_txn)
        )
        return rpc_pb2.TxnRequest(success=[{"request_put": put} for put in puts])

    def key_range(self, first: int, end: int) -> dict[str, bytes]:
        return {"key": b"%s%09d" % (self.prefix, first), "range_end": b"%s%09d" % (self.prefix, end)}

    def verify(self, client: Client) -> None:
        request = rpc_pb2.RangeRequest(**self.key_range(0, self.sent), count_only=True)
        assert 0 <= client.kv.Range(request, timeout=TIMEOUT_SECONDS).count - self.count <= self.unanswered

    def free(self, client: Client) -> None:
        for lease in self.leases:
            client.leases.LeaseRevoke(rpc_pb2.LeaseRevokeRequest(ID=lease), timeout=TIMEOUT_SECONDS)
        batch_keys = min(1000, DELETED_KEY_BYTES // self.key_bytes)
        for first in range(0, self.sent, batch_keys):
            client.delete(rpc_pb2.DeleteRangeRequest(**self.key_range(first, first + batch_keys)))
        self.stored.clear()
        self.leases.clear()


@dataclass
class Overwrites(Load):
    """Clients that each overwrite one key on a connection of their own. Large values make this a burst."""

    clients: int
    value_bytes: int
    puts_per_client: int = 1
    _stubs: dict[Client, list[Any]] = field(default_factory=dict, repr=False)
    accepted: int = field(default=0, repr=False)

    def step(self, client: Client) -> None:
        if client not in self._stubs:
            self._stubs = {client: [rpc_pb2_grpc.KVStub(client.connect()) for _ in range(self.clients)]}
        value = incompressible(self.value_bytes)
        calls = [
            (kv.Put, rpc_pb2.PutRequest(key=b"/hot/%d" % at, value=value)) for at, kv in enumerate(self._stubs[client])
        ]
        self.accepted += sum(client.call_all(calls * self.puts_per_client, self.clients))


@dataclass
class Leases(Load):
    """Leases without keys."""

    first_id: int = 0
    """The member chooses the IDs if this is 0."""
    sent: int = field(default=0, repr=False)
    granted: list[int] = field(default_factory=list, repr=False)

    def step(self, client: Client) -> None:
        numbers = range(self.sent, self.sent + STEP_BYTES // 512)
        self.sent = numbers.stop
        self.granted += client.grant(self.first_id and self.first_id + number for number in numbers)

    def verify(self, client: Client) -> None:
        listed = client.leases.LeaseLeases(rpc_pb2.LeaseLeasesRequest(), timeout=TIMEOUT_SECONDS)
        assert {lease.ID for lease in listed.leases}.issuperset(self.granted)

    def free(self, client: Client) -> None:
        assert all(client.call_small("Lease/LeaseRevoke", (rpc_pb2.LeaseRevokeRequest(ID=one) for one in self.granted)))
        self.granted.clear()


@dataclass
class Users(Load):
    """Users that each have a role of their own."""

    prefix: str
    name_bytes: int = 10
    permissions: int = 1
    sent: int = field(default=0, repr=False)
    users: list[str] = field(default_factory=list, repr=False)
    roles: list[str] = field(default_factory=list, repr=False)

    def step(self, client: Client) -> None:
        numbers = range(self.sent, self.sent + STEP_BYTES // (3500 + 500 * self.permissions))
        self.sent = numbers.stop
        names = [f"{self.prefix}{number}".ljust(self.name_bytes, "-") for number in numbers]
        added = client.call_small("Auth/RoleAdd", (rpc_pb2.AuthRoleAddRequest(name=name) for name in names))
        roles = list(compress(names, added))
        requests = (rpc_pb2.AuthUserAddRequest(name=name, options={"no_password": True}) for name in roles)
        users = list(compress(roles, client.call_small("Auth/UserAdd", requests)))
        client.call_small("Auth/UserGrantRole", (rpc_pb2.AuthUserGrantRoleRequest(user=one, role=one) for one in users))
        for at in range(self.permissions):
            grants = (rpc_pb2.AuthRoleGrantPermissionRequest(name=one, perm={"key": b"/%d" % at}) for one in roles)
            client.call_small("Auth/RoleGrantPermission", grants)
        self.roles += roles
        self.users += users

    def verify(self, client: Client) -> None:
        assert set(client.auth.UserList(rpc_pb2.AuthUserListRequest(), timeout=TIMEOUT_SECONDS).users) >= set(
            self.users
        )
        assert set(client.auth.RoleList(rpc_pb2.AuthRoleListRequest(), timeout=TIMEOUT_SECONDS).roles) >= set(
            self.roles
        )

    def free(self, client: Client) -> None:
        assert all(
            client.call_small("Auth/UserDelete", (rpc_pb2.AuthUserDeleteRequest(name=one) for one in self.users))
        )
        assert all(
            client.call_small("Auth/RoleDelete", (rpc_pb2.AuthRoleDeleteRequest(role=one) for one in self.roles))
        )
        self.users.clear()
        self.roles.clear()


@dataclass
class Watches(Load):
    """Watches on keys that never change. Each step opens a connection with its streams."""

    watches_per_stream: int = 1
    sent: int = field(default=0, repr=False)
    created: int = field(default=0, repr=False)

    def step(self, client: Client) -> None:
        try:
            raw = Raw(client.member.client_port)
            client.stack.enter_context(raw.sock)
            streams = [self._open_stream(raw) for _ in range(STREAMS_PER_CONNECTION // self.watches_per_stream)]
            raw.pump(lambda: self._are_answered(raw, streams), TIMEOUT_SECONDS)
        except ConnectionError:  # The member has rejected the connection.
            client.refusals += 1
        except h2.exceptions.ProtocolError as error:  # Unlike HTTP/2, the library allows no response after a GOAWAY.
            if "in state ConnectionState.CLOSED" not in str(error):
                raise
        else:
            self.created += sum(not one.canceled for responses in _watch_responses(raw).values() for one in responses)

    def _open_stream(self, raw: Raw) -> int:
        numbers = range(self.sent, self.sent + self.watches_per_stream)
        self.sent = numbers.stop
        requests = (rpc_pb2.WatchRequest(create_request={"key": b"/idle/%d" % number}) for number in numbers)
        body = b"".join(message(request.SerializeToString()) for request in requests)
        stream = raw.h2.get_next_available_stream_id()
        raw.h2.send_headers(stream, WATCH_HEADERS)
        raw.h2.send_data(stream, body)
        return stream

    def _are_answered(self, raw: Raw, streams: list[int]) -> bool:
        raw.flush()
        ended = {event.stream_id for event in raw.events if isinstance(event, h2.events.StreamEnded)}
        responses = _watch_responses(raw)
        return all(stream in ended or len(responses[stream]) == self.watches_per_stream for stream in streams)


def _watch_responses(raw: Raw) -> defaultdict[int, list[rpc_pb2.WatchResponse]]:
    """Returns the complete responses that have arrived on each stream."""
    received: defaultdict[int, bytes] = defaultdict(bytes)
    for event in raw.events:
        if isinstance(event, h2.events.DataReceived):
            received[event.stream_id] += event.data
    responses: defaultdict[int, list[rpc_pb2.WatchResponse]] = defaultdict(list)
    prefix_bytes = len(message(b""))
    for stream, data in received.items():
        at = 0
        while len(data) >= (end := at + prefix_bytes + int.from_bytes(data[at + 1 : at + prefix_bytes])):
            responses[stream].append(rpc_pb2.WatchResponse.FromString(data[at + prefix_bytes : end]))
            at = end
    return responses


def draw_mix(rng: random.Random, number: int) -> list[tuple[Load, int]]:
    """Returns loads with their steps per round. `number` keeps the names of two mixes apart.

    Every mix has keys, because a member refuses the other loads, or compacts them, without an alarm.
    """

    def keys(name: bytes) -> Keys:
        return Keys(
            prefix=b"/%d%s/" % (number, name),
            key_bytes=round(2 ** rng.uniform(4.5, 12.5)),
            value_bytes=round(2 ** rng.uniform(0, 11)),
            versions=rng.choice((1, 1, 1, 2, 3, 8)),
            keys_per_lease=rng.choice((0, 0, 0, 100, 5000, 1 << 30)),
        )

    others = [
        keys(b"b"),
        Overwrites(clients=rng.choice((2, 8, 20)), value_bytes=round(2 ** rng.uniform(10, 18))),
        Leases(first_id=rng.choice((0, (number + 1) << 40))),
        Users(f"{number}-", name_bytes=rng.choice((10, 60, 250)), permissions=rng.choice((0, 1, 5))),
        Watches(watches_per_stream=rng.choice((1, 1, 10, 100))),
    ]
    chosen = rng.sample(others, rng.randint(0, 3))
    return [
        (keys(b"a"), rng.choice((1, 4))),
        *((load, 1 if isinstance(load, Overwrites) else rng.choice((1, 4, 16))) for load in chosen),
    ]
