"""Runs the bcrypt work of logins and password changes one job at a time, and shares the time fairly.

A password check takes tens of milliseconds, and a caller needs no credentials to request one. In order of arrival, a
client that sends wrong passwords would delay or displace every other login. Client hosts therefore take turns, and so
do the user names within a host. When the queue is full, the name with the most waiting calls on the host with the most
waiting calls loses its newest call. Failures are not counted, and no user is ever locked.

Two rules let a herd of clients with deadlines drain:

- A login that cannot finish in time loses its turn to one that can. Otherwise each check would go to the oldest login,
  whose client is about to time out. The skipped login keeps waiting.
- A successful check also answers the waiting logins that have the same user and password (`take_matching`).

The second rule must not make guessing cheaper. A client can infer from the lack of an answer that its password is
wrong. The comparison therefore stops at each host's first mismatch, and that login is *pinned*. It keeps its place
until bcrypt has checked it, even if it is cancelled or late. Every wrong guess thus costs its host one turn.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterator
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from hmac import compare_digest
from itertools import islice
from queue import Full
from time import monotonic
from typing import Final

from raftkv_node.server.runtime.calls import ClientCall
from raftkv_node.server.runtime.faults import contain, fault_guard, guarded
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.store.errors import TOO_MANY_REQUESTS, EtcdError

MAX_WAITING_CALLS: Final = 10_000
"""Maximum number of calls that wait for bcrypt. Each further call causes one call to fail with "too many requests"."""
DEADLINE_MARGIN: Final = 2
"""A login can finish in time if its deadline is at least this many checks away. Its token must also be replicated."""

Job = Callable[[], Callable[[], None]]
"""Runs bcrypt on the worker thread, and returns the callback that continues the call on the event loop thread."""
Prepare = Callable[[], Job | EtcdError]
"""Returns the job or the error of a call whose turn has come. It sees the users as they are after the wait."""


@dataclass(slots=True)
class _Waiting:
    """A call in the queue."""

    call: ClientCall
    user: str
    prepare: Prepare
    digest: bytes | None
    """The digest of a login's password. None for a call that sets a password."""
    is_pinned: bool = False


def _digest(password: str) -> bytes:
    """Returns a value of fixed length, so that the time of a comparison does not reveal a password's length."""
    return sha256(password.encode()).digest()


@dataclass(slots=True)
class _Host:
    """The waiting calls of one client host."""

    users: dict[str, dict[int, _Waiting]] = field(default_factory=dict)
    """The calls by user name and call ID. Names are in the order of their turns, and calls in order of arrival."""
    waiting: int = 0


