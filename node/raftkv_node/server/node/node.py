"""The node's event loop, which polls the engine and dispatches requests on a single thread.

One iteration of the loop is called a "turn". A node without an identity serves only the admin service, health checks
and probes. Once it has an identity, a :class:`Member` serves everything else. Key-value calls are handled in batches,
watches as streams, and infrequent calls one at a time.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import DecodeError
from prometheus_client import CollectorRegistry

from raftkv_node import _engine
from raftkv_node.adr import Newer
from raftkv_node.api.errors import NO_LEADER, STOPPED, learner_error
from raftkv_node.api.methods import ADMIN_METHODS, ALWAYS_SERVED, BY_NUMBER, HIGHEST_LEVEL, KEY_SPACE, Method
from raftkv_node.config import NodeConfig
from raftkv_node.pb import health_pb2, rpc_pb2
from raftkv_node.raft import Configuration
from raftkv_node.server.consensus.replica import EntriesUnavailable
from raftkv_node.server.datadir import identity as identities
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.member.member import WAS_REMOVED, Failure, Member
from raftkv_node.server.metrics.counters import Collector, Metrics
from raftkv_node.server.peers.discovery import Discovery
from raftkv_node.server.peers.forwarded import PeerCall
from raftkv_node.server.peers.links import PeerTls
from raftkv_node.server.runtime.calls import ClientCall
from raftkv_node.server.runtime.descriptors import ConnectionLimitLog
from raftkv_node.server.runtime.faults import INTERNAL_FAULT, REQUEST_FAULTS, RequestFault
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.log import member as format_id
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.services.admin import AdminService
from raftkv_node.server.services.auth import AuthService
from raftkv_node.server.services.auth_gate import (
    API_VERSION,
    API_VERSION_HEADER,
    AUTHORIZATION,
    HAS_LEADER,
    AuthGate,
    CallBatch,
    Opened,
)
from raftkv_node.server.services.cluster import ClusterService
from raftkv_node.server.services.concurrency import KeyAccess
from raftkv_node.server.services.corruption import CorruptionChecks
from raftkv_node.server.services.elections import ElectionService
from raftkv_node.server.services.kv import KVService
from raftkv_node.server.services.leases import LeaseService
from raftkv_node.server.services.locks import LockService
from raftkv_node.server.services.maintenance import MaintenanceService
from raftkv_node.server.services.metric_values import gauges
from raftkv_node.server.services.probes import Probes
from raftkv_node.server.services.snapshot_save import SnapshotService
from raftkv_node.server.services.unary import UnaryService
from raftkv_node.server.streams.multi_step_calls import ServerStream
from raftkv_node.server.transport.certificates import Certificates
from raftkv_node.store.errors import (
    MALFORMED_REQUEST,
    NOT_FOUND,
    REPLICA_LOADING,
    TOO_MANY_REQUESTS,
    UNAVAILABLE,
    EtcdError,
)

if TYPE_CHECKING:
    from raftkv_node.server.auth.signed_tokens import SignedTokens

WORKER_THREADS: Final = 2
FULL_BUFFER_POLL_SECONDS: Final = 0.005
"""Interval between attempts to append to a full log buffer."""
DEFERRED_SECONDS: Final = 0.002
"""Maximum time for which acknowledgements that cannot commit anything are held back to wait for more. Processing them
lets the leader send more entries to a lagging member."""
MAX_DEFERRED_FRAMES: Final = 1000
"""Maximum number of acknowledgements that are held back."""
READ_BUDGET_SECONDS: Final = 0.001
"""Time budget for reads in one turn. The remaining reads wait for the next turn."""
NOT_OPEN: Final = EtcdError(UNAVAILABLE, "raftkv: the cluster is not open to clients yet")
INITIAL_CHECK_PENDING: Final = EtcdError(UNAVAILABLE, "raftkv: this member compares its data with the others' first")
NOT_STARTED: Final = EtcdError(UNAVAILABLE, "raftkv: this node has no identity yet")
UNKNOWN_SERVICE: Final = EtcdError(NOT_FOUND, "unknown service")

_CLIENT_EVENTS: Final = frozenset(
    {
        _engine.EV_HTTP,
        _engine.EV_STREAM_OPEN,
        _engine.EV_STREAM_MESSAGE,
        _engine.EV_STREAM_HALF_CLOSE,
        _engine.EV_STREAM_DRAINED,
    }
)
EXIT_DELAY_SECONDS: Final = 1.0
"""Delay between a member's removal and the exit of its process, as in etcd."""
_MAX_WAITING_FOR_LEVEL: Final = 1000
"""Maximum number of call batches that wait for the cluster's feature level to rise. Further ones are rejected."""
_MAX_BUFFERED_EVENTS: Final = 100
"""Maximum number of events buffered for a stream that is not open yet. A stream that exceeds it is closed."""
_MAX_HEALTH_WATCHES: Final = 10_000
"""Maximum number of open health streams. Further ones are rejected."""


