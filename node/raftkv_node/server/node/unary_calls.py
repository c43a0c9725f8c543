"""Dispatches unary calls, from clients or forwarded by peers, to the services, or rejects them."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv_node import _engine
from raftkv_node.api.errors import AWAITS_AUTH, NO_LEADER, NOT_OPEN, learner_error
from raftkv_node.api.methods import ADMIN_METHODS, ALWAYS_SERVED, AUTH, BY_NUMBER, HIGHEST_LEVEL, KEY_SPACE, Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.auth.clients import host_of
from raftkv_node.server.consensus.writes import bytes_of
from raftkv_node.server.fairness.clients import RATE_LIMIT
from raftkv_node.server.fairness.large_txns import LARGE_BATCH_BYTES, LARGE_TXN_BYTES, LargeTxn, LargeTxns
from raftkv_node.server.fairness.rate_limits import RATE_LIMITED, RateLimits
from raftkv_node.server.member.member import Member
from raftkv_node.server.metrics.counters import OTHER_STAGES
from raftkv_node.server.peers.forwarded import PeerCall
from raftkv_node.server.runtime.calls import ClientCall
from raftkv_node.server.runtime.faults import INTERNAL_FAULT, REQUEST_FAULTS
from raftkv_node.server.runtime.memory_limit import MemoryBudget
from raftkv_node.server.services.auth_gate import (
    API_VERSION,
    AUTHORIZATION,
    CLIENT,
    DEFRAGMENT_TIMEOUT,
    HAS_LEADER,
    CallBatch,
)
from raftkv_node.server.services.corruption import STARTUP_WAIT_SECONDS
from raftkv_node.server.services.unary import UnaryService
from raftkv_node.store.apply.compare_and_put import match_compare_and_put
from raftkv_node.store.errors import (
    MALFORMED_REQUEST,
    REPLICA_LOADING,
    EtcdError,
)

if TYPE_CHECKING:
    from raftkv_node.server.node.node import Node

_MAX_WAITING_BATCHES: Final = 5000
"""Maximum number of call batches that wait for the member's start or for a feature level. Further ones are rejected."""
_WAITING_CALL_BYTES: Final = 1024
"""Estimated memory of a waiting call, without its message."""


class _WaitingCalls(NamedTuple):
    """A batch of calls that is dispatched again at each tick."""

    method: int
    call_ids: list[int]
    messages: list[bytes]
    metadata: list[_engine.Metadata] | None
    received_at: float
    awaits_start: bool


