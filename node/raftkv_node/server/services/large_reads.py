"""Keeps the responses to reads within the member's memory budget.

The size of a response is unknown until it has been read. Under a memory limit, a worker therefore reads with an
allowance, and stops when the records exceed it. The read then continues in one of two ways:

- A plain range is sent in parts (`streams/chunked_ranges.py`), which needs little memory whatever its size.
- A sorted or filtered range, or a transaction, must be held in full. Such reads run one at a time with the memory that
  is free, and fail if they exceed that too.

While clients leave too much response data unread, only small responses are built.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from queue import Full
from time import monotonic
from typing import Final, NamedTuple

from raftkv_node.api.errors import TIMEOUT
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.fairness.clients import MEMORY
from raftkv_node.server.fairness.jobs import CLIENT_THREADS, ClientJobs
from raftkv_node.server.fairness.queue import Client, FairQueue, has_space
from raftkv_node.server.runtime.memory_limit import MemoryBudget, resident_bytes
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.runtime.workers import Job, Workers
from raftkv_node.server.services.cold_reads import SMALL_RESPONSE_BYTES, cold_job
from raftkv_node.server.streams.chunked_ranges import ChunkedRanges
from raftkv_node.store.errors import RESOURCE_EXHAUSTED, TOO_MANY_REQUESTS, EtcdError
from raftkv_node.store.ranges import UNLIMITED, needs_all
from raftkv_node.store.reads.cold import ColdRead

COPIES: Final = 3
"""A response needs this multiple of its size: for the records, the encoded message and the engine's copy."""
MAX_WAITING_READS: Final = 1000
MAX_WAIT_SECONDS: Final = 30.0
"""Limits for the reads that wait for memory. A read beyond either limit fails with "too many requests"."""
EXCEEDS_MEMORY: Final = EtcdError(
    RESOURCE_EXHAUSTED,
    "raftkv: the response does not fit in the member's memory limit; read fewer keys, use a range without sorting, "
    "filters or a transaction, or raise the limit",
)
APPLIED_BUT_EXCEEDS_MEMORY: Final = EtcdError(
    RESOURCE_EXHAUSTED,
    "raftkv: the write was applied, but its response does not fit in the member's memory limit; request fewer keys or "
    "raise the limit",
)

ReadRequest = rpc_pb2.RangeRequest | rpc_pb2.TxnRequest | None
"""The request of a read, or None for the response to a write that is already applied."""


class _Read(NamedTuple):
    method: int
    call_id: int
    cold: ColdRead
    request: ReadRequest
    user: str
    client: Client


