"""Linearizable reads: one ReadIndex request per turn, then a wait until this member has applied the read index.

All reads of a turn share one ReadIndex request. A failed or overdue attempt is retried until the request timeout, which
is safe because reads change nothing. Each attempt has its own context, and no read joins a group after its first
attempt. The response to an overdue attempt is therefore still valid, however long the round trip is.
While the maximum number of attempts is in flight, new reads accumulate and share the next attempt.

A waiting read is a callback. It is called with None once the read may be served from the current state, or with an
error.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from heapq import heapify, heappop, heappush
from typing import Final

from raftkv_node.api.errors import TIMEOUT, TIMEOUT_WAITING_FOR_APPLIED_INDEX
from raftkv_node.raft.reads import ReadFailureReason
from raftkv_node.store.errors import TOO_MANY_REQUESTS, EtcdError

Resume = Callable[[EtcdError | None], None]

MAX_ATTEMPTS_IN_FLIGHT: Final = 4
MAX_WAITING_READS: Final = 50_000
RESERVE_DIVISOR: Final = 100
"""A full queue has a reserve of its own size, for clients that hold less than this fraction of it."""
RETRY_SECONDS: Final = 0.5
SHARED_SECONDS: Final = 0.5
"""Reads that arrive within this interval share one attempt and one deadline."""
_CONTEXT: Final = struct.Struct("<Q")


@dataclass(slots=True, eq=False)
class _Group:
    """Reads that share one ReadIndex attempt."""

    resumes: list[Resume]
    received: float
    request_bytes: int
    started: float = 0.0
    wait_until: float = 0.0
    context: bytes = b""
    """The context of the latest attempt."""


class Reads:
    """The reads that wait for quorum confirmation or for the applied index."""

    def __init__(self, timeout_seconds: float, max_waiting_bytes: int = 128 << 20) -> None:
        self._max_waiting_bytes = max_waiting_bytes
        self._waiting_bytes = 0
        self._reserved_bytes: dict[str | int, int] = {}
        """The part of the reserve that each client holds."""
        self.timeout_seconds = timeout_seconds
        self._number = 0
        self._gathering: list[Resume] = []
        self._gathering_since = 0.0
        self._gathering_bytes = 0
        self._retry: deque[_Group] = deque()
        self._in_flight: dict[bytes, _Group] = {}
        self._overdue: dict[bytes, _Group] = {}
        """Attempts that were retried, but may still be answered."""
        self._confirmed: list[tuple[int, int, _Group]] = []
        self.waiting = 0
        """Number of reads that are not served yet."""
        self.rejected: dict[str | int, int] = {}
        """The calls that found the queue full, by client. `Frontend` moves them to the metrics."""
        self.failures = 0
        self.slow = 0

    def needs_reserve(self, request_bytes: int) -> bool:
        """Whether requests of this size exceed the queue's limit, so that `add` needs to know their client."""
        return self._waiting_bytes > 0 and self._waiting_bytes + request_bytes > self._max_waiting_bytes

    def add(self, resume: Resume, now: float, request_bytes: int = 0, client: str | int = "", calls: int = 1) -> None:
        """Queues a read for `calls` requests that total `request_bytes`. Fails it if its client has no space."""
        needs_reserve = request_bytes > 0 and self.needs_reserve(request_bytes)
        if self.waiting >= MAX_WAITING_READS or (needs_reserve and not self._reserve(client, request_bytes)):
            self.rejected[client] = self.rejected.get(client, 0) + calls
            resume(TOO_MANY_REQUESTS)
            return
        if needs_reserve:
            resume = partial(self._release, client, request_bytes, resume)
        if self._gathering and self._gathering_since + SHARED_SECONDS <= now:
            # Reads accumulate while there is no leader. Start a new group, so that a new read does not inherit the
            # deadline of a much older one.
            self._retry.append(self._take_gathered())
        if not self._gathering:
            self._gathering_since = now
        self._gathering.append(resume)
        self.waiting += 1
        self._gathering_bytes += request_bytes
        self._waiting_bytes += request_bytes

    def _reserve(self, client: str | int, size_bytes: int) -> bool:
        """Takes space from the reserve if possible. Only a known client may exceed its share, by one request."""
        own, limit = self._reserved_bytes.get(client, 0), self._max_waiting_bytes
        if (own if client else own + size_bytes) * RESERVE_DIVISOR >= limit or self._waiting_bytes >= 2 * limit:
            return False
        self._reserved_bytes[client] = own + size_bytes
        return True

    def _release(self, client: str | int, size_bytes: int, resume: Resume, error: EtcdError | None) -> None:
        if own := self._reserved_bytes.pop(client) - size_bytes:
            self._reserved_bytes[client] = own
        resume(error)

    def _take_gathered(self) -> _Group:
        group = _Group(self._gathering, self._gathering_since, self._gathering_bytes)
        self._gathering, self._gathering_bytes = [], 0
        return group

    def next_attempt(self, now: float, has_leader: bool) -> bytes | None:
        """Starts the next ReadIndex attempt and returns its context, or returns None if no attempt should start now."""
        if not has_leader or len(self._in_flight) >= MAX_ATTEMPTS_IN_FLIGHT:
            return None
        if self._retry and self._retry[0].wait_until <= now:
            group = self._retry.popleft()
        elif self._gathering:
            group = self._take_gathered()
        else:
            return None
        self._number += 1
        group.context = _CONTEXT.pack(self._number)
        group.started = now
        self._in_flight[group.context] = group
        return group.context

    def confirmed(self, context: bytes, index: int, now: float) -> float | None:
        """Records the read index for an attempt. Returns the latest attempt's age, or None for an unknown context."""
        group = self._in_flight.pop(context, None)
        if group is None:
            group = self._overdue.get(context)
            if group is None:
                return None
            if self._in_flight.pop(group.context, None) is None:
                self._retry.remove(group)
        self._forget_overdue(group)
        self._number += 1
        heappush(self._confirmed, (index, self._number, group))
        return now - group.started

    def _forget_overdue(self, group: _Group) -> None:
        if self._overdue:
            self._overdue = {context: other for context, other in self._overdue.items() if other is not group}

    def failed(self, context: bytes, reason: ReadFailureReason, now: float) -> None:
        """Schedules a retry of a failed attempt. After a leader change it is immediate, as the new leader may be
        known."""
        group = self._in_flight.pop(context, None)
        if group is None:
            return
        self.failures += 1
        pause = 0.0 if reason == ReadFailureReason.LEADER_CHANGED else 0.05
        group.wait_until = now + pause
        self._retry.append(group)

    def serve(self, applied: int) -> None:
        """Resumes the reads whose read index is at most `applied`."""
        while self._confirmed and self._confirmed[0][0] <= applied:
            group = heappop(self._confirmed)[2]
            self.waiting -= len(group.resumes)
            self._waiting_bytes -= group.request_bytes
            for resume in group.resumes:
                resume(None)

    def serve_ahead(self, last_index: int, is_independent: Callable[[Resume], bool]) -> None:
        """Resumes confirmed reads before their read index is applied.

        `is_independent` must select only reads whose result no unapplied entry up to `last_index` can change, and
        that were added without `request_bytes`.
        """
        ready: list[Resume] = []
        for index, _, group in self._confirmed:
            if index <= last_index:
                resumes, group.resumes = group.resumes, []
                for resume in resumes:
                    (ready if is_independent(resume) else group.resumes).append(resume)
        self._confirmed = [item for item in self._confirmed if item[2].resumes]
        heapify(self._confirmed)
        self.waiting -= len(ready)
        for resume in ready:
            resume(None)

    def expire(self, now: float) -> None:
        """Fails reads that have exceeded the request timeout, and retries attempts whose response is overdue."""
        for context, group in list(self._in_flight.items()):
            if group.received + self.timeout_seconds <= now:
                del self._in_flight[context]
                self._fail(group, TIMEOUT)
            elif group.started + RETRY_SECONDS <= now:
                del self._in_flight[context]
                self._overdue[context] = group
                self.slow += 1
                self._retry.append(group)
        for group in [pending for pending in self._retry if pending.received + self.timeout_seconds <= now]:
            self._retry.remove(group)
            self._fail(group, TIMEOUT)
        if self._gathering and self._gathering_since + self.timeout_seconds <= now:
            self._fail(self._take_gathered(), TIMEOUT)
        late = [item for item in self._confirmed if item[2].received + self.timeout_seconds <= now]
        if late:
            self._confirmed = [item for item in self._confirmed if item not in late]
            self._confirmed.sort(key=lambda item: item[:2])
            for _, _, group in late:
                self._fail(group, TIMEOUT_WAITING_FOR_APPLIED_INDEX)

    def abandon(self, error: EtcdError) -> None:
        """Fails all waiting reads with `error`."""
        groups = [*self._in_flight.values(), *self._retry, *(group for _, _, group in self._confirmed)]
        groups.append(self._take_gathered())
        self._in_flight.clear()
        self._retry.clear()
        self._confirmed.clear()
        for group in groups:
            self._fail(group, error)

    def _fail(self, group: _Group, error: EtcdError) -> None:
        self._forget_overdue(group)
        self.waiting -= len(group.resumes)
        self._waiting_bytes -= group.request_bytes
        for resume in group.resumes:
            resume(error)
