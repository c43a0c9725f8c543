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
from threading import Lock
from typing import Final

from raftkv_node.server.fairness.clients import FAIR_SHARE, Clients
from raftkv_node.server.fairness.queue import Client, FairQueue, has_space
from raftkv_node.server.runtime.workers import MAX_QUEUED_JOBS, Job

CLIENT_THREADS: Final = 3
"""Maximum number of client jobs that run concurrently."""
THREADS_PER_CLIENT: Final = 2
"""Maximum number of one client's jobs that run concurrently. More would only compete for the GIL."""


class ClientJobs:
    """The worker jobs of clients that wait for a thread or are running."""

    def __init__(self, submit: Callable[[Job], None], clients: Clients, clock: Callable[[], float]) -> None:
        """`submit` passes a job to the worker threads."""
        self.clients = clients
        self._submit = submit
        self._clock = clock
        self._lock = Lock()
        self._queue: FairQueue[Job] = FairQueue(clients.weights)
        self._running: Counter[Client] = Counter()
        self._busy_seconds = 0.0

    @property
    def waiting(self) -> int:
        """Number of jobs that wait for a thread."""
        return self._queue.length

    def submit(self, client: Client, job: Job) -> None:
        """Queues a client's job, on the event loop thread. Raises ``queue.Full`` if the client has too many."""
        with self._lock:
            queue = self._queue
            if not has_space(queue.length + 1, queue.length_of(client) + 1, MAX_QUEUED_JOBS):
                self.clients.count_rejected(client, FAIR_SHARE)
                raise Full
            queue.push(client, job)
            self._start_jobs()
            if queue.length_of(client):
                self.clients.count_delayed(client, FAIR_SHARE)

    def _start_jobs(self) -> None:
        running = self._running
        while self._queue.length and running.total() < CLIENT_THREADS:
            found = self._queue.pop([client for client, jobs in running.items() if jobs >= THREADS_PER_CLIENT])
            if found is None:
                return
            client, job = found
            try:
                self._submit(partial(self._run, client, job))
            except Full:  # the member's own jobs fill the workers' queue, so `tick` retries
                self._queue.push_front(client, job)
                return
            running[client] += 1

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
            self._queue.forget_idle()
            was_busy, self._busy_seconds = bool(self._busy_seconds or self._running), 0.0
        return was_busy
