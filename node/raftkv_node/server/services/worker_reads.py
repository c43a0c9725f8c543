"""Runs reads on workers, which respond directly, and keeps their responses within the member's memory budget.

The size of a response is unknown until it has been read. A worker therefore reads with an allowance, which is infinite
without a memory limit, and small while the client leaves too much unread. A read that exceeds it starts again:

- A plain range is sent in parts (`streams/chunked_ranges.py`), which needs little memory whatever its size.
- A sorted or filtered range, or a transaction, must be held in full. Such reads run one at a time with the memory that
  is free, and fail if they exceed that too.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from raftkv_node.api.errors import TIMEOUT
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.fairness.batch import CurrentUser
from raftkv_node.server.fairness.clients import MEMORY, Client
from raftkv_node.server.fairness.jobs import CLIENT_THREADS, ClientJobs
from raftkv_node.server.fairness.queues import FairQueue, Waiting
from raftkv_node.server.fairness.unread import UnreadResponses
from raftkv_node.server.runtime.faults import APPLIED_BUT_DAMAGED, DAMAGED, contain, fault_guard
from raftkv_node.server.runtime.memory_limit import MemoryBudget, resident_bytes
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.streams.chunked_ranges import ChunkedRanges
from raftkv_node.store.errors import REQUEST_CANCELED, RESOURCE_EXHAUSTED, TOO_MANY_REQUESTS, EtcdError
from raftkv_node.store.reads.cold import ColdKeys, ColdRead

SMALL_RESPONSE_BYTES = 64 << 10
"""A response up to this size is sent even if unread responses have used up their memory budget."""
COPIES: Final = 3
"""A response needs up to this multiple of its size: for the records, the encoded message and the engine's copy."""
MAX_WAITING_BYTES: Final = 4 << 20
MAX_WAIT_SECONDS: Final = 30.0
"""Limits for the reads that wait for memory. A read beyond either limit fails with "too many requests"."""
BACKLOG_CALLS: Final = 1000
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


class _Read(Waiting):
    def __init__(self, method: int, call_id: int, cold: ColdRead, request: ReadRequest, user: str) -> None:
        super().__init__([call_id])
        self.method, self.call_id, self.cold, self.request, self.user = method, call_id, cold, request, user
        self.request_bytes = 0 if request is None else request.ByteSize()
        self.current_user_of: CurrentUser = None