class Node:
    """Runs the event loop and dispatches requests to the services. ``run`` returns when the node must stop."""

    def __init__(
        self,
        config: NodeConfig,
        identity: Identity,
        founding: Configuration,
        engine: _engine.Engine,
        logger: Logger,
        certificates: Certificates | None = None,
        signer: SignedTokens | None = None,
    ) -> None:
        self.config = config
        self._token_signer: Any = signer
        self.identity = identity
        self.member: Member | None = None
        self.started = monotonic()
        self.logger = logger
        self.engine = engine
        peer = certificates.peer if certificates is not None else None
        files = (config.peer_cert_file, config.peer_key_file, config.peer_trusted_ca_file)
        self._peer_tls = PeerTls(*files, peer, config.peer_tls)
        self.stopping = False
        self._exit_at = 0.0
        self.retiring: Identity | None = None
        self.metrics = Metrics()
        self.answers = Responses(engine)
        self.workers = Workers(WORKER_THREADS, engine.wake)
        self.admin = AdminService(self)
        self.registry = CollectorRegistry(auto_describe=False)
        self.registry.register(Collector(self.metrics, lambda: gauges(self)))
        self.probes = Probes(self)
        self._client_limit = ConnectionLimitLog(engine, logger)
        self._initial_configuration = founding
        self._tick_seconds = config.heartbeat_interval / 1000
        self._next_tick = monotonic()
        self._health_streams: dict[int, bool | None] = {}
        """Last health status sent on each stream. None if the stream asked about an unknown service."""
        self._work_left = False
        self._reports_common_names = False
        self._captures_api_version = True
        self._cancelled: set[int] = set()
        self._cancelled_while_waiting: set[int] = set()
        """Calls that were cancelled while some calls were waiting to be retried. They may be among the waiting
        calls."""
        self._opening: dict[int, list[tuple[Any, ...]]] = {}
        """Streams that are waiting for authentication, with the events received on each in the meantime."""
        self._waiting_for_level: list[tuple[int, list[int], list[bytes], list[_engine.Metadata] | None, float]] = []
        """Calls that wait for the cluster's feature level to rise, with their arrival times."""
        self._discovery: Discovery | None = None
        if identity.issued and not identity.retired:
            self._become_member()
        elif not config.operated:
            self._discovery = Discovery(config, identity, engine, logger, self._peer_tls)

    # -- identity -----------------------------------------------------------------------------------------------------

    def adopt_identity(self, identity: Identity) -> None:
        """Saves a newly issued identity and starts running as that member."""
        directory = self.config.data_dir
        if identities.load_or_format(directory, self.config.number, self.config.name) != self.identity:
            # The data directory is locked only when the log is opened (D11). Two processes that wait for an identity in
            # the same directory detect each other here.
            raise Failure(f"another process has changed the identity in {directory}")
        identities.save(self.config.data_dir, identity)
        self.identity = identity
        if identity.founding:
            self._initial_configuration = Configuration.decode(identity.founding)
        self._become_member()

    def _become_member(self) -> None:
        member = Member(
            self.config,
            self.identity,
            self._initial_configuration,
            transport=self.engine,
            answers=self.answers,
            workers=self.workers,
            metrics=self.metrics,
            logger=self.logger,
            tls=self._peer_tls,
        )
        if member.log.on_durable is None:
            member.log.on_durable = self._wake_for_flush
        self.member, self._member_since = member, monotonic()
        self.kv = KVService(self.config, member, self.answers, self.workers, self.metrics)
        self.cluster = ClusterService(self.config, member)
        self.maintenance = MaintenanceService(self.config, member, self.workers, self.logger)
        self.snapshot_save = SnapshotService(self.config.data_dir, member, self.workers, self.logger)
        self.corruption = CorruptionChecks(self.config, member, self.workers, self.logger)
        self.auth_gate = AuthGate(
            member, self.admin.token, self._serve_calls, self._retry_identified, self._reject, self._token_signer
        )
        auth = AuthService(self.config, member, self.answers, self.workers, self._token_signer)
        leases = LeaseService(self.config, member, self.workers)
        self._for_leader: dict[int, UnaryService] = {
            **dict.fromkeys(self.cluster.handlers, self.cluster),
            **dict.fromkeys(leases.handlers, leases),
        }
        keys = partial(KeyAccess, self.kv, member, self.answers, self.metrics)
        locks = LockService(member.multi_step_calls, keys)
        self.elections = ElectionService(member.multi_step_calls, keys)
        self._services: dict[int, UnaryService] = {
            **self._for_leader,
            **dict.fromkeys(self.maintenance.handlers, self.maintenance),
            **dict.fromkeys(auth.handlers, auth),
            **dict.fromkeys(locks.handlers, locks),
            **dict.fromkeys(self.elections.handlers, self.elections),
        }
        self._update_common_names()
        recovered = member.recovered
        self.logger.info(
            "member",
            id=format_id(self.identity.member_id),
            cluster=format_id(self.identity.cluster_id),
            durability=member.log.level,
            medium=member.log.medium,
            row=recovered.row,
            generation=recovered.generation,
            last_index=recovered.last_index,
            applied=member.store.applied_index,
            replayed=recovered.replayed,
            torn_tail_bytes=recovered.torn_tail_bytes,
            recovery_ms=round(recovered.duration_seconds * 1000, 1),
        )

    def _update_common_names(self) -> None:
        """Makes the engine report the common names of client certificates, which identify callers once users exist."""
        needed = self.config.client_cert_auth and self.member is not None and bool(self.member.store.accounts.users)
        if needed != self._reports_common_names:
            self._reports_common_names = needed
            self.engine.tell_common_names(needed)

    def _capture_api_version(self, needed: bool) -> None:
        """Turns the capture of the API version header on or off.

        Only a learner needs the header. Go clients send it with every call, so capturing it costs an allocation per
        call.
        """
        if needed != self._captures_api_version:
            self._captures_api_version = needed
            self.engine.pause_metadata([] if needed else [API_VERSION_HEADER])

    def _wake_for_flush(self, _lsn: int) -> None:
        self.engine.wake()

    def retire(self, identity: Identity) -> None:
        """Requests that the log buffer and the data directory be wiped and the process exit, after the response is
        sent."""
        self.retiring = identity
        self.stopping = True

    # -- event loop ----------------------------------------------------------------------------------------------------

    def run(self, until: Callable[[], bool] | None = None) -> None:
        """Runs the event loop until the node must stop or, if ``until`` is given, until it returns True."""
        while not self.stopping if until is None else not until():
            self.turn()

    def turn(self) -> None:
        """Runs one iteration of the event loop. The design depends on the order of its steps."""
        batch = self._poll()
        started = monotonic()
        if batch:
            self._take(batch, started)
            if self._cancelled:
                self._forget_cancelled()
        if self.workers.done or self.workers.failures:
            self._workers_done()
        if started >= self._next_tick:
            self._tick(started)
        member = self.member
        if member is not None:
            if member.peers.requests:
                self._forwarded(member, started)
            if member.peers.responses:
                member.pending_requests.deliver_responses()
            self._work_left = member.advance(started)
            if self.kv.reads_left:
                self._work_left = self.kv.serve(monotonic() + READ_BUDGET_SECONDS) or self._work_left
        if self.config.client_cert_auth:
            self._update_common_names()  # must happen before any client learns that auth is enabled
        if self.answers.flush():
            self._work_left = True
        if member is not None:
            self._work_left = member.watches.flush() or self._work_left
        if batch:
            self.metrics.turns += 1
            self.metrics.turn.add(monotonic() - started)

    def _poll(self) -> _engine.Batch:
        """Waits for the next batch of input from the engine, or until the next timer is due.

        Acknowledgements that cannot commit anything yet are held back until more of them, or any other input, arrive.
        """
        timeout = 0.0 if self._work_left else max(0.0, self._next_tick - monotonic())
        member = self.member
        if member is None:
            return self.engine.poll(timeout)
        if member.replica.blocked:
            timeout = min(timeout, FULL_BUFFER_POLL_SECONDS)
        for due_at in (member.send_commit_at, member.history_purge.due_at):
            if due_at is not None:
                timeout = min(timeout, max(0.0, due_at - monotonic()))
        awaited = min(member.raft.missing_acknowledgements(), MAX_DEFERRED_FRAMES)
        return self.engine.poll(timeout, max(0, awaited - 1), DEFERRED_SECONDS)

    def _take(self, batch: _engine.Batch, now: float) -> None:
        for method, call_ids, messages, metadata in batch.unary:
            counters = self.metrics.method(method)
            counters.started += len(call_ids)
            counters.received += len(call_ids)
            try:
                self._unary(method, call_ids, messages, metadata, now)
            except REQUEST_FAULTS as error:
                if method in ADMIN_METHODS:
                    raise  # admin calls change the node's identity or state, and must not be left half done
                self._fault(error, method)
                self._reject(method, call_ids, INTERNAL_FAULT)
        for event in batch.events:
            self._take_event(event, now)
        if batch.peer:
            if self.member is not None:
                self.member.receive(batch.peer, now)
            elif self._discovery is not None:
                self._discovered(self._discovery, self._discovery.receive(batch.peer))

    def _take_event(self, event: tuple[Any, ...], now: float) -> None:
        try:
            self._event(event, now)
        except REQUEST_FAULTS as error:
            if event[0] not in _CLIENT_EVENTS:
                raise
            self._fault(error, event[0])
            self._fail_event_source(event)

    def _forget_cancelled(self) -> None:
        """Drops the queued writes of calls that their clients have cancelled."""
        if self.member is not None:
            self.member.writes.cancel(self._cancelled)
            if self._waiting_for_level or self.auth_gate.waiting:
                self._cancelled_while_waiting |= self._cancelled
        self._cancelled.clear()

    def _fault(self, error: Exception, number: int) -> None:
        """Logs an internal error that a request triggered, with its source location.

        The request's caller receives INTERNAL, and the node continues to serve other clients.
        """
        frames = traceback.extract_tb(error.__traceback__)[-4:]
        where = " ".join(f"{Path(frame.filename).name}:{frame.lineno}" for frame in frames)
        self.logger.error("a request could not be handled", error=repr(error), kind=number, where=where)

    def _fail_event_source(self, event: tuple[Any, ...]) -> None:
        """Fails the stream or HTTP request whose event could not be handled."""
        if event[0] == _engine.EV_HTTP:
            self.engine.http_reply(event[1], 500, "text/plain", b"internal error\n")
            return
        if self.member is not None:
            self.member.stream_closed(event[1])
        self.engine.stream_close(event[1], INTERNAL_FAULT.grpc_code, INTERNAL_FAULT.message)

    def _discovered(self, discovery: Discovery, identity: Identity | None) -> None:
        if identity is not None:
            discovery.close()
            self._discovery = None
            self.adopt_identity(identity)

    def _tick(self, now: float) -> None:
        """Runs the periodic work of one heartbeat interval. Ticks missed while the process was paused are skipped."""
        if now > self._next_tick + self._tick_seconds and self.member is not None and self.member.raft.is_leader:
            self.metrics.heartbeat_send_failures += 1  # etcd also counts heartbeats that a busy leader sends late
        self._next_tick = max(self._next_tick + self._tick_seconds, now)
        if self.member is not None:
            self.member.tick(now)
            self._capture_api_version(self.member.is_learner)
            self.cluster.tick()
            self.maintenance.tick(now)
            self.snapshot_save.tick()
            self.corruption.tick(now)
            if self.member.removed_from_cluster and not self.config.operated:
                self._exit_after_removal(now)
        elif self._discovery is not None:
            self._discovery.tick(now)
        if self._waiting_for_level:
            self._retry_waiting_for_level()
        elif self._cancelled_while_waiting and self.member is not None and not self.auth_gate.waiting:
            self._cancelled_while_waiting.clear()
        if self._health_streams:
            self._broadcast_health()
        self._client_limit.tick(now)

    def _exit_after_removal(self, now: float) -> None:
        """Stops a removed standalone member after `EXIT_DELAY_SECONDS`, so that pending responses are sent first.

        etcd members exit too. Clients that still have this address fail over only when nothing listens on it.
        """
        if not self._exit_at:
            self._exit_at = now + EXIT_DELAY_SECONDS
        elif now >= self._exit_at:
            self.logger.info("stopping", reason="removed from the cluster")
            self.stopping = True

    def _workers_done(self) -> None:
        while self.workers.failures:
            failure = self.workers.failures.popleft()
            if isinstance(failure, EntriesUnavailable):
                self.logger.warn("old entries cannot be read", error=str(failure))
            elif isinstance(failure, RequestFault):
                self._fault(failure.error, failure.method)
            elif isinstance(failure, Newer):
                raise failure
            else:
                raise Failure(f"a worker failed: {failure!r}") from failure
        while self.workers.done:
            self.workers.done.popleft()()

    def _forwarded(self, member: Member, now: float) -> None:
        requests, member.peers.requests = member.peers.requests, []
        for request in requests:
            call = PeerCall(request.connection, request.request_id, request.method, member.peers, request.user)
            if request.method == Method.HASH_KV:
                self.corruption.handle_hash_request(call, request.message, now)
                continue
            if request.method != Method.LEASE_KEEP_ALIVE and request.method not in self._for_leader:
                call.error(MALFORMED_REQUEST)
                continue
            method = BY_NUMBER[request.method]
            if method.level > member.feature_level:
                call.error(member.feature_level_error(method.rpc, method.level))
            elif method == Method.LEASE_KEEP_ALIVE:
                member.keep_alives.renew_forwarded(call, request.message, now)
            else:
                admitted = partial(self._serve_forwarded, call, request.message, now)
                self.auth_gate.admit(method, request.message, request.user, now, admitted)

    def _serve_forwarded(self, call: PeerCall, message: bytes, now: float, refusal: EtcdError | None) -> None:
        if refusal is not None:
            call.error(refusal)
        else:
            self._for_leader[call.method].dispatch(call, message, now)

    # -- unary calls --------------------------------------------------------------------------------------------------

    def _unary(
        self,
        method: int,
        call_ids: list[int],
        messages: list[bytes],
        metadata: list[_engine.Metadata] | None,
        now: float,
    ) -> None:
        if method not in ALWAYS_SERVED:
            refusal = self._refusal()
            if refusal is not None and not (refusal is REPLICA_LOADING and method == Method.AUTHENTICATE):
                self._reject(method, call_ids, refusal)
                return
            member = self.member
            assert member is not None
            if metadata is not None and not member.leader_id and not self._is_starting(now):
                requires_leader = [values is not None and values[HAS_LEADER] == b"true" for values in metadata]
                call_ids, messages, metadata = self._reject_flagged(
                    requires_leader, NO_LEADER, method, call_ids, messages, metadata
                )
            if member.is_learner and method != Method.STATUS:  # as in etcd, a learner also serves serializable ranges
                others = [method != Method.RANGE or not _is_serializable(message) for message in messages]
                for at, call_id in enumerate(call_ids):
                    if others[at]:
                        self._reject(method, [call_id], _learner_refusal(metadata[at] if metadata else None))
                call_ids, messages, metadata = _without(others, call_ids, messages, metadata)
            if not call_ids:
                return
            if member.feature_level < HIGHEST_LEVEL and member.feature_level < BY_NUMBER[method].level:
                self._wait_for_level(member, method, call_ids, messages, metadata, now)
                return
        if self.member is not None and self.member.store.accounts.enabled:
            self.auth_gate.dispatch(method, call_ids, messages, metadata, now)
        elif method in KEY_SPACE:
            self.kv.handle(method, call_ids, messages, now)
        else:
            self._serve_each(method, call_ids, messages, metadata, now, "")

    def _serve_calls(self, calls: CallBatch, now: float, user: str) -> None:
        """Serves authorized calls that all belong to `user`, which is empty for anonymous calls."""
        if calls.method in KEY_SPACE:
            current_user = self.auth_gate.current_user_of(calls, user)
            self.kv.handle(calls.method, calls.call_ids, calls.messages, now, user, current_user)
        else:
            self._serve_each(calls.method, calls.call_ids, calls.messages, calls.metadata, now, user)

    def _wait_for_level(
        self,
        member: Member,
        method: int,
        call_ids: list[int],
        messages: list[bytes],
        metadata: list[_engine.Metadata] | None,
        received_at: float,
    ) -> None:
        """Queues or rejects calls that require a higher feature level than the cluster has (L5).

        The calls wait if the level may rise at any moment, for at most the request timeout.
        """
        in_time = monotonic() < received_at + self.config.request_timeout_seconds
        if in_time and member.level_may_rise and len(self._waiting_for_level) < _MAX_WAITING_FOR_LEVEL:
            self._waiting_for_level.append((method, call_ids, messages, metadata, received_at))
        else:
            self._reject(method, call_ids, member.feature_level_error(BY_NUMBER[method].rpc, BY_NUMBER[method].level))

    def _retry_waiting_for_level(self) -> None:
        """Retries the calls that wait for a higher feature level. Some of them may be queued again."""
        early, self._waiting_for_level = self._waiting_for_level, []
        for method, call_ids, messages, metadata, received_at in early:
            self._retry(method, call_ids, messages, metadata, received_at)

    def _retry_identified(self, calls: CallBatch, received_at: float) -> None:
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
        if (
            self._cancelled_while_waiting
        ):  # skip cancelled calls, which could otherwise acquire a lock for a client that is gone
            cancelled = [call_id in self._cancelled_while_waiting for call_id in call_ids]
            self._cancelled_while_waiting.difference_update(call_ids)
            call_ids, messages, metadata = _without(cancelled, call_ids, messages, metadata)
            if not call_ids:
                return
        try:
            self._unary(method, call_ids, messages, metadata, received_at)
        except REQUEST_FAULTS as error:
            if method in ADMIN_METHODS:
                raise
            self._fault(error, method)
            self._reject(method, call_ids, INTERNAL_FAULT)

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
            call = ClientCall(call_id, method, self.answers, self.metrics, user)
            if method in ADMIN_METHODS:
                values = metadata[position] if metadata is not None else None
                self.admin.handle(call, message, values[AUTHORIZATION] if values else None, now)
            elif method == Method.HEALTH_CHECK:
                if (error := _health_request_error(message)) is None:
                    call.ok(self._health().SerializeToString())
                else:
                    call.error(error)
            else:
                self._services[method].dispatch(call, message, now)

    def _refusal(self) -> EtcdError | None:
        """Returns the error with which client requests are currently rejected, or None if clients are served."""
        if self.stopping:
            return STOPPED
        if self.member is None:
            return NOT_STARTED
        if self.member.removed_from_cluster:
            return WAS_REMOVED
        if self.member.store.follows and self.member.store.following.loading:
            return REPLICA_LOADING
        if not self.corruption.may_serve:
            return INITIAL_CHECK_PENDING
        return None if self.member.opened else NOT_OPEN

    def _reject(self, method: int, call_ids: Sequence[int], error: EtcdError) -> None:
        self.metrics.handled(method, error.grpc_code, len(call_ids))
        self.answers.errors([(call_id, error) for call_id in call_ids])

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
        self._reject(
            method, [call_id for call_id, is_refused in zip(call_ids, refused, strict=True) if is_refused], error
        )
        return _without(refused, call_ids, messages, metadata)

    # -- events -------------------------------------------------------------------------------------------------------

    def _event(self, event: tuple[Any, ...], now: float) -> None:
        kind, number = event[0], event[1]
        member = self.member
        if self._opening and number in self._opening and self._buffer_event(event):
            return
        if kind == _engine.EV_HTTP:
            self.probes.handle(number, event[2], event[3], now)
        elif kind == _engine.EV_STREAM_OPEN:
            self._stream_opened(number, event[2], event[3], now)
        elif kind == _engine.EV_STREAM_MESSAGE:
            if number in self._health_streams:
                self._health_requested(number, event[2])
            elif member is not None and not member.keep_alives.receive(number, event[2]):
                member.watches.receive(number, event[2])
                member.range_streams.receive(number, event[2], now)
                member.multi_step_calls.receive(number, event[2])
        elif kind == _engine.EV_STREAM_HALF_CLOSE:
            if member is not None:  # a watch stays open: its client has only finished sending requests
                member.range_streams.half_closed(number)
                member.multi_step_calls.half_closed(number)
                member.keep_alives.half_closed(number)
        elif kind == _engine.EV_STREAM_DRAINED:
            if member is not None:
                member.watches.drained(number)
                member.range_streams.drained(number)
                member.chunked_ranges.drained(number)
                member.multi_step_calls.drained(number)
        elif kind == _engine.EV_CANCELLED:
            self._health_streams.pop(number, None)
            if member is not None and not member.stream_closed(number):
                self._cancelled.add(number)
        elif member is not None:
            member.peers.handle(event)
        elif self._discovery is not None:
            self._discovery.handle(event)
        elif kind == _engine.EV_PEER_INBOUND:
            self.engine.peer_reject(number, b"this node has no identity yet")

    def _stream_opened(self, call_id: int, method: int, metadata: _engine.Metadata, now: float) -> None:
        self.metrics.method(method).started += 1
        if method == Method.HEALTH_WATCH:
            if len(self._health_streams) >= _MAX_HEALTH_WATCHES:
                self.engine.stream_close(call_id, 8, "raftkv: too many health streams")
            else:
                self._health_streams[call_id] = not self._healthy
            return
        refusal = self._refusal()
        member = self.member
        needs_leader = metadata is not None and metadata[HAS_LEADER] == b"true"
        if refusal is None and member is not None:
            if member.is_learner and method != Method.SNAPSHOT:
                refusal = _learner_refusal(metadata)
            elif member.feature_level < BY_NUMBER[method].level and not member.level_may_rise:
                refusal = member.feature_level_error(BY_NUMBER[method].rpc, BY_NUMBER[method].level)
            elif needs_leader and not member.leader_id and not self._is_starting(now):
                refusal = NO_LEADER
        if refusal is not None or member is None:
            self._reject_stream(call_id, method, refusal or NOT_STARTED)
            return
        self._opening[call_id] = []
        refusal_now = partial(self.auth_gate.refusal, method, metadata)
        opened = partial(self._open_stream, member, call_id, method, needs_leader, now, refusal_now)
        if method == Method.WATCH and needs_leader and not member.leader_id:
            # The read index also brings the store up to date, so that a watch "from now" does not start in the past.
            member.reads.add(partial(self._open_after_start, metadata, opened), now)
        else:
            self.auth_gate.open(method, metadata, now, opened)

    def _is_starting(self, now: float) -> bool:
        """Whether calls that require a leader wait for the first one. etcd does not serve at all before it has one."""
        return not self.metrics.leader_changes and now < self._member_since + self.config.request_timeout_seconds

    def _open_after_start(self, metadata: _engine.Metadata, opened: Opened, error: EtcdError | None) -> None:
        if error is None:
            self.auth_gate.open(Method.WATCH, metadata, monotonic(), opened)
        else:
            opened(b"", NO_LEADER)

    def _open_stream(
        self,
        member: Member,
        call_id: int,
        method: int,
        needs_leader: bool,
        now: float,
        refusal_now: Callable[[], EtcdError | None],
        token: bytes,
        refusal: EtcdError | None,
    ) -> None:
        """Opens or rejects a stream once its caller has been identified, and replays the events buffered for it."""
        events = self._opening.pop(call_id, None)
        if events is None:
            return  # the client has cancelled the stream
        if refusal is not None:
            self._reject_stream(call_id, method, refusal)
        elif method == Method.RANGE_STREAM:
            member.range_streams.open(call_id, needs_leader, token)
        elif method == Method.LEASE_KEEP_ALIVE:
            member.keep_alives.open(call_id, needs_leader, token)
        elif method == Method.OBSERVE:
            stream = ServerStream(call_id, method, self.engine, self.metrics)
            self.elections.observe(stream, needs_leader, member.store.accounts.sessions.user_of(token))
        elif method == Method.SNAPSHOT:
            self.snapshot_save.open(ServerStream(call_id, method, self.engine, self.metrics), needs_leader, refusal_now)
        else:
            member.watches.open(call_id, needs_leader, now, token)
        for event in events:
            self._take_event(event, now)

    def _reject_stream(self, call_id: int, method: int, error: EtcdError) -> None:
        self.metrics.handled(method, error.grpc_code)
        self.engine.stream_close(call_id, error.grpc_code, error.message)

    def _buffer_event(self, event: tuple[Any, ...]) -> bool:
        """Buffers or handles an event for a stream that is not open yet. Returns True if the event was consumed."""
        kind, number = event[0], event[1]
        if kind == _engine.EV_CANCELLED:
            del self._opening[number]
        elif kind not in (_engine.EV_STREAM_MESSAGE, _engine.EV_STREAM_HALF_CLOSE):
            return False
        elif len(self._opening[number]) < _MAX_BUFFERED_EVENTS:
            self._opening[number].append(event)
        else:
            del self._opening[number]
            self.engine.stream_close(number, TOO_MANY_REQUESTS.grpc_code, TOO_MANY_REQUESTS.message)
        return True

    # -- health -------------------------------------------------------------------------------------------------------

    @property
    def _healthy(self) -> bool:
        return self._refusal() is None

    def _health(self) -> health_pb2.HealthCheckResponse:
        response = health_pb2.HealthCheckResponse
        return response(status=response.SERVING if self._healthy else response.NOT_SERVING)

    def _health_requested(self, call_id: int, message: bytes) -> None:
        if _health_request_error(message) is None:
            self._send_health(call_id)
        else:
            self._health_streams[call_id] = None
            response = health_pb2.HealthCheckResponse
            self.engine.stream_send([(call_id, response(status=response.SERVICE_UNKNOWN).SerializeToString())])

    def _send_health(self, call_id: int) -> None:
        healthy = self._healthy
        if self._health_streams.get(call_id) not in (None, healthy):
            self._health_streams[call_id] = healthy
            self.engine.stream_send([(call_id, self._health().SerializeToString())])

    def _broadcast_health(self) -> None:
        for call_id in list(self._health_streams):
            self._send_health(call_id)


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


def _learner_refusal(metadata: _engine.Metadata) -> EtcdError:
    return learner_error(metadata[API_VERSION] if metadata is not None else None)


def _health_request_error(message: bytes) -> EtcdError | None:
    """Returns the error for an invalid health request, or None. As in etcd, only the whole server has a health
    status."""
    try:
        return UNKNOWN_SERVICE if health_pb2.HealthCheckRequest.FromString(message).service else None
    except DecodeError:
        return MALFORMED_REQUEST


def _is_serializable(message: bytes) -> bool:
    try:
        return bool(rpc_pb2.RangeRequest.FromString(message).serializable)
    except DecodeError:
        return False
