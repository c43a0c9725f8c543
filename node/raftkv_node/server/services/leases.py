"""The Lease service's queries: LeaseTimeToLive and LeaseLeases.

The leader answers them. Another member forwards them, and retries with the next leader after a leader change. Grants
and revocations are ordinary writes (`kv.py`), and keep-alives are streams (`leases/keep_alives.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from queue import Full
from time import monotonic, sleep
from typing import Any

from raftkv_node.api.errors import NO_LEADER, NOT_LEADER, TIMEOUT
from raftkv_node.api.methods import LEASE
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.calls import Call
from raftkv_node.server.runtime.faults import contain, guarded
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.services.unary import UnaryService
from raftkv_node.store.auth.checks import permissions_of, require_lease_read
from raftkv_node.store.auth.permissions import UserPermissions
from raftkv_node.store.encoding import field, varint
from raftkv_node.store.errors import PERMISSION, TOO_MANY_REQUESTS, EtcdError

MAX_INLINE_ITEMS = 1000
"""Maximum number of leases and keys that the event loop lists itself. A worker thread builds larger responses."""
MAX_WAITING_QUERIES = 1000
"""Maximum number of large queries that wait for the running one. Further ones fail with "too many requests"."""


@dataclass(slots=True)
class _Query:
    """A lease query that the leader must answer."""

    call: Call
    request: Any
    handler: Callable[[_Query, float], None]
    """Handler that answers the query on the member that manages the leases."""
    deadline: float


class LeaseService(UnaryService):
    """Handles the LeaseTimeToLive and LeaseLeases RPCs."""

    def __init__(self, config: NodeConfig, member: Member, workers: Workers) -> None:
        self._config = config
        self._member = member
        self._workers = workers
        self._waiting: list[_Query] | None = None
        """The large queries that wait for the running one, or None if none is running."""
        super().__init__((LEASE,))

    def _begin(self, query: _Query, now: float) -> None:
        """Forwards a client's query at once if another member leads, because that member confirms its own quorum.

        With authentication, this member must catch up first. Only it sees the token, which may have been revoked.
        """
        member = self._member
        is_answered_here = query.call.forwarded or member.raft.is_leader or member.store.follows
        if is_answered_here or member.store.accounts.enabled or not self._forward(query):
            self._submit(query, now)

    def _forward(self, query: _Query) -> bool:
        """Sends the query to the leader, which checks the user's permissions. Returns False if it is unreachable."""
        call = query.call
        relay = guarded(self._workers, call, partial(self._relay, query))
        return self._member.ask_leader(call.method, query.request.SerializeToString(), query.deadline, relay, call.user)

    def _submit(self, query: _Query, now: float) -> None:
        """Waits until a quorum has confirmed the leader, then answers the query here or forwards it."""
        self._member.reads.add(guarded(self._workers, query.call, partial(self._confirmed, query)), now)

    def _confirmed(self, query: _Query, error: EtcdError | None) -> None:
        member, call, now = self._member, query.call, monotonic()
        if error is not None:
            call.error(error)
        # In a replica cluster, leases do not age and every member knows all of them.
        elif member.lessor.leads(now) or member.store.follows:
            query.handler(query, now)
        elif call.forwarded:
            call.error(NOT_LEADER)
        elif not self._forward(query):
            if now < query.deadline:  # The next read waits for a new connection or a new leader.
                self._submit(query, now)
            else:
                call.error(NO_LEADER)

    def _relay(self, query: _Query, response: bytes | EtcdError) -> None:
        """Relays the leader's response, which has no header. Retries if the recipient was no longer the leader."""
        now = monotonic()
        if isinstance(response, bytes):
            self._ok(query.call, response)
        elif response == NOT_LEADER and now < query.deadline:
            self._submit(query, now)
        else:
            query.call.error(response)

    def _ok(self, call: Call, response: bytes) -> None:
        """Sends a response. Only the member that the client called adds the header, because the header identifies
        it."""
        call.ok(response if call.forwarded else self._member.store.header() + response)

    def _lease_time_to_live(self, call: Call, request: rpc_pb2.LeaseTimeToLiveRequest, now: float) -> None:
        self._begin(_Query(call, request, self._time_to_live, now + self._config.request_timeout_seconds), now)

    def _time_to_live(self, query: _Query, now: float) -> None:
        call, request = query.call, query.request
        leases, lease = self._member.store.leases, request.ID
        try:
            permissions = self._permits(call)
            if permissions is not None and request.keys:
                require_lease_read(permissions, leases, lease)
        except EtcdError as denied:
            call.error(denied)
            return
        response = rpc_pb2.LeaseTimeToLiveResponse(ID=lease, TTL=-1)
        if lease in leases:
            response.TTL = self._member.lessor.remaining_ttl(lease, now)
            response.grantedTTL = leases.ttls[lease]
        head = response.SerializeToString()
        if request.keys:
            self._list(query, leases.count_keys(lease), lambda: partial(_encode_keys, head, leases.copy_keys(lease)))
        else:
            self._ok(call, head)

    def _list(self, query: _Query, items: int, copy_state: Callable[[], Callable[[], bytes | EtcdError]]) -> None:
        """Answers a query that lists `items` leases or keys. `copy_state` returns a function that builds the response.

        A large response is built on a worker. Only one is built at a time, because copying the state takes the event
        loop several milliseconds per million items.
        """
        if items <= MAX_INLINE_ITEMS:
            self._respond(query.call, copy_state()())
        elif self._waiting is None:
            try:
                self._workers.submit(partial(self._build, query.call, copy_state()))
            except Full:
                query.call.error(TOO_MANY_REQUESTS)
            else:
                self._waiting = []
        elif len(self._waiting) < MAX_WAITING_QUERIES:
            self._waiting.append(query)
        else:
            query.call.error(TOO_MANY_REQUESTS)

    def _build(self, call: Call, build: Callable[[], bytes | EtcdError]) -> None:
        """Builds a large response. Runs on a worker thread."""
        try:
            response = build()
        except Exception as fault:
            response = contain(self._workers, call.method, fault, call.user)
        self._workers.done.append(partial(self._built, call, response))

    def _built(self, call: Call, response: bytes | EtcdError) -> None:
        guarded(self._workers, call, self._respond)(call, response)
        waiting, self._waiting = self._waiting or [], None
        now = monotonic()
        for query in waiting:
            if now < query.deadline:
                self._submit(query, now)
            else:
                query.call.error(TIMEOUT)

    def _respond(self, call: Call, response: bytes | EtcdError) -> None:
        if isinstance(response, bytes):
            self._ok(call, response)
        else:
            call.error(response)

    def _permits(self, call: Call) -> UserPermissions | None:
        """Returns the caller's permissions, or None if it is unrestricted. Raises `EtcdError` if it is not logged
        in."""
        accounts = self._member.store.accounts
        if not accounts.enabled:
            return None
        permissions = permissions_of(accounts, call.user)
        return None if permissions.is_root else permissions

    def _lease_leases(self, call: Call, request: rpc_pb2.LeaseLeasesRequest, now: float) -> None:
        self._begin(_Query(call, request, self._leases, now + self._config.request_timeout_seconds), now)

    def _leases(self, query: _Query, now: float) -> None:
        try:
            permissions = self._permits(query.call)
        except EtcdError as denied:
            query.call.error(denied)
            return
        leases = self._member.store.leases
        checked_keys = {} if permissions is None else leases.lease_of
        self._list(
            query,
            len(leases) + len(checked_keys),
            lambda: partial(_list_leases, self._member.lessor.by_expiry(now), permissions, list(checked_keys)),
        )


