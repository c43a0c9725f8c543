"""Tracks the requests that this member has sent to other members, until they are answered or time out."""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass
from typing import Final

from raftkv_node.api.errors import NOT_LEADER, TIMEOUT
from raftkv_node.api.methods import Method
from raftkv_node.server.peers.links import Peers
from raftkv_node.store.errors import EtcdError

Done = Callable[[bytes | EtcdError], None]
LEADER_QUERIES: Final = frozenset({int(Method.LEASE_TIME_TO_LIVE), int(Method.LEASE_LEASES)})
"""Methods that only the leader answers, and that are safe to repeat."""


@dataclass(slots=True)
class _Request:
    member: int
    method: int
    done: Done
    deadline: float


class PendingRequests:
    """The pending requests to other members, by request number. A response that arrives too late is ignored."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._pending: dict[int, _Request] = {}
        self._next_number = 1

    def ask(self, member: int, method: int, message: bytes, deadline: float, done: Done, user: str = "") -> bool:
        """Sends a request to `member`. Returns False if it is unreachable, and `done` is then never called."""
        number = self._next_number
        if not member or not self._peers.forward(member, number, method, message, user):
            return False
        self._next_number += 1
        self._pending[number] = _Request(member, method, done, deadline)
        return True

    def deliver_responses(self) -> None:
        """Delivers the received responses to their callbacks."""
        responses, self._peers.responses = self._peers.responses, []
        for response in responses:
            request = self._pending.pop(response.request_id, None)
            if request is None:
                continue
            if response.status == 0:
                request.done(response.message)
            else:
                request.done(EtcdError(response.status, response.message.decode(errors="replace")))

    def retry_queries_to(self, members: Container[int]) -> None:
        """Makes the callers repeat the queries that may have been lost with a connection to one of `members`."""
        for number, request in list(self._pending.items()):
            if request.method in LEADER_QUERIES and request.member in members:
                self._pending.pop(number).done(NOT_LEADER)

    def tick(self, now: float, leader_id: int = 0) -> None:
        """Fails the requests whose deadline has passed, and the queries to a former leader, which may be stalled."""
        for number, request in list(self._pending.items()):
            if request.deadline <= now:
                self._pending.pop(number).done(TIMEOUT)
            elif request.method in LEADER_QUERIES and leader_id not in (0, request.member):
                self._pending.pop(number).done(NOT_LEADER)