class LargeReads:
    """Runs the reads that need a worker, and queues those that need much memory. Runs on the event loop thread."""

    def __init__(
        self,
        budget: MemoryBudget,
        jobs: ClientJobs,
        workers: Workers,
        answers: Responses,
        chunked_ranges: ChunkedRanges,
        used_bytes: Callable[[], int] = resident_bytes,
        clock: Callable[[], float] = monotonic,
    ) -> None:
        self._budget = budget
        self._jobs = jobs
        self._workers = workers
        self._answers = answers
        self._chunked_ranges = chunked_ranges
        self._used_bytes = used_bytes
        self._clock = clock
        self._queue: FairQueue[tuple[_Read, float]] = FairQueue(jobs.clients.weights)
        """The reads that wait for memory, with their deadlines."""
        self._is_running = False
        """Whether a read from the queue is running."""

    @property
    def waiting(self) -> int:
        """Number of reads that wait for memory."""
        return self._queue.length

    def is_congested(self) -> bool:
        """Whether there is a memory limit and unread responses have used up their budget. Safe on any thread."""
        return bool(self._budget.limit_bytes) and self._chunked_ranges.is_congested()

    def send_in_parts(self, call_id: int, request: ReadRequest, user: str) -> bool:
        """Answers a read in parts, from the current state. Returns False if that is impossible for this read."""
        if call_id < 0 or not isinstance(request, rpc_pb2.RangeRequest) or needs_all(request):
            return False
        clients = self._jobs.clients
        clients.count_delayed(clients.of(call_id, user), MEMORY)
        self._chunked_ranges.add(call_id, request, user)
        return True

    def submit(self, method: int, call_id: int, cold: ColdRead, request: ReadRequest = None, user: str = "") -> None:
        """Hands a read to a worker, which sends the response. Raises ``queue.Full`` if its client has too many."""
        read = _Read(method, call_id, cold, request, user, self._jobs.clients.of(call_id, user))
        job: Job = partial(self._run_shared, read)
        if isinstance(request, rpc_pb2.RangeRequest) and not self._budget.limit_bytes:
            job = self._chunked_ranges.job_for(job, cold, call_id, request, user)
        self._jobs.submit(read.client, job)

    def _run_shared(self, read: _Read) -> None:
        """Runs a read on a worker, with the allowance that all client threads can use at the same time."""
        allowance = self._budget.read_bytes // (CLIENT_THREADS * COPIES) or UNLIMITED
        if self.is_congested():
            allowance = SMALL_RESPONSE_BYTES
        self._run(read, allowance, self._postpone)

    def _run_alone(self, read: _Read) -> None:
        """Runs a read on a worker, with all memory that neither the member nor the other client threads need."""
        budget, started = self._budget, self._clock()
        free_bytes = budget.limit_bytes - self._used_bytes() - budget.read_bytes
        try:
            self._run(read, max(free_bytes, budget.read_bytes) // COPIES, partial(self._fail, error=EXCEEDS_MEMORY))
        finally:
            self._workers.done.append(partial(self._finished, read.client, self._clock() - started))

    def _run(self, read: _Read, allowance_bytes: int, on_exceeded: Callable[[_Read], None]) -> None:
        exceeded = partial(self._workers.done.append, partial(on_exceeded, read))
        cold_job(read.cold, read.method, read.call_id, self._answers, allowance_bytes, exceeded)()

    def _postpone(self, read: _Read) -> None:
        """Continues a read that has exceeded the shared allowance."""
        queue = self._queue
        if self.send_in_parts(read.call_id, read.request, read.user):
            read.cold.close()
        elif has_space(queue.length + 1, queue.length_of(read.client) + 1, MAX_WAITING_READS):
            self._jobs.clients.count_delayed(read.client, MEMORY)
            queue.push(read.client, (read, self._clock() + MAX_WAIT_SECONDS))
            self._start_next()
        else:
            self._fail(read, TOO_MANY_REQUESTS)

    def _start_next(self) -> None:
        while not self._is_running and self._queue.length and not self.is_congested():
            found = self._queue.pop()
            assert found is not None
            client, (read, _) = found
            try:
                self._jobs.submit(client, partial(self._run_alone, read))
                self._is_running = True
            except Full:
                self._fail(read, TOO_MANY_REQUESTS)

    def _finished(self, client: Client, seconds: float) -> None:
        self._is_running = False
        self._queue.charge(client, seconds)
        self._start_next()

    def _fail(self, read: _Read, error: EtcdError) -> None:
        read.cold.close()
        self._jobs.clients.count_rejected(read.client, MEMORY)
        if read.request is None:  # the error must not suggest that the write was rejected
            error = APPLIED_BUT_EXCEEDS_MEMORY if error is EXCEEDS_MEMORY else TIMEOUT
        self._answers.error(read.call_id, error)

    def tick(self) -> None:
        """Fails the reads that have waited too long, and starts the next read if clients have read their responses."""
        if self._queue.length:
            now = self._clock()
            for read, _ in self._queue.remove(lambda waiting: waiting[1] <= now):
                self._fail(read, TOO_MANY_REQUESTS)
            self._start_next()
        self._queue.forget_idle()