def _encode_keys(head: bytes, key_lists: list[list[bytes]]) -> bytes:
    """Appends the result of `Leases.copy_keys` to an encoded LeaseTimeToLiveResponse."""
    parts = [head]
    for keys in key_lists:
        parts.append(b"".join([field(b"\x2a", key) for key in sorted(keys)]))
    return b"".join(parts)


def _list_leases(
    leases: Sequence[int], permissions: UserPermissions | None, keys: Sequence[bytes]
) -> bytes | EtcdError:
    return _encode_leases(leases) if _may_read_all(permissions, keys) else PERMISSION


def _may_read_all(permissions: UserPermissions | None, keys: Sequence[bytes]) -> bool:
    """Returns True if the caller may read all `keys`. etcd lists leases only for users who may read all their keys."""
    if permissions is None:
        return True
    for position, key in enumerate(keys):
        if not position % MAX_INLINE_ITEMS:
            sleep(0)
        if key not in permissions.reads:
            return False
    return True


def _encode_leases(leases: Sequence[int]) -> bytes:
    """Encodes a LeaseLeasesResponse without its header."""
    parts = []
    for position, lease in enumerate(leases):
        if not position % MAX_INLINE_ITEMS:
            sleep(0)
        parts.append(field(b"\x12", b"\x08" + varint(lease)))
    return b"".join(parts)