class WorkerReads:
    """The reads that need a worker. The public methods run on the event loop thread."""

    def __init__(
        self,
        budget: MemoryBudget,
        jobs: ClientJobs,
        workers: Workers,
        answers: Responses,
        chunked_ranges: ChunkedRanges,
        clock: Callable[[], float],
        used_bytes: Callable[[], int] = resident_bytes,
    ) -> None:
        self._budget = budget
        self._jobs = jobs
        self.pool = workers
        self._on_event_loop = workers.done.append
        self._answers = answers
        self._chunked = chunked_ranges
        self.unread = UnreadResponses(jobs.clients, budget)
        self._clock = clock
        self._used_bytes = used_bytes
        self._open: dict[int, ColdRead] = {}
        """The reads that are not answered yet, by call ID."""
        self.waiting: FairQueue[_Read] = FairQueue(jobs.queues, MEMORY, MAX_WAITING_BYTES, self._fail, MAX_WAIT_SECONDS)
        """The reads that wait to run alone."""
        self._alone: int | None = None
        """The call that ran alone last. It is still running while it is in `_open`."""

    def has_backlog(self) -> bool:
        """Whether at least `BACKLOG_CALLS` calls wait for a worker. A job must then serve only one client."""
        return self._jobs.waiting >= BACKLOG_CALLS

    def submit_keys(self, call_ids: list[int], cold: ColdKeys, user: str) -> None:
        """Hands reads of single keys with small values to a worker, as one job."""
        remaining = list(call_ids)

        def fail(error: EtcdError) -> None:
            cold.close()
            for call_id in remaining:
                self._answers.error_now(call_id, error)

        def job() -> None:
            with fault_guard(Method.RANGE, fail, user):
                for messages in cold.responses():
                    self._answers.many_ok_now(remaining[: len(messages)], messages)
                    del remaining[: len(messages)]
                cold.close()

        # The keys of several connections must not wait behind the ranges of the first one. No connection has number 0.
        runs = self._jobs.clients.runs(call_ids, user)
        self._jobs.submit(runs[0][0] if len(runs) == 1 else 0, job, call_ids, fail=fail)

    def submit(
        self,
        method: int,
        call_id: int,
        cold: ColdRead,
        request: ReadRequest = None,
        user: str = "",
        current_user_of: CurrentUser = None,
    ) -> None:
        """Hands a range, a large value, a transaction or the response to a write to a worker."""
        read = _Read(method, call_id, cold, request, user)
        read.client, read.current_user_of = self._jobs.clients.of(call_id, user), current_user_of
        self._open[call_id] = cold
        self._jobs.clients.metrics.stage_times.keep(call_id)
        self._start(read, self._run_shared)

    def divert(self, call_id: int, request: rpc_pb2.RangeRequest, user: str, current_user_of: CurrentUser) -> bool:
        """Answers a large cached range in parts if too much is unread. Returns True if it does."""
        return self.unread.is_congested(call_id, user) and self._chunked.add(call_id, request, user, current_user_of)

    def cancel(self, call_id: int) -> None:
        """Stops the read of a call that its client has cancelled, even if a worker is running it."""
        if (cold := self._open.get(call_id)) is not None:
            cold.cancel()

    def advance(self) -> None:
        """Starts the next read that must run alone, unless one is running. Skips clients that leave too much unread."""
        skipped: dict[Client, _Read] = {}
        while self._alone not in self._open and (read := self.waiting.pop(skipped)) is not None:
            if self.unread.is_congested(read.call_id, read.user):
                skipped[read.client] = read
            else:
                self._alone = read.call_id
                self._start(read, self._run_alone)
        for read in skipped.values():
            self.waiting.push_front(read)

    def _start(self, read: _Read, run: Callable[[_Read], None]) -> None:
        fail = partial(self._fail, read)
        if read.call_id in self._jobs.queues.cancelled:
            fail(REQUEST_CANCELED)
        else:
            self._jobs.submit(read.client, partial(self._guarded, run, read), read.call_ids, read.request_bytes, fail)

    def _run_shared(self, read: _Read) -> None:
        """Runs a read on a worker, with the allowance that all client threads can use at the same time."""
        shared_bytes = self._budget.read_bytes // (CLIENT_THREADS * COPIES)
        is_congested = self.unread.is_congested(read.call_id, read.user)
        self._run(read, SMALL_RESPONSE_BYTES if is_congested else shared_bytes, self._postpone)

    def _run_alone(self, read: _Read) -> None:
        """Runs a read on a worker, with all memory that neither the member nor the other client threads need."""
        budget, started = self._budget, self._clock()
        free_bytes = budget.limit_bytes - self._used_bytes() - budget.read_bytes
        allowance_bytes = max(free_bytes, budget.read_bytes) // COPIES
        self._guarded(partial(self._run, allowance_bytes=allowance_bytes, on_exceeded=self._reject), read)
        self._on_event_loop(partial(self.waiting.charge, read.client, self._clock() - started))
        self._on_event_loop(self.advance)

    def _run(self, read: _Read, allowance_bytes: int, on_exceeded: Callable[[_Read], None]) -> None:
        parts = read.cold.parts_within(allowance_bytes)
        if parts is None:
            self._on_event_loop(partial(self._guarded, on_exceeded, read))
        else:
            self._answers.ok_now(read.call_id, parts)
            self._close(read)

    def _guarded(self, step: Callable[[_Read], None], read: _Read) -> None:
        """Runs a step of a read on any thread. An error fails only that read."""
        try:
            step(read)
        except EtcdError as error:
            self._fail(read, error.fresh())
        except Exception as fault:
            self._fail(read, contain(self.pool, read.method, fault, read.user))

    def _postpone(self, read: _Read) -> None:
        """Continues a read that has exceeded the shared allowance."""
        call_id, request = read.call_id, read.request
        if call_id in self._jobs.queues.cancelled:
            self._fail(read, REQUEST_CANCELED)
        elif isinstance(request, rpc_pb2.RangeRequest) and self._chunked.add(
            call_id, request, read.user, read.current_user_of
        ):
            self._close(read)
        else:
            read.received_at = self._clock()
            self.waiting.push(read.client, read, read.request_bytes)
            self.advance()

    def _reject(self, read: _Read) -> None:
        self._jobs.clients.count_rejected(read.client, MEMORY)
        self._fail(read, APPLIED_BUT_EXCEEDS_MEMORY if read.request is None else EXCEEDS_MEMORY)

    def _fail(self, read: _Read, error: EtcdError) -> None:
        if read.request is not None:
            error = TOO_MANY_REQUESTS if error is TIMEOUT else error
        elif error is DAMAGED:
            error = APPLIED_BUT_DAMAGED
        elif error is not APPLIED_BUT_EXCEEDS_MEMORY:
            error = TIMEOUT  # The error must not suggest that the write was rejected.
        self._close(read)
        self._answers.error_now(read.call_id, error)

    def _close(self, read: _Read) -> None:
        read.cold.close()
        self._open.pop(read.call_id, None)
