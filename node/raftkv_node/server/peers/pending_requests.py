"""Tracks the requests that this member has sent to other members, until they are answered or time out."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from raftkv_node.api.errors import TIMEOUT
from raftkv_node.server.peers.links import Peers
from raftkv_node.store.errors import EtcdError

Done = Callable[[bytes | EtcdError], None]


@dataclass(slots=True)
class _Question:
    done: Done
    deadline: float


class Questions:
    """The pending requests to other members, by request number. A response that arrives too late is ignored."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._asked: dict[int, _Question] = {}
        self._next_number = 1

    def ask(self, member: int, method: int, message: bytes, deadline: float, done: Done, user: str = "") -> bool:
        """Sends a request to `member`. Returns False if it is unreachable, and `done` is then never called."""
        number = self._next_number
        if not member or not self._peers.forward(member, number, method, message, user):
            return False
        self._next_number += 1
        self._asked[number] = _Question(done, deadline)
        return True

    def take_answers(self) -> None:
        """Delivers the received responses to their callbacks."""
        answers, self._peers.responses = self._peers.responses, []
        for answer in answers:
            question = self._asked.pop(answer.request_id, None)
            if question is None:
                continue
            if answer.status == 0:
                question.done(answer.message)
            else:
                question.done(EtcdError(answer.status, answer.message.decode(errors="replace")))

    def tick(self, now: float) -> None:
        """Fails the requests whose deadline has passed."""
        for number in [one for one, question in self._asked.items() if question.deadline <= now]:
            self._asked.pop(number).done(TIMEOUT)
