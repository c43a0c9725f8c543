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

from raftkv_node.api.errors import NO_LEADER, NOT_LEADER
from raftkv_node.api.methods import LEASE
from raftkv_node.config import NodeConfig
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.calls import Call
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.services.unary import UnaryService
from raftkv_node.store.auth.checks import permit_reading_lease, permits_of
from raftkv_node.store.auth.permissions import Permits
from raftkv_node.store.encoding import field, varint
from raftkv_node.store.errors import PERMISSION, TOO_MANY_REQUESTS, EtcdError

AT_ONCE = 1000
"""Maximum number of leases and keys that the event loop lists itself. A worker thread builds larger responses."""


@dataclass(slots=True)
class _Question:
    """A lease query that the leader must answer."""

    call: Call
    request: Any
    answer: Callable[[Call, Any, float], None]
    """Handler that answers the query on the member that manages the leases."""
    deadline: float


class LeaseService(UnaryService):
    """Handles the LeaseTimeToLive and LeaseLeases RPCs."""

    def __init__(self, config: NodeConfig, member: Member, workers: Workers) -> None:
        self._config = config
        self._member = member
        self._workers = workers
        super().__init__((LEASE,))

    def _ask(self, question: _Question, now: float) -> None:
        """Waits until a quorum has confirmed the leader, then answers the query here or forwards it."""
        self._member.reads.add(partial(self._confirmed, question), now)

    def _confirmed(self, question: _Question, error: EtcdError | None) -> None:
        member, call, now = self._member, question.call, monotonic()
        if error is not None:
            call.error(error)
        # In a replica cluster, leases do not age and every member knows all of them.
        elif member.lessor.leads(now) or member.store.follows:
            question.answer(call, question.request, now)
        elif call.forwarded:
            call.error(NOT_LEADER)
        else:
            message, told = question.request.SerializeToString(), partial(self._told, question)
            if not member.ask_leader(call.method, message, question.deadline, told, call.user):
                call.error(NO_LEADER)

    def _told(self, question: _Question, answer: bytes | EtcdError) -> None:
        """Relays the leader's response, which has no header. Retries if the recipient was no longer the leader."""
        now = monotonic()
        if isinstance(answer, bytes):
            self._ok(question.call, answer)
        elif answer == NOT_LEADER and now < question.deadline:
            self._ask(question, now)
        else:
            question.call.error(answer)

    def _ok(self, call: Call, answer: bytes) -> None:
        """Sends a response. Only the member that the client called adds the header, because the header identifies
        it."""
        call.ok(answer if call.forwarded else self._member.store.header() + answer)

    def _lease_time_to_live(self, call: Call, request: rpc_pb2.LeaseTimeToLiveRequest, now: float) -> None:
        self._ask(_Question(call, request, self._time_to_live, now + self._config.request_timeout_seconds), now)

    def _time_to_live(self, call: Call, request: rpc_pb2.LeaseTimeToLiveRequest, now: float) -> None:
        leases, lease = self._member.store.leases, request.ID
        try:
            permits = self._permits(call)
            if permits is not None and request.keys:
                permit_reading_lease(permits, leases, lease)
        except EtcdError as refusal:
            call.error(refusal)
            return
        answer = rpc_pb2.LeaseTimeToLiveResponse(ID=lease, TTL=-1)
        if lease in leases:
            answer.TTL = self._member.lessor.whole_seconds_left(lease, now)
            answer.grantedTTL = leases.ttls[lease]
            if request.keys:
                answer.keys.extend(leases.keys(lease))
        self._ok(call, answer.SerializeToString())

    def _permits(self, call: Call) -> Permits | None:
        """Returns the caller's permissions, or None if it is unrestricted. Raises `EtcdError` if it is not logged
        in."""
        accounts = self._member.store.accounts
        if not accounts.enabled:
            return None
        permits = permits_of(accounts, call.user)
        return None if permits.everything else permits

    def _lease_leases(self, call: Call, request: rpc_pb2.LeaseLeasesRequest, now: float) -> None:
        self._ask(_Question(call, request, self._leases, now + self._config.request_timeout_seconds), now)

    def _leases(self, call: Call, _request: rpc_pb2.LeaseLeasesRequest, now: float) -> None:
        try:
            permits = self._permits(call)
        except EtcdError as refusal:
            call.error(refusal)
            return
        leases = self._member.lessor.by_end(now)
        keys = [] if permits is None else list(self._member.store.leases.lease_of)
        if len(leases) + len(keys) <= AT_ONCE:
            if _may_read_all(permits, keys):
                self._ok(call, _listed(leases))
            else:
                call.error(PERMISSION)
            return

        def work() -> None:
            if _may_read_all(permits, keys):
                answer = _listed(leases)
                self._workers.done.append(lambda: self._ok(call, answer))
            else:
                self._workers.done.append(lambda: call.error(PERMISSION))

        try:
            self._workers.submit(work)
        except Full:
            call.error(TOO_MANY_REQUESTS)


def _may_read_all(permits: Permits | None, keys: Sequence[bytes]) -> bool:
    """Returns True if the caller may read all `keys`. etcd lists leases only for users who may read all their keys."""
    if permits is None:
        return True
    for at, key in enumerate(keys):
        if not at % AT_ONCE:
            sleep(0)
        if key not in permits.reads:
            return False
    return True


def _listed(leases: Sequence[int]) -> bytes:
    """Encodes a LeaseLeasesResponse without its header."""
    parts = []
    for at, lease in enumerate(leases):
        if not at % AT_ONCE:
            sleep(0)
        parts.append(field(b"\x12", b"\x08" + varint(lease)))
    return b"".join(parts)
