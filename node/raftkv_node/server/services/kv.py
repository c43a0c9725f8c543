"""The key-value RPCs. Writes are queued for proposal. Reads are served at once or after quorum confirmation."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from queue import Full
from time import monotonic
from typing import Final

from raftkv_node.api.kv import (
    Admitted,
    admit_compactions,
    admit_deletes,
    admit_puts,
    admit_ranges,
    admit_txns,
    within_quota,
)
from raftkv_node.api.leases import admit_grants, admit_revocations
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.writes import bytes_of
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.clients import FAIR_SHARE
from raftkv_node.server.fairness.queue import Client, FairQueue, has_space
from raftkv_node.server.fairness.scheduler import Scheduler
from raftkv_node.server.fairness.write_cost import deletion_cost, revocation_cost, txn_cost
from raftkv_node.server.member.member import Member
from raftkv_node.server.metrics.counters import READ_STAGES
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.services.cold_reads import SMALL_RESPONSE_BYTES, ColdKeyReads
from raftkv_node.server.services.large_reads import LargeReads
from raftkv_node.server.streams.chunked_ranges import ChunkedRanges
from raftkv_node.store import commands
from raftkv_node.store.auth.checks import authorize_read, encode_caller
from raftkv_node.store.errors import REPLICA_LOADING, TOO_MANY_REQUESTS, EtcdError
from raftkv_node.store.mvcc.entry import Entry
from raftkv_node.store.reads.cold import ColdRead
from raftkv_node.store.store import Store

READS_PER_SLICE: Final = 64
"""Number of reads that are answered between two checks of the time budget."""
YIELDING_RANGE_SECONDS: Final = 0.00025
"""Time budget for ranges in one turn while reads yield to writes."""
MAX_DEFERRED_READS: Final = 100_000
"""Maximum number of reads that wait for a later turn. Above it, clients with many of them get "too many requests"."""
_GROWING: Final = frozenset({commands.PUT, commands.TXN, commands.LEASE_GRANT, commands.LEASE_GRANT_WITH_ID})
"""Write commands that can grow the backend. They are rejected when it reaches its quota."""

Read = tuple[int, rpc_pb2.RangeRequest] | tuple[int, rpc_pb2.TxnRequest]

CurrentUser = Callable[[int], str]
"""Returns the user of a call ID under the current auth state. Raises `EtcdError` if its token is no longer valid."""

_Reads = tuple[int, Sequence[Read], str, CurrentUser | None]
"""Reads that may be answered from the applied state, as (method, reads, user, current user)."""


class KVService:
    """Handles Range, Put, DeleteRange, Txn, Compact, LeaseGrant and LeaseRevoke."""

    def __init__(
        self, member: Member, scheduler: Scheduler, chunked_ranges: ChunkedRanges, answers: Responses, workers: Workers
    ) -> None:
        self._config = member.config
        self._member = member
        self._answers = answers
        self._metrics = member.metrics
        self._scheduler = scheduler
        jobs = scheduler.jobs
        self.large_reads = LargeReads(member.memory, jobs, workers, answers, chunked_ranges)
        self._cold_keys = ColdKeyReads(jobs.submit, workers, answers, self.large_reads.is_congested)
        self._new_lease_id = partial(member.random.randrange, 1, 1 << 63)
        self._to_serve: deque[_Reads] = deque()
        """The reads of this turn, in their order of arrival. Their clients are not identified unless they must wait."""
        self._deferred: FairQueue[_Reads] = FairQueue(scheduler.clients.weights)
        """The reads that did not fit in their turn. Clients are charged with the time that their reads take."""
        self.reads_waiting = 0
        """Number of reads in `_deferred`."""
        self._waiting_by_client: dict[Client, int] = {}
        """The number of each client's reads in `_deferred`."""
        self._cancelled: set[int] = set()
        """The calls that were cancelled since the last tick, while reads were waiting."""
        self._range_deadline = 0.0
        self._out_of_time = False
        """Whether a range has ended after `_range_deadline`. A single range can take as long as a slice of gets."""

    def handle(self, calls: Calls) -> None:
        """Validates a batch of calls by one user, and queues them as writes or as reads."""
        method, call_ids, payloads = calls.method, calls.call_ids, calls.messages
        limit = self._config.max_request_bytes
        if method == Method.PUT:
            self._write(commands.PUT, admit_puts(call_ids, payloads, limit), calls)
        elif method == Method.RANGE:
            self._ranges(calls)
        elif method == Method.TXN:
            self._txns(calls)
        elif method == Method.DELETE_RANGE:
            deletes = admit_deletes(call_ids, payloads, limit)
            self._write(commands.DELETE_RANGE, deletes, calls, self._costs(deletes, deletion_cost))
        elif method == Method.COMPACT:
            self._write(commands.COMPACT, admit_compactions(call_ids, payloads, limit), calls)
        elif method == Method.LEASE_GRANT:
            generated, chosen = admit_grants(call_ids, payloads, self._config.least_lease_seconds, self._new_lease_id)
            self._write(commands.LEASE_GRANT, generated, calls)
            self._write(commands.LEASE_GRANT_WITH_ID, chosen, calls)
        else:
            revokes = admit_revocations(call_ids, payloads)
            self._write(commands.LEASE_REVOKE, revokes, calls, self._costs(revokes, revocation_cost))

    def _costs(self, admitted: Admitted, cost_of: Callable[[Store, bytes], int]) -> dict[int, int]:
        store = self._member.store
        return {call_id: cost_of(store, admitted.payloads[at]) for at, call_id in enumerate(admitted.call_ids)}

    def _write(self, kind: int, admitted: Admitted, calls: Calls, extra_costs: dict[int, int] | None = None) -> None:
        now, user = calls.received_at, calls.user
        self._answers.errors(admitted.errors)
        if self._member.overloaded:
            self._answers.errors([(call_id, TOO_MANY_REQUESTS) for call_id in admitted.call_ids])
            return
        if admitted.has_copies:
            self._member.writes.expect_copies(now)
        size_bytes = bytes_of(admitted.payloads)
        if kind in _GROWING and admitted.payloads and self._member.store.exceeds_quota(size_bytes):
            largest = max(map(len, admitted.payloads))
            admitted = within_quota(kind, admitted, self._member.store.room_bytes)
            size_bytes = bytes_of(admitted.payloads)
            if admitted.errors:
                self._member.quota.refused(largest)
            self._answers.errors(admitted.errors)
        if admitted.call_ids:
            caller = encode_caller(self._member.store.accounts, user) if user else b""
            self._scheduler.writes.accept(
                kind, admitted.call_ids, admitted.payloads, size_bytes, now, caller, user, extra_costs
            )

    def _ranges(self, calls: Calls) -> None:
        ranges = admit_ranges(calls.call_ids, calls.messages, self._config.max_request_bytes)
        self._answers.errors(ranges.errors)
        self._read(calls, ranges.serializable, ranges.linearizable)

    def _txns(self, calls: Calls) -> None:
        txns = admit_txns(calls.call_ids, calls.messages, self._config.max_request_bytes, self._config.max_txn_ops)
        costs = {call_id: txn_cost(self._member.store, request) for call_id, request in txns.parsed_writes}
        self._write(commands.TXN, txns.writes, calls, costs)
        self._read(calls, txns.serializable, txns.linearizable)

    def _read(self, calls: Calls, serializable: Sequence[Read], linearizable: Sequence[Read]) -> None:
        method, user, now = calls.method, calls.user, calls.received_at
        if serializable:
            self._serve(method, serializable, user, None, now, None)
        if linearizable:
            resume = partial(self._serve, method, linearizable, user, calls.current_user_of, now)
            self._member.reads.add(resume, now, bytes_of(calls.messages))

    def _serve(
        self,
        method: int,
        reads: Sequence[Read],
        user: str,
        current_user_of: CurrentUser | None,
        received_at: float,
        error: EtcdError | None,
    ) -> None:
        """Queues reads that may now be answered from the applied state, or fails all of them if `error` is set."""
        if error is not None:
            self._answers.errors([(call_id, error) for call_id, _ in reads])
        else:
            self._metrics.stage_times.note([read[0] for read in reads], READ_STAGES, [received_at, monotonic()])
            self._to_serve.append((method, reads, user, current_user_of))

    @property
    def reads_left(self) -> bool:
        """Whether reads wait to be answered."""
        return bool(self._to_serve) or self.reads_waiting > 0

    def serve(self, deadline: float) -> bool:
        """Answers queued reads until none is left or `deadline` passes. Returns True if reads remain.

        Deferring a read is safe, because a later state satisfies it as well as the state at which it was admitted.
        """
        now = monotonic()
        self._range_deadline = min(deadline, now + YIELDING_RANGE_SECONDS) if self._scheduler.reads_yield else deadline
        self._out_of_time = False
        while self._to_serve and not self.reads_waiting:
            remainder = self._respond_to_slice(self._to_serve.popleft())
            if remainder is not None:
                self._to_serve.appendleft(remainder)
            if self._out_of_time or monotonic() >= deadline:
                self._defer()
                return self.reads_waiting > 0
        self._defer()
        while (found := self._deferred.pop()) is not None:
            client, reads = found
            remainder = self._respond_to_slice(reads)
            self._count_waiting(client, -len(reads[1]))
            if remainder is not None:
                self._deferred.push_front(client, remainder)
                self._count_waiting(client, len(remainder[1]))
            started, now = now, monotonic()
            self._deferred.charge(client, now - started)
            if self._out_of_time or now >= deadline:
                break
        return self.reads_waiting > 0

    def _defer(self) -> None:
        """Moves the reads of this turn to the queues of their clients."""
        clients = self._scheduler.clients
        while self._to_serve:
            method, reads, user, current_user_of = self._to_serve.popleft()
            first = 0
            for client, length in clients.runs([read[0] for read in reads], user):
                run = reads[first : first + length]
                first += length
                waiting = self._waiting_by_client.get(client, 0)
                if not has_space(self.reads_waiting + length, waiting + length, MAX_DEFERRED_READS):
                    clients.count_rejected(client, FAIR_SHARE, length)
                    self._answers.errors([(read[0], TOO_MANY_REQUESTS) for read in run])
                    continue
                if waiting:
                    clients.count_delayed(client, FAIR_SHARE, length)
                self._deferred.push(client, (method, run, user, current_user_of))
                self._count_waiting(client, length)

    def _count_waiting(self, client: Client, reads: int) -> None:
        self.reads_waiting += reads
        waiting = self._waiting_by_client.pop(client, 0) + reads
        if waiting:
            self._waiting_by_client[client] = waiting

    def cancel(self, call_ids: set[int]) -> None:
        """Marks cancelled calls. The next tick drops their reads, because a scan in every turn would cost too much.

        A client that times out and retries would otherwise wait behind its own cancelled reads indefinitely.
        """
        if self.reads_left:
            self._cancelled.update(call_ids)

    def _drop_cancelled(self) -> None:
        for client in list(self._waiting_by_client):
            kept: list[_Reads] = []
            for _ in range(self._deferred.length_of(client)):
                method, reads, user, current_user_of = self._deferred.pop_newest(client)
                wanted = [read for read in reads if read[0] not in self._cancelled]
                self._count_waiting(client, len(wanted) - len(reads))
                if wanted:
                    kept.append((method, wanted, user, current_user_of))
            while kept:
                self._deferred.push(client, kept.pop())
        self._cancelled.clear()

    def tick(self) -> None:
        """Runs the periodic work of the read queues."""
        if self._cancelled:
            self._drop_cancelled()
        self._deferred.forget_idle()
        self.large_reads.tick()

    def _respond_to_slice(self, waiting: _Reads) -> _Reads | None:
        """Answers the first few reads, and returns the others if there are any."""
        method, reads, user, current_user_of = waiting
        started = self._respond(method, reads[:READS_PER_SLICE], user, current_user_of)
        return (method, reads[started:], user, current_user_of) if started < len(reads) else None

    def _respond(self, method: int, reads: Sequence[Read], user: str, current_user_of: CurrentUser | None) -> int:
        """Answers reads, or hands them to workers, until the time for ranges is used up. Returns their number."""
        store = self._member.store
        if store.follows and store.following.loading:  # loading began while these reads were waiting
            self._answers.errors([(call_id, REPLICA_LOADING) for call_id, _ in reads])
            return len(reads)
        accounts = store.accounts
        ids: list[int] = []
        messages: list[bytes] = []
        cold_ids: list[int] = []
        cold_entries: list[Entry] = []
        started = 0
        for call_id, request in reads:
            if self._out_of_time:
                break
            started += 1
            try:
                if accounts.enabled:
                    if current_user_of is not None:
                        user = current_user_of(call_id)
                    authorize_read(accounts, store.leases, user, request)
                if isinstance(request, rpc_pb2.RangeRequest):
                    result = store.start_one_of_many(request)
                else:
                    result = store.start_txn(request)
            except EtcdError as failure:
                self._answers.errors([(call_id, failure)])
                continue
            if isinstance(result, bytes):
                is_large = len(result) > SMALL_RESPONSE_BYTES
                if is_large or (isinstance(request, rpc_pb2.RangeRequest) and request.range_end):
                    self._out_of_time = monotonic() >= self._range_deadline
                if is_large and self._divert(method, call_id, request, user):
                    continue
                ids.append(call_id)
                messages.append(result)
            elif isinstance(result, Entry):
                cold_ids.append(call_id)
                cold_entries.append(result)
            else:
                self.run_cold(method, call_id, result, request, user)
        self._answers.ok(ids, messages)
        if cold_ids:
            client = self._scheduler.clients.of(cold_ids[0], user)
            divert = partial(self._divert_keys, reads, user)
            if not self._cold_keys.start(client, cold_ids, store.start_keys(cold_entries), divert):
                self._answers.errors([(call_id, TOO_MANY_REQUESTS) for call_id in cold_ids])
        return started

    def _divert(self, method: int, call_id: int, request: rpc_pb2.RangeRequest | rpc_pb2.TxnRequest, user: str) -> bool:
        """Answers a read in parts instead, if unread responses have used up their memory. Returns True if it does."""
        return self.large_reads.is_congested() and self.large_reads.send_in_parts(call_id, request, user)

    def _divert_keys(self, reads: Sequence[Read], user: str, call_ids: list[int]) -> None:
        """Answers those of `reads` in parts that a worker has given back for lack of memory."""
        for call_id, request in reads:
            if call_id in call_ids and not self.large_reads.send_in_parts(call_id, request, user):
                self._answers.error(call_id, TOO_MANY_REQUESTS)

    def run_cold(
        self, method: int, call_id: int, cold: ColdRead, request: rpc_pb2.RangeRequest | rpc_pb2.TxnRequest, user: str
    ) -> None:
        """Hands a read that needs the backend to a worker thread, which sends the response."""
        self._metrics.stage_times.keep(call_id)
        try:
            self.large_reads.submit(method, call_id, cold, request, user)
        except Full:
            cold.close()
            self._answers.errors([(call_id, TOO_MANY_REQUESTS)])
