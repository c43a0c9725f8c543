"""The key-value RPCs. Writes are queued for proposal. Reads are served at once or after quorum confirmation."""

from __future__ import annotations

import random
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
from raftkv_node.config import NodeConfig
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.writes import bytes_of
from raftkv_node.server.member.member import Member
from raftkv_node.server.metrics.counters import READ_STAGES, Metrics
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.services.cold_reads import ColdKeyReads, cold_job
from raftkv_node.store import commands
from raftkv_node.store.auth.checks import authorize_read, encode_caller
from raftkv_node.store.errors import TOO_MANY_REQUESTS, EtcdError
from raftkv_node.store.mvcc.entry import Entry
from raftkv_node.store.reads.views import ColdRead

READS_PER_SLICE: Final = 64
"""Number of reads that are answered between two checks of the time budget."""
_GROWING: Final = frozenset({commands.PUT, commands.TXN, commands.LEASE_GRANT, commands.LEASE_GRANT_WITH_ID})
"""Write commands that can grow the backend. They are rejected when it reaches its quota."""

Read = tuple[int, rpc_pb2.RangeRequest] | tuple[int, rpc_pb2.TxnRequest]

CurrentUser = Callable[[int], str]
"""Returns the user of a call ID under the current auth state. Raises `EtcdError` if its token is no longer valid."""


