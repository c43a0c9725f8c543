"""Shares the worker threads between the reads of clients, by the time that the reads take.

Client jobs never occupy all threads, so the member's own jobs do not wait behind them. Applying a write may depend on
such a job, and so may a lagging member. One client never occupies all of the clients' threads either.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from queue import Full
from typing import Final

from raftkv_node.server.consensus.writes import NO_CALL
from raftkv_node.server.fairness.clients import Client
from raftkv_node.server.fairness.queues import FairQueue, Queues, Waiting
from raftkv_node.server.runtime.workers import Job
from raftkv_node.store.errors import EtcdError

CLIENT_THREADS: Final = 3
"""Maximum number of client jobs that run concurrently."""
THREADS_PER_CLIENT: Final = 2
"""Maximum number of one client's jobs that run concurrently. More would only compete for the GIL."""
MAX_WAITING_BYTES: Final = 16 << 20
"""Maximum memory of the calls that wait for a thread."""


class _WaitingJob(Waiting):
    def __init__(self, call_ids: list[int], job: Job, on_error: Callable[[EtcdError], None] | None) -> None:
        super().__init__(call_ids)
        self.job = job
        self.on_error = on_error

    def fail(self, error: EtcdError) -> None:
        if self.on_error is not None:
            self.on_error(error)


class ClientJobs:
    """The worker jobs of clients that wait for a thread or are running."""

    def __init__(self, submit: Callable[[Job], None], queues: Queues, clock: Callable[[], float]) -> None:
        """`submit` passes a job to the worker threads."""
        self.queues = queues
        self.clients = queues.clients
        self._submit = submit
        self._clock = clock
        self._lock = queues.lock
        self._queue = FairQueue(queues, "workers", MAX_WAITING_BYTES, _WaitingJob.fail)
        self._running: Counter[Client] = Counter()
        self._busy_seconds = 0.0

    @property
    def waiting(self) -> int:
        """Number of calls that wait for a thread."""
        return self._queue.length

    def submit(
        self,
        client: Client,
        job: Job,
        call_ids: list[int] | None = None,
        request_bytes: int = 0,
        fail: Callable[[EtcdError], None] | None = None,
    ) -> None:
        """Queues a client's job, on the event loop thread.

        If the client has too many jobs, or cancels all of `call_ids`, `fail` runs instead of the job, on any thread.
        Without `fail`, too many jobs raise ``queue.Full``.
        """
        with self._lock:
            if self._queue.push(client, _WaitingJob(call_ids or [NO_CALL], job, fail), request_bytes):
                self._start_jobs()
            elif fail is None:
                raise Full

    def _start_jobs(self) -> None:
        running = self._running
        while self._queue.length and running.total() < CLIENT_THREADS:
            found = self._queue.pop([client for client, jobs in running.items() if jobs >= THREADS_PER_CLIENT])
            if found is None:
                return
            try:
                self._submit(partial(self._run, found.client, found.job))
            except Full:  # the member's own jobs fill the workers' queue, so `tick` retries
                self._queue.push_front(found)
                return
            running[found.client] += 1

    def _run(self, client: Client, job: Job) -> None:
        started = self._clock()
        try:
            job()
        finally:
            seconds = self._clock() - started
            with self._lock:
                self._busy_seconds += seconds
                self._queue.charge(client, seconds)
                self._running[client] -= 1
                if not self._running[client]:
                    del self._running[client]
                self._start_jobs()

    def tick(self) -> bool:
        """Runs the periodic work. Returns True if a job has run since the last call, or is running."""
        with self._lock:
            self._start_jobs()
            was_busy, self._busy_seconds = bool(self._busy_seconds or self._running), 0.0
        return was_busy
