"""Answers Range calls and read-only transactions from the applied state, within the turn's time for reads.

The store answers small cached reads at once. All others go to `WorkerReads`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from time import monotonic
from typing import Final, final

from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.queues import FairQueue, Queues, Waiting
from raftkv_node.server.metrics.counters import READ_STAGES
from raftkv_node.server.runtime.faults import contain
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.services.worker_reads import SMALL_RESPONSE_BYTES, WorkerReads
from raftkv_node.store.auth.checks import authorize_read
from raftkv_node.store.errors import REPLICA_LOADING, REQUEST_CANCELED, EtcdError
from raftkv_node.store.mvcc.entry import Entry
from raftkv_node.store.store import Store

READS_PER_SLICE: Final = 64
"""Number of reads that are answered between two checks of the time budget."""
KEYS_PER_JOB: Final = 256
"""Maximum number of uncached keys that share a worker job."""
YIELDING_RANGE_SECONDS: Final = 0.00025
"""Time budget for ranges in one turn while reads yield to writes."""
MAX_DEFERRED_BYTES: Final = 64 << 20
"""Maximum memory of the reads that wait for a later turn."""

Read = tuple[int, rpc_pb2.RangeRequest] | tuple[int, rpc_pb2.TxnRequest]


@final
class _Reads(Waiting):
    """Parsed reads of one user."""

    def __init__(self, calls: Calls, reads: Sequence[Read]) -> None:
        super().__init__([read[0] for read in reads])
        self.calls: Final = calls
        """The batch in which the reads arrived."""
        self.reads = reads

    def keep(self, positions: list[int]) -> None:
        super().keep(positions)
        self.reads = [self.reads[at] for at in positions]


@final
class ReadService:
    """The reads that may be answered from the applied state. Runs on the event loop thread."""

    def __init__(self, store: Store, queues: Queues, worker_reads: WorkerReads, answers: Responses) -> None:
        self._store = store
        self._clients = queues.clients
        self._cancelled = queues.cancelled
        self._worker_reads = worker_reads
        self._answers = answers
        self._arrived: deque[_Reads] = deque()
        """The reads of this turn, in their order of arrival. Their clients are not identified unless they must wait."""
        self.deferred: FairQueue[_Reads] = FairQueue(queues, "reads", MAX_DEFERRED_BYTES, self._fail)
        """The reads that did not fit in their turn. Clients are charged with the time that their reads take."""
        self._cold_ids: list[int] = []
        self._cold_entries: list[Entry] = []
        self._cold_user = ""
        """The uncached keys for the next job. `serve` submits them before anything else is applied."""

    def add(self, calls: Calls, reads: Sequence[Read], error: EtcdError | None) -> None:
        """Queues reads that are serializable or whose read index is applied, or fails them if `error` is set."""
        batch = _Reads(calls, reads)
        if error is not None:
            self._fail(batch, error)
        else:
            self._clients.metrics.stage_times.note(batch.call_ids, READ_STAGES, [calls.received_at, monotonic()])
            self._arrived.append(batch)

    @property
    def reads_left(self) -> bool:
        """Whether reads wait to be answered."""
        return bool(self._arrived) or self.deferred.length > 0

    def serve(self, deadline: float, must_yield: bool) -> bool:
        """Answers reads until none is left or `deadline` passes. Returns True if reads remain.

        Deferring a read is safe, because a later state satisfies it as well as the state at which it was admitted.
        """
        now, has_time, has_backlog = monotonic(), True, self._worker_reads.has_backlog()
        range_deadline = min(deadline, now + YIELDING_RANGE_SECONDS) if must_yield else deadline
        while has_time and self._arrived and not (self.deferred.length or has_backlog):
            first = self._arrived.popleft()
            has_time = self._respond(first, range_deadline) and monotonic() < deadline
            if first.call_ids:
                self._arrived.appendleft(first)
        while self._arrived:
            self._defer(self._arrived.popleft())
        while has_time and self.deferred.length and (batch := self.deferred.pop()) is not None:
            has_time = self._respond(batch, range_deadline)
            if batch.call_ids:
                self.deferred.push_front(batch)
            if has_backlog:
                self._submit_keys()
            started, now = now, monotonic()
            self.deferred.charge(batch.client, now - started)
            has_time = has_time and now < deadline
        self._submit_keys()
        return self.deferred.length > 0

    def _defer(self, batch: _Reads) -> None:
        calls, first = batch.calls, 0
        mean_bytes = sum(map(len, calls.messages)) // len(calls.messages)
        for client, length in self._clients.runs(batch.call_ids, calls.user):
            self.deferred.push(client, _Reads(calls, batch.reads[first : first + length]), length * mean_bytes)
            first += length

    def _respond(self, batch: _Reads, range_deadline: float) -> bool:
        """Starts the first few reads and removes them from `batch`. Returns False if a range passed the deadline."""
        store, calls, workers = self._store, batch.calls, self._worker_reads
        user, started, has_time = calls.user, 0, True
        ids: list[int] = []
        messages: list[bytes] = []
        for call_id, request in batch.reads[:READS_PER_SLICE]:
            if not has_time:
                break
            started += 1
            try:
                if self._cancelled and call_id in self._cancelled:
                    raise REQUEST_CANCELED.fresh()
                if store.follows and store.following.loading:  # Loading began while the read was waiting.
                    raise REPLICA_LOADING.fresh()
                if store.accounts.enabled:
                    if calls.current_user_of is not None:
                        user = calls.current_user_of(call_id)
                    authorize_read(store.accounts, store.leases, user, request)
                if not isinstance(request, rpc_pb2.RangeRequest):
                    if (response := self._start_txn(calls.method, call_id, request, user)) is not None:
                        ids.append(call_id)
                        messages.append(response)
                    has_time = monotonic() < range_deadline
                    continue
                result = store.start_one_of_many(request)
                if isinstance(result, bytes):
                    is_large = len(result) > SMALL_RESPONSE_BYTES
                    if is_large or request.range_end:  # A single range can take as long as a slice of keys.
                        has_time = monotonic() < range_deadline
                    if not (is_large and workers.divert(call_id, request, user, calls.current_user_of)):
                        ids.append(call_id)
                        messages.append(result)
                elif not isinstance(result, Entry):
                    workers.submit(calls.method, call_id, result, request, user, calls.current_user_of)
                elif store.mvcc.index.live_bytes(result) > SMALL_RESPONSE_BYTES:
                    workers.submit(
                        calls.method, call_id, store.start_keys([result]), request, user, calls.current_user_of
                    )
                else:
                    if user != self._cold_user or len(self._cold_ids) >= KEYS_PER_JOB:
                        self._submit_keys()
                        self._cold_user = user
                    self._cold_ids.append(call_id)
                    self._cold_entries.append(result)
            except EtcdError as error:
                self._answers.error(call_id, error)
            except Exception as fault:
                self._answers.error(call_id, contain(workers.pool, calls.method, fault, user))
        self._answers.ok(ids, messages)
        batch.call_ids, batch.reads = batch.call_ids[started:], batch.reads[started:]
        return has_time

    def _start_txn(self, method: int, call_id: int, request: rpc_pb2.TxnRequest, user: str) -> bytes | None:
        """Returns the response to a read-only transaction, or None if a worker will respond."""
        store, workers = self._store, self._worker_reads
        response = store.cached_txn(request)
        if response is None or (len(response) > SMALL_RESPONSE_BYTES and workers.unread.is_congested(call_id, user)):
            workers.submit(method, call_id, store.start_txn(request), request, user)
            return None
        store.txns_total += 1
        return response

    def _submit_keys(self) -> None:
        if not self._cold_ids:
            return
        try:
            self._worker_reads.submit_keys(self._cold_ids, self._store.start_keys(self._cold_entries), self._cold_user)
        except Exception as fault:
            self._answers.fail(
                self._cold_ids, contain(self._worker_reads.pool, int(Method.RANGE), fault, self._cold_user)
            )
        self._cold_ids, self._cold_entries = [], []

    def _fail(self, batch: _Reads, error: EtcdError) -> None:
        self._answers.fail(batch.call_ids, error)