class KVService:
    """Handles Range, Put, DeleteRange, Txn, Compact, LeaseGrant and LeaseRevoke."""

    def __init__(
        self, config: NodeConfig, member: Member, answers: Responses, workers: Workers, metrics: Metrics
    ) -> None:
        self._config = config
        self._member = member
        self._answers = answers
        self._workers = workers
        self._metrics = metrics
        self._cold_keys = ColdKeyReads(workers, answers)
        self._new_lease_id = partial(random.SystemRandom().randrange, 1, 1 << 63)
        self._to_serve: deque[tuple[int, Sequence[Read], str, CurrentUser | None]] = deque()

    def handle(
        self,
        method: int,
        call_ids: list[int],
        payloads: list[bytes],
        now: float,
        user: str = "",
        current_user_of: CurrentUser | None = None,
    ) -> None:
        """Handles a batch of calls to one method by one user.

        `current_user_of` identifies a call's user again after the call has waited for the quorum.
        """
        limit = self._config.max_request_bytes
        if method == Method.PUT:
            self._write(commands.PUT, method, admit_puts(call_ids, payloads, limit), now, user)
        elif method == Method.RANGE:
            self._ranges(call_ids, payloads, now, user, current_user_of)
        elif method == Method.TXN:
            self._txns(call_ids, payloads, now, user, current_user_of)
        elif method == Method.DELETE_RANGE:
            self._write(commands.DELETE_RANGE, method, admit_deletes(call_ids, payloads, limit), now, user)
        elif method == Method.COMPACT:
            self._write(commands.COMPACT, method, admit_compactions(call_ids, payloads, limit), now, user)
        elif method == Method.LEASE_GRANT:
            generated, chosen = admit_grants(call_ids, payloads, self._config.least_lease_seconds, self._new_lease_id)
            self._write(commands.LEASE_GRANT, method, generated, now, user)
            self._write(commands.LEASE_GRANT_WITH_ID, method, chosen, now, user)
        else:
            self._write(commands.LEASE_REVOKE, method, admit_revocations(call_ids, payloads), now, user)

    def _write(self, kind: int, method: int, admitted: Admitted, now: float, user: str) -> None:
        self._reject(method, admitted.errors)
        if self._member.overloaded:
            self._reject(method, [(call_id, TOO_MANY_REQUESTS) for call_id in admitted.call_ids])
            return
        if kind in _GROWING and admitted.payloads and self._member.store.exceeds_quota(bytes_of(admitted.payloads)):
            largest = max(map(len, admitted.payloads))
            admitted = within_quota(kind, admitted, self._member.store.room_bytes)
            if admitted.errors:
                self._member.quota.refused(largest)
            self._reject(method, admitted.errors)
        if admitted.call_ids:
            caller = encode_caller(self._member.store.accounts, user) if user else b""
            self._reject(method, self._member.writes.accept(kind, admitted.call_ids, admitted.payloads, now, caller))

    def _reject(self, method: int, errors: Sequence[tuple[int, EtcdError]]) -> None:
        for _, error in errors:
            self._metrics.handled(method, error.grpc_code)
        self._answers.errors(errors)

    def _ranges(
        self, call_ids: list[int], payloads: list[bytes], now: float, user: str, current_user_of: CurrentUser | None
    ) -> None:
        ranges = admit_ranges(call_ids, payloads, self._config.max_request_bytes)
        self._reject(Method.RANGE, ranges.errors)
        if ranges.serializable:
            self._serve(Method.RANGE, ranges.serializable, user, None, now, None)
        if ranges.linearizable:
            resume = partial(self._serve, Method.RANGE, ranges.linearizable, user, current_user_of, now)
            self._member.reads.add(resume, now)

    def _txns(
        self, call_ids: list[int], payloads: list[bytes], now: float, user: str, current_user_of: CurrentUser | None
    ) -> None:
        txns = admit_txns(call_ids, payloads, self._config.max_request_bytes, self._config.max_txn_ops)
        self._write(commands.TXN, Method.TXN, txns.writes, now, user)
        if txns.serializable:
            self._serve(Method.TXN, txns.serializable, user, None, now, None)
        if txns.linearizable:
            self._member.reads.add(partial(self._serve, Method.TXN, txns.linearizable, user, current_user_of, now), now)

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
            self._reject(method, [(call_id, error) for call_id, _ in reads])
        else:
            self._metrics.stage_times.note([read[0] for read in reads], READ_STAGES, [received_at, monotonic()])
            self._to_serve.append((method, reads, user, current_user_of))

    @property
    def reads_left(self) -> bool:
        """Whether reads wait to be answered."""
        return bool(self._to_serve)

    def serve(self, deadline: float) -> bool:
        """Answers queued reads until none is left or `deadline` passes. Returns True if reads remain.

        Deferring a read is safe, because a later state satisfies it as well as the state at which it was admitted.
        """
        while self._to_serve:
            method, reads, user, current_user_of = self._to_serve.popleft()
            self._respond(method, reads[:READS_PER_SLICE], user, current_user_of)
            if len(reads) > READS_PER_SLICE:
                self._to_serve.appendleft((method, reads[READS_PER_SLICE:], user, current_user_of))
            if monotonic() >= deadline:
                break
        return bool(self._to_serve)

    def _respond(self, method: int, reads: Sequence[Read], user: str, current_user_of: CurrentUser | None) -> None:
        store = self._member.store
        accounts = store.accounts
        ids: list[int] = []
        messages: list[bytes] = []
        cold_ids: list[int] = []
        cold_entries: list[Entry] = []
        for call_id, request in reads:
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
                self._reject(method, [(call_id, failure)])
                continue
            if isinstance(result, bytes):
                ids.append(call_id)
                messages.append(result)
            elif isinstance(result, Entry):
                cold_ids.append(call_id)
                cold_entries.append(result)
            else:
                self.run_cold(method, call_id, result, request, user)
        self._answers.ok(ids, messages)
        self._metrics.handled(method, 0, len(ids))
        if cold_ids:
            if self._cold_keys.start(cold_ids, store.start_keys(cold_entries)):
                self._metrics.handled(method, 0, len(cold_ids))
            else:
                self._reject(method, [(call_id, TOO_MANY_REQUESTS) for call_id in cold_ids])

    def run_cold(
        self, method: int, call_id: int, cold: ColdRead, request: rpc_pb2.RangeRequest | rpc_pb2.TxnRequest, user: str
    ) -> None:
        """Hands a read that needs the backend to a worker thread, which sends the response."""
        self._metrics.stage_times.keep(call_id)
        job = cold_job(cold, method, call_id, self._answers)
        if isinstance(request, rpc_pb2.RangeRequest):
            job = self._member.chunked_ranges.job_for(job, cold, call_id, request, user)
        try:
            self._workers.submit(job)
            self._metrics.handled(method, 0)
        except Full:
            cold.close()
            self._reject(method, [(call_id, TOO_MANY_REQUESTS)])