class UnaryDispatcher:
    """Checks that the node can serve a batch of unary calls, and passes the batch to its service."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.services: dict[int, UnaryService] = {}
        """The service for each method that is served one call at a time. Empty until the node has an identity."""
        self.leader_services: dict[int, UnaryService] = {}
        """The services for the methods that other members may forward to the leader."""
        self._cancelled_while_waiting: set[int] = set()
        """Calls that were cancelled while some calls were waiting to be retried. They may be among the waiting
        calls."""
        self._waiting: list[_WaitingCalls] = []
        """Calls that wait for the member to start, or for the cluster's feature level to rise."""
        self._waiting_bytes = 0
        self.rate_limits: RateLimits[tuple[int, int, bytes, _engine.Metadata]] = RateLimits(
            node.config.user_rate_limits
        )
        """Holds the calls that exceed their user's rate limit, as (method, call ID, message, metadata)."""
        self._applies_rate_limits = bool(node.config.user_rate_limits)
        """False if no user has a limit, and while calls are retried that have already waited for it."""
        self.large_txns: LargeTxns | None = None
        """None until the first large transactions arrive."""

    def tick(self) -> None:
        """Retries the waiting calls, and forgets obsolete cancellations."""
        if self.large_txns is not None:
            self.large_txns.tick()
        if self.rate_limits.waiting:
            self._retry_rate_limited()
        if self._waiting:
            self._retry_waiting()
        elif self._cancelled_while_waiting and (self._node.member is None or not self._node.auth_gate.waiting):
            self._cancelled_while_waiting.clear()

    def cancel(self, member: Member | None, call_ids: set[int]) -> None:
        """Drops the queued writes and the waiting calls that their clients have cancelled."""
        if self._waiting or (member is not None and self._node.auth_gate.waiting):
            self._cancelled_while_waiting |= call_ids
        if member is None:
            return
        member.writes.cancel(call_ids)
        self._node.passwords.cancel(call_ids)
        member.scheduler.writes.cancel(call_ids)
        self._node.kv.cancel(call_ids)
        if self.large_txns is not None:
            self.large_txns.cancel(call_ids)
        if self.rate_limits.waiting:
            self.rate_limits.discard(lambda call: call[1] in call_ids)

    def dispatch_txns(
        self, call_ids: list[int], messages: list[bytes], metadata: list[_engine.Metadata] | None, now: float
    ) -> None:
        """Dispatches the Txn calls that arrived in a turn, except for the large ones, which are queued."""
        member = self._node.member
        if member is not None and bytes_of(messages) > LARGE_BATCH_BYTES:
            large = [_is_large_txn(message) for message in messages]
            if any(large):
                for at, call_id in enumerate(call_ids):
                    if large[at]:
                        self._queue_large_txn(member, call_id, messages[at], metadata[at] if metadata else None, now)
                call_ids, messages, metadata = _without(large, call_ids, messages, metadata)
        if call_ids:
            self.dispatch(Method.TXN, call_ids, messages, metadata, now)

    def _queue_large_txn(
        self,
        member: Member,
        call_id: int,
        message: bytes,
        metadata: _engine.Metadata,
        now: float,
        is_within_rate: bool = False,
    ) -> None:
        clients = member.scheduler.clients
        if self.large_txns is None:
            self.large_txns = LargeTxns(
                self._node.config,
                member.scheduler.jobs,
                self._node.workers.done.append,
                self._retry_txn,
                self._reject_txn,
                member.memory.waiting_write_bytes,
                monotonic,
            )
        user = self._node.auth_gate.user_of(metadata)
        client, lacks_credentials = clients.of(call_id, user), member.store.accounts.enabled and not user
        self.large_txns.add(LargeTxn(call_id, message, metadata, client, now, is_within_rate, lacks_credentials))

    @property
    def large_txns_due_at(self) -> float | None:
        """Time at which `large_txns` must be served, or None if none wait."""
        return self.large_txns.due_at if self.large_txns is not None else None

    def _retry_txn(self, txn: LargeTxn) -> None:
        applies = self._applies_rate_limits
        self._applies_rate_limits = applies and not txn.is_within_rate
        try:
            self._retry(Method.TXN, [txn.call_id], [txn.message], [txn.metadata], txn.received_at)
        finally:
            self._applies_rate_limits = applies

    def _reject_txn(self, call_id: int, error: EtcdError) -> None:
        self.reject(Method.TXN, [call_id], error)

    def dispatch(
        self,
        method: int,
        call_ids: list[int],
        messages: list[bytes],
        metadata: list[_engine.Metadata] | None,
        now: float,
    ) -> None:
        """Serves, queues or rejects the calls to one method that arrived in a turn."""
        if method not in ALWAYS_SERVED:
            refusal = self._node.refusal()
            is_closed = refusal is NOT_OPEN and self._node.config.operated
            if is_closed and metadata is not None and BY_NUMBER[method].service == AUTH:
                # The operator enables authentication before it opens the cluster (M2).
                call_ids, messages, metadata = self._reject_clients(NOT_OPEN, method, call_ids, messages, metadata)
            elif refusal is not None and not (refusal is REPLICA_LOADING and method == Method.AUTHENTICATE):
                calls = _WaitingCalls(method, call_ids, messages, metadata, now, awaits_start=True)
                if not (self._node.is_about_to_serve() and self._wait(calls)):
                    self.reject(method, call_ids, refusal)
                return
            member = self._node.member
            assert member is not None
            if member.awaits_auth and method != Method.AUTHENTICATE:  # a login only reports that auth is disabled
                call_ids, messages, metadata = self._reject_clients(AWAITS_AUTH, method, call_ids, messages, metadata)
            if metadata is not None and not member.leader_id and not self._node.is_starting(now):
                requires_leader = [values is not None and values[HAS_LEADER] == b"true" for values in metadata]
                call_ids, messages, metadata = self._reject_flagged(
                    requires_leader, NO_LEADER, method, call_ids, messages, metadata
                )
            if member.is_learner and method != Method.STATUS:  # as in etcd, a learner also serves serializable ranges
                others = [method != Method.RANGE or not _is_serializable(message) for message in messages]
                for at, call_id in enumerate(call_ids):
                    if others[at]:
                        self.reject(method, [call_id], learner_refusal(metadata[at] if metadata else None))
                call_ids, messages, metadata = _without(others, call_ids, messages, metadata)
            if not call_ids:
                return
        member = self._node.member
        if (
            member is not None
            and member.feature_level < HIGHEST_LEVEL
            and member.feature_level < BY_NUMBER[method].level
        ):
            calls = _WaitingCalls(method, call_ids, messages, metadata, now, awaits_start=False)
            if member.level_may_rise and self._wait(calls):  # L5
                return
            if method not in ADMIN_METHODS:  # The admin service rejects a call after it has authorized the caller.
                self.reject(
                    method, call_ids, member.feature_level_error(BY_NUMBER[method].rpc, BY_NUMBER[method].level)
                )
                return
        if member is not None and member.store.accounts.enabled:
            self._node.auth_gate.dispatch(method, call_ids, messages, metadata, now)
        elif method in KEY_SPACE:
            self._node.kv.handle(method, call_ids, messages, now)
        else:
            self._serve_each(method, call_ids, messages, metadata, now, "")

    def serve_calls(self, calls: CallBatch, now: float, user: str) -> None:
        """Serves authorized calls that all belong to `user`, which is empty for anonymous calls."""
        if self._node.audit is not None:
            self._node.audit.identified(calls.call_ids, user)
        if calls.method in KEY_SPACE:
            if self._applies_rate_limits and not self._limit_rate(calls, user):
                return
            current_user = self._node.auth_gate.current_user_of(calls, user)
            self._node.kv.handle(calls.method, calls.call_ids, calls.messages, now, user, current_user)
        else:
            self._serve_each(calls.method, calls.call_ids, calls.messages, calls.metadata, now, user)

    def _limit_rate(self, calls: CallBatch, user: str) -> bool:
        """Removes the calls above the user's rate limit, and queues or rejects them. Returns True if any remain."""
        admitted = self.rate_limits.admit(user, len(calls.call_ids), monotonic())
        assert self._node.member is not None
        clients = self._node.member.scheduler.clients
        for at in range(admitted, len(calls.call_ids)):
            call_id, message = calls.call_ids[at], calls.messages[at]
            if self.rate_limits.hold(user, (calls.method, call_id, message, calls.metadata[at]), len(message)):
                clients.count_delayed(user, RATE_LIMIT)
            else:
                clients.count_rejected(user, RATE_LIMIT)
                self.reject(calls.method, [call_id], RATE_LIMITED)
        del calls.call_ids[admitted:]
        del calls.messages[admitted:]
        del calls.metadata[admitted:]
        return admitted > 0

    def limit_stream_rate(self, user: str, method: int, call_id: int, message: bytes) -> bool:
        """Applies the user's rate limit to a stream's request. This is the `LimitRate` of watches and range streams."""
        if self.rate_limits.admit(user, 1, monotonic()):
            return True
        assert self._node.member is not None
        clients = self._node.member.scheduler.clients
        if not self.rate_limits.hold(user, (method, call_id, message, None), len(message)):
            clients.count_rejected(user, RATE_LIMIT)
            raise RATE_LIMITED.fresh()
        clients.count_delayed(user, RATE_LIMIT)
        return False

    def _resume_stream(self, method: int, call_id: int, message: bytes, now: float) -> None:
        member = self._node.member
        assert member is not None
        streams = member.watches if method == Method.WATCH else member.range_streams
        try:
            if method == Method.WATCH:
                member.watches.resume(call_id, message)
            else:
                member.range_streams.resume(call_id, message, now)
        except REQUEST_FAULTS as error:
            self._node.log_fault(error, method)
            streams.end(call_id, INTERNAL_FAULT)

    def _retry_rate_limited(self) -> None:
        """Dispatches the calls whose rate limit now allows them. They have waited, so they are authorized again."""
        now = monotonic()
        batches: dict[int, CallBatch] = {}
        for method, call_id, message, metadata in self.rate_limits.take_due(now):
            if method == Method.TXN and _is_large_txn(message):
                assert self._node.member is not None
                self._queue_large_txn(self._node.member, call_id, message, metadata, now, is_within_rate=True)
            elif method in KEY_SPACE:
                batches.setdefault(method, CallBatch(method)).add(call_id, message, metadata)
            else:
                self._resume_stream(method, call_id, message, now)
        self._applies_rate_limits = False
        try:
            for calls in batches.values():
                self.retry_identified(calls, now)
        finally:
            self._applies_rate_limits = True

    def _wait(self, calls: _WaitingCalls) -> bool:
        """Queues calls until the next tick. Returns False if they have waited too long, or if the queue is full."""
        config = self._node.config
        timeout_seconds = config.request_timeout_seconds + (STARTUP_WAIT_SECONDS if calls.awaits_start else 0.0)
        if monotonic() >= calls.received_at + timeout_seconds or len(self._waiting) >= _MAX_WAITING_BATCHES:
            return False
        total_bytes = self._waiting_bytes + bytes_of(calls.messages) + _WAITING_CALL_BYTES * len(calls.call_ids)
        if self._waiting and total_bytes > MemoryBudget.for_limit(config.memory_limit).inbox_bytes:
            return False
        self._waiting.append(calls)
        self._waiting_bytes = total_bytes
        return True

    def _retry_waiting(self) -> None:
        """Dispatches the waiting calls. Some of them may be queued again."""
        waiting, self._waiting, self._waiting_bytes = self._waiting, [], 0
        has_started = not self._node.is_about_to_serve()
        for calls in waiting:
            # The start may take longer than the request timeout, which therefore begins afterwards.
            received_at = monotonic() if calls.awaits_start and has_started else calls.received_at
            self._retry(calls.method, calls.call_ids, calls.messages, calls.metadata, received_at)

    def retry_identified(self, calls: CallBatch, received_at: float) -> None:
        """Retries calls that had to wait until their caller was identified."""
        self._retry(calls.method, calls.call_ids, calls.messages, calls.metadata, received_at)

    def _retry(
        self,
        method: int,
        call_ids: list[int],
        messages: list[bytes],
        metadata: list[_engine.Metadata] | None,
        received_at: float,
    ) -> None:
        # Skip cancelled calls, which could otherwise acquire a lock for a client that is gone.
        if self._cancelled_while_waiting:
            cancelled = [call_id in self._cancelled_while_waiting for call_id in call_ids]
            self._cancelled_while_waiting.difference_update(call_ids)
            call_ids, messages, metadata = _without(cancelled, call_ids, messages, metadata)
            if not call_ids:
                return
        try:
            self.dispatch(method, call_ids, messages, metadata, received_at)
        except REQUEST_FAULTS as error:
            if method in ADMIN_METHODS:
                raise
            self._node.log_fault(error, method)
            self.reject(method, call_ids, INTERNAL_FAULT)

    def _serve_each(
        self,
        method: int,
        call_ids: list[int],
        messages: list[bytes],
        metadata: list[_engine.Metadata] | None,
        now: float,
        user: str,
    ) -> None:
        for position, (call_id, message) in enumerate(zip(call_ids, messages, strict=True)):
            call = ClientCall(call_id, method, self._node.answers, user)
            self._node.metrics.stage_times.running(call_id, OTHER_STAGES, [monotonic()])
            values = metadata[position] if metadata is not None else None
            if method == Method.AUTHENTICATE and values is not None:
                call.host = host_of(values[CLIENT])
            if method in ADMIN_METHODS:
                self._node.admin.handle(call, message, values[AUTHORIZATION] if values else None, now)
            elif method == Method.HEALTH_CHECK:
                self._node.health.check(call, message)
            else:
                if method == Method.DEFRAGMENT and values and (milliseconds := values[DEFRAGMENT_TIMEOUT]):
                    call.timeout_seconds = int(milliseconds) / 1000
                self.services[method].dispatch(call, message, now)

    def reject(self, method: int, call_ids: Sequence[int], error: EtcdError) -> None:
        """Fails the calls with `error`."""
        self._node.answers.errors([(call_id, error) for call_id in call_ids])

    def _reject_clients(
        self,
        error: EtcdError,
        method: int,
        call_ids: list[int],
        messages: list[bytes],
        metadata: list[_engine.Metadata] | None,
    ) -> tuple[list[int], list[bytes], list[_engine.Metadata] | None]:
        """Rejects the calls that lack the admin token with `error`, and returns the remaining calls."""
        clients = [metadata is None or not self._node.has_admin_token(metadata[at]) for at in range(len(call_ids))]
        return self._reject_flagged(clients, error, method, call_ids, messages, metadata)

    def _reject_flagged(
        self,
        refused: list[bool],
        error: EtcdError,
        method: int,
        call_ids: list[int],
        messages: list[bytes],
        metadata: list[_engine.Metadata] | None,
    ) -> tuple[list[int], list[bytes], list[_engine.Metadata] | None]:
        """Rejects the calls flagged in `refused` with `error`, and returns the remaining calls."""
        if not any(refused):
            return call_ids, messages, metadata
        self.reject(
            method, [call_id for call_id, is_refused in zip(call_ids, refused, strict=True) if is_refused], error
        )
        return _without(refused, call_ids, messages, metadata)

    def dispatch_forwarded(self, member: Member, now: float) -> None:
        """Serves the calls that other members have forwarded to this member."""
        requests, member.peers.requests = member.peers.requests, []
        for request in requests:
            call = PeerCall(request.connection, request.request_id, request.method, member.peers, request.user)
            if request.method == Method.HASH_KV:
                self._node.corruption.handle_hash_request(call, request.message, now)
                continue
            if request.method != Method.LEASE_KEEP_ALIVE and request.method not in self.leader_services:
                call.error(MALFORMED_REQUEST)
                continue
            method = BY_NUMBER[request.method]
            if method.level > member.feature_level:
                call.error(member.feature_level_error(method.rpc, method.level))
            elif method == Method.LEASE_KEEP_ALIVE:
                member.keep_alives.renew_forwarded(call, request.message, now)
            else:
                admitted = partial(self._serve_forwarded, call, request.message, now)
                self._node.auth_gate.admit(method, request.message, request.user, now, admitted)

    def _serve_forwarded(self, call: PeerCall, message: bytes, now: float, refusal: EtcdError | None) -> None:
        if refusal is not None:
            call.error(refusal)
        else:
            self.leader_services[call.method].dispatch(call, message, now)


def _without(
    excluded: list[bool], call_ids: list[int], messages: list[bytes], metadata: list[_engine.Metadata] | None
) -> tuple[list[int], list[bytes], list[_engine.Metadata] | None]:
    """Returns the calls not flagged in `excluded`. Each keeps its own message and metadata, which identify its
    caller."""
    kept = [at for at, is_excluded in enumerate(excluded) if not is_excluded]
    return (
        [call_ids[at] for at in kept],
        [messages[at] for at in kept],
        [metadata[at] for at in kept] if metadata is not None else None,
    )


def learner_refusal(metadata: _engine.Metadata) -> EtcdError:
    """Returns the error with which a learner rejects a call. It depends on the client's API version."""
    return learner_error(metadata[API_VERSION] if metadata is not None else None)


def _is_large_txn(message: bytes) -> bool:
    return len(message) > LARGE_TXN_BYTES and match_compare_and_put(message) is None


def _is_serializable(message: bytes) -> bool:
    try:
        return bool(rpc_pb2.RangeRequest.FromString(message).serializable)
    except DecodeError:
        return False
