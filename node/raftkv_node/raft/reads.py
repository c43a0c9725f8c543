"""Bookkeeping for ReadIndex, which provides linearizable reads without log entries (thesis 6.4).

The leader keeps a round number. The reads of one turn form a batch, which records the next round number and the current
commit index. Every later heartbeat carries the round number, and every response echoes it. Once a quorum has echoed
round r or later, no other leader can have been elected before r began, so all batches up to r can be answered. A lost
heartbeat is harmless, because the next one carries the same or a later round. Rounds only increase within a term and
messages carry the term, so an echo cannot be attributed to the wrong round (compare the reused context in raft issue
397).

A member that is not the leader forwards the reads of a turn as one request with its own sequence number. These numbers
start at a random 64-bit value after each restart, so that a response to an earlier incarnation matches no request. The
caller's contexts are never sent. If the sender and the leader are a quorum, as two of three voters are, the request
itself replaces the round (`ReadIndex._forms_quorum_with`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple


class ReadFailureReason(IntEnum):
    """The reason why a read index request failed. The read was not executed and can be retried with a new context."""

    NO_LEADER = 1
    LEADER_CHANGED = 2
    TIMED_OUT = 3
    OVERLOADED = 4


class ReadState(NamedTuple):
    """The result of a read index request. The read may be served from any state that has applied `index`."""

    index: int  # type: ignore[assignment]  # the field hides tuple.index
    context: bytes


class ReadFailure(NamedTuple):
    """A read index request that failed."""

    context: bytes
    reason: ReadFailureReason


class ReadRequest(NamedTuple):
    """A read queued on the leader. A local read has origin 0 and a context. A forwarded read has an origin and
    number."""

    origin: int
    number: int
    context: bytes


class ReadBatch(NamedTuple):
    """Reads that wait for the same round."""

    sequence: int
    index: int  # type: ignore[assignment]  # the field hides tuple.index
    requests: list[ReadRequest]


class LeaderReads:
    """Reads that a leader has to confirm."""

    __slots__ = ("_batches", "_count", "sequence", "unsealed")

    def __init__(self) -> None:
        self.sequence = 0
        """The number of the latest round."""
        self.unsealed: list[ReadRequest] = []
        """Reads not yet assigned to a round. They stay here until the end of the turn, or until an entry of the
        leader's term is committed."""
        self._batches: deque[ReadBatch] = deque()
        self._count = 0

    @property
    def count(self) -> int:
        """The number of pending reads."""
        return self._count + len(self.unsealed)

    def seal(self, sequence: int, commit: int) -> None:
        """Moves the unassigned reads into the batch for round `sequence`, with `commit` as their read index."""
        self.sequence = sequence
        self._batches.append(ReadBatch(sequence, commit, self.unsealed))
        self._count += len(self.unsealed)
        self.unsealed = []

    def confirmed(self, sequence: int) -> list[ReadBatch]:
        """Removes and returns the batches up to round `sequence`, which a quorum has echoed."""
        done: list[ReadBatch] = []
        while self._batches and self._batches[0].sequence <= sequence:
            done.append(self._batches.popleft())
            self._count -= len(done[-1].requests)
        return done

    def drain_own(self) -> list[bytes]:
        """Clears all reads and returns the contexts of the local ones. Senders of forwarded reads detect the loss."""
        requests = [request for batch in self._batches for request in batch.requests] + self.unsealed
        self._batches.clear()
        self.unsealed = []
        self._count = 0
        return [request.context for request in requests if not request.origin]


class ForwardedReads:
    """Reads that a member has sent, or will send at the end of the turn, to its leader."""

    __slots__ = ("_next_number", "_waiting", "count", "unsent")

    def __init__(self, first_number: int) -> None:
        self._next_number = first_number
        self._waiting: dict[int, tuple[int, Sequence[bytes]]] = {}
        self.unsent: list[bytes] = []
        self.count = 0

    def add(self, context: bytes) -> None:
        """Queues a read for forwarding."""
        self.unsent.append(context)
        self.count += 1

    def send(self, deadline_tick: int) -> int:
        """Combines the queued reads into one request and returns its number."""
        number = self._next_number
        self._next_number = (number + 1) & ((1 << 64) - 1)
        self._waiting[number] = (deadline_tick, self.unsent)
        self.unsent = []
        return number

    def answered(self, number: int) -> Sequence[bytes]:
        """Removes request `number` and returns its contexts. The result is empty if the request is unknown."""
        _, contexts = self._waiting.pop(number, (0, ()))
        self.count -= len(contexts)
        return contexts

    def expired(self, tick: int) -> list[bytes]:
        """Removes the expired requests and returns their contexts. Requests are stored in deadline order."""
        contexts: list[bytes] = []
        while self._waiting:
            number = next(iter(self._waiting))
            if self._waiting[number][0] > tick:
                break
            contexts.extend(self.answered(number))
        return contexts

    def drain(self) -> list[bytes]:
        """Removes all reads and returns their contexts."""
        contexts = [context for _, waiting in self._waiting.values() for context in waiting] + self.unsent
        self._waiting.clear()
        self.unsent = []
        self.count = 0
        return contexts