class PasswordQueue:
    """The calls that wait for bcrypt. All methods run on the event loop thread."""

    def __init__(
        self,
        workers: Workers,
        count_rejected: Callable[[str], None],
        cancelled: Container[int],
        max_waiting_calls: int = MAX_WAITING_CALLS,
    ) -> None:
        self._count_rejected = count_rejected
        self._cancelled = cancelled
        self._workers = workers
        self._max_waiting_calls = max_waiting_calls
        self._hosts: dict[str, _Host] = {}
        """The hosts that have waiting calls, in the order of their turns."""
        self._calls: dict[int, _Waiting] = {}
        self._running: Job | None = None
        """The worker reads the job from here. An idle worker would keep an argument alive, and with it a password."""
        self._check_seconds = 0.0
        """The duration of the last job, including its wait for a CPU."""

    @property
    def waiting(self) -> int:
        """Number of calls whose job has not started."""
        return len(self._calls)

    def submit(self, call: ClientCall, user: str, prepare: Prepare, password: str | None = None) -> None:
        """Queues a call that concerns the password of `user`, unless it was cancelled during an earlier wait.

        `password` is set for a login, which `take_matching` may then return.
        """
        if call.call_id in self._cancelled:
            return
        entry = _Waiting(call, user, prepare, None if password is None else _digest(password))
        host = self._hosts.setdefault(call.host, _Host())
        host.users.setdefault(user, {})[call.call_id] = self._calls[call.call_id] = entry
        host.waiting += 1
        if self.waiting > self._max_waiting_calls:
            self._reject_from_longest_queue(entry)
        self._start_next()

    def cancel(self, call_ids: Collection[int]) -> None:
        """Drops cancelled calls. Clients that time out and retry would otherwise leave only useless jobs ahead."""
        if self._calls:
            for call_id in self._calls.keys() & call_ids:
                if not (entry := self._calls[call_id]).is_pinned:
                    self._remove(entry)

    def abandon(self, error: EtcdError) -> None:
        """Fails all calls whose job has not started."""
        for entry in list(self._calls.values()):
            self._remove(entry)
            entry.call.error(error)

    def reject(self, call: ClientCall) -> None:
        """Fails and counts a call that cannot wait."""
        self._count_rejected(call.user)
        call.error(TOO_MANY_REQUESTS)

    def take_matching(self, user: str, password: str, max_calls: int) -> list[ClientCall]:
        """Removes and returns logins of `user` with this verified password, up to each host's first mismatch."""
        matching = list(islice(self._compare(user, _digest(password)), max_calls))
        for entry in matching:
            self._remove(entry)
        return [entry.call for entry in matching]

    def _compare(self, user: str, digest: bytes) -> Iterator[_Waiting]:
        for host in self._hosts.values():
            for entry in host.users.get(user, {}).values():
                if entry.digest is None:
                    continue
                if not compare_digest(entry.digest, digest):
                    entry.is_pinned = True
                    break
                yield entry

    def _reject_from_longest_queue(self, arrived: _Waiting) -> None:
        host = max(self._hosts.values(), key=lambda candidate: candidate.waiting)
        longest_first = sorted(host.users.values(), key=len, reverse=True)
        unpinned = (entry for calls in longest_first for entry in reversed(calls.values()) if not entry.is_pinned)
        rejected = next(unpinned, arrived)
        self._remove(rejected)
        self.reject(rejected.call)

    def _remove(self, entry: _Waiting) -> None:
        call, host = entry.call, self._hosts[entry.call.host]
        del self._calls[call.call_id], host.users[entry.user][call.call_id]
        host.waiting -= 1
        if not host.users[entry.user]:
            del host.users[entry.user]
        if not host.waiting:
            del self._hosts[call.host]

    def _in_turn(self) -> Iterator[_Waiting]:
        return (entry for host in self._hosts.values() for calls in host.users.values() for entry in calls.values())

    def _first_in_time(self) -> _Waiting:
        """Returns the first call that can finish in time, or else the call that has the most time left."""
        finished_by = monotonic() + DEADLINE_MARGIN * self._check_seconds
        in_time = (entry for entry in self._in_turn() if entry.is_pinned or entry.call.deadline >= finished_by)
        return next(in_time, None) or max(self._in_turn(), key=lambda entry: entry.call.deadline)

    def _use_turn(self, entry: _Waiting) -> None:
        """Removes a call, and moves its name and its host to the back."""
        host = self._hosts[entry.call.host] = self._hosts.pop(entry.call.host)
        host.users[entry.user] = host.users.pop(entry.user)
        self._remove(entry)

    def _start_next(self) -> None:
        has_searched = False  # A search for each call would take quadratic time if all fail without a check.
        while self._hosts and self._running is None:
            entry = next(self._in_turn()) if has_searched else self._first_in_time()
            has_searched = True
            self._use_turn(entry)
            try:
                job = entry.prepare()
            except Exception as fault:
                job = contain(self._workers, entry.call.method, fault, entry.call.user)
            if isinstance(job, EtcdError):
                entry.call.error(job)
                continue
            self._running = job
            try:
                self._workers.submit_long(partial(self._run, entry.call, monotonic()))
            except Full:
                self._running = None
                self.reject(entry.call)

    def _run(self, call: ClientCall, started_at: float) -> None:
        """Runs the current job on the worker thread."""
        job, done = self._running, self._workers.done
        assert job is not None
        try:
            with fault_guard(call.method, lambda error: done.append(partial(call.error, error)), call.user):
                done.append(guarded(self._workers, call, job()))
        finally:
            done.append(partial(self._job_finished, started_at))

    def _job_finished(self, started_at: float) -> None:
        self._running, self._check_seconds = None, monotonic() - started_at
        self._start_next()
