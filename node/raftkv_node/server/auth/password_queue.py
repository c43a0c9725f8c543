"""Runs the bcrypt work of logins and password changes one job at a time, and shares the time fairly.

A password check takes tens of milliseconds, and a caller needs no credentials to request one. In order of arrival, a
client that sends wrong passwords would delay or displace every other login. Client hosts therefore take turns, and so
do the user names within a host. When the queue is full, the name with the most waiting calls on the host with the most
waiting calls loses its newest call. Failures are not counted, and no user is ever locked.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container
from dataclasses import dataclass, field
from functools import partial
from queue import Full
from typing import Final

from raftkv_node.server.runtime.calls import ClientCall
from raftkv_node.server.runtime.faults import fault_guard
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.store.errors import TOO_MANY_REQUESTS, EtcdError

MAX_WAITING_CALLS: Final = 10_000
"""Maximum number of calls that wait for bcrypt. Each further call causes one call to fail with "too many requests"."""

Job = Callable[[], Callable[[], None]]
"""Runs bcrypt on the worker thread, and returns the callback that continues the call on the event loop thread."""
Prepare = Callable[[], Job | EtcdError]
"""Returns the job or the error of a call whose turn has come. It sees the users as they are after the wait."""


@dataclass(slots=True)
class _Host:
    """The waiting calls of one client host."""

    users: dict[str, dict[int, tuple[ClientCall, Prepare]]] = field(default_factory=dict)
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
        self._places: dict[int, tuple[str, str]] = {}
        """The host and user name of each waiting call."""
        self._running = False

    @property
    def waiting(self) -> int:
        """Number of calls whose job has not started."""
        return len(self._places)

    def submit(self, call: ClientCall, user: str, prepare: Prepare) -> None:
        """Queues a call that concerns the password of `user`, unless it was cancelled during an earlier wait."""
        if call.call_id in self._cancelled:
            return
        host = self._hosts.setdefault(call.host, _Host())
        host.users.setdefault(user, {})[call.call_id] = (call, prepare)
        host.waiting += 1
        self._places[call.call_id] = (call.host, user)
        if self.waiting > self._max_waiting_calls:
            self._reject_from_longest_queue()
        self._start_next()

    def cancel(self, call_ids: Collection[int]) -> None:
        """Drops cancelled calls. Clients that time out and retry would otherwise leave only useless jobs ahead."""
        if self._places:
            for call_id in self._places.keys() & call_ids:
                self._remove(call_id)

    def reject(self, call: ClientCall) -> None:
        """Fails and counts a call that cannot wait."""
        self._count_rejected(call.user)
        call.error(TOO_MANY_REQUESTS)

    def _reject_from_longest_queue(self) -> None:
        host = max(self._hosts.values(), key=lambda candidate: candidate.waiting)
        calls = max(host.users.values(), key=len)
        call, _ = self._remove(next(reversed(calls.keys())))
        self.reject(call)

    def _remove(self, call_id: int) -> tuple[ClientCall, Prepare]:
        address, user = self._places.pop(call_id)
        host = self._hosts[address]
        removed = host.users[user].pop(call_id)
        host.waiting -= 1
        if not host.users[user]:
            del host.users[user]
        if not host.waiting:
            del self._hosts[address]
        return removed

    def _take_next(self) -> tuple[ClientCall, Prepare]:
        """Removes the oldest call of the first name on the first host, and moves that name and host to the back."""
        address = next(iter(self._hosts))
        host = self._hosts[address] = self._hosts.pop(address)
        user = next(iter(host.users))
        calls = host.users[user] = host.users.pop(user)
        return self._remove(next(iter(calls)))

    def _start_next(self) -> None:
        while self._hosts and not self._running:
            call, prepare = self._take_next()
            job = prepare()
            if isinstance(job, EtcdError):
                call.error(job)
                continue
            try:
                self._workers.submit_long(partial(self._run, call, job))
            except Full:
                self.reject(call)
            else:
                self._running = True

    def _run(self, call: ClientCall, job: Job) -> None:
        """Runs one job on the worker thread."""
        done = self._workers.done
        try:
            with fault_guard(call.method, lambda error: done.append(partial(call.error, error))):
                done.append(job())
        finally:
            done.append(self._job_finished)

    def _job_finished(self) -> None:
        self._running = False
        self._start_next()
