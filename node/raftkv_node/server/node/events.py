"""Dispatches the engine's events: HTTP requests, the events of client streams, and those of peer connections."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from raftkv_node import _engine
from raftkv_node.api.errors import AWAITS_AUTH, NO_LEADER
from raftkv_node.api.methods import BY_NUMBER, Method
from raftkv_node.server.member.member import Member
from raftkv_node.server.node.unary_calls import learner_refusal
from raftkv_node.server.runtime.faults import INTERNAL_FAULT, REQUEST_FAULTS
from raftkv_node.server.services.auth_gate import (
    HAS_LEADER,
    Opened,
)
from raftkv_node.server.services.corruption import STARTUP_WAIT_SECONDS
from raftkv_node.server.streams.multi_step_calls import ServerStream
from raftkv_node.store.errors import (
    TOO_MANY_REQUESTS,
    EtcdError,
)

if TYPE_CHECKING:
    from raftkv_node.server.node.node import Node

_CLIENT_EVENTS: Final = frozenset(
    {
        _engine.EV_HTTP,
        _engine.EV_STREAM_OPEN,
        _engine.EV_STREAM_MESSAGE,
        _engine.EV_STREAM_HALF_CLOSE,
        _engine.EV_STREAM_DRAINED,
        _engine.EV_CALL_ENDED,
    }
)
_MAX_BUFFERED_EVENTS: Final = 100
"""Maximum number of events buffered for a stream that is not open yet. A stream that exceeds it is closed."""
MAX_STARTING_BYTES: Final = 8 << 20
"""Maximum memory of the streams that wait for the initial corruption check, and of their requests."""
_EVENT_OVERHEAD_BYTES: Final = 512


class EventDispatcher:
    """Opens or rejects client streams, and passes each event to the component that owns its stream or connection."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._health = node.health
        self.cancelled: set[int] = set()
        """Unary calls that their clients cancelled in this turn."""
        self._opening: dict[int, list[tuple[Any, ...]]] = {}
        """Streams that are not open yet, with the events received on each in the meantime."""
        self._starting: dict[int, tuple[int, _engine.Metadata, float]] = {}
        """Streams that wait for the initial corruption check, as (method, metadata, deadline)."""
        self._starting_bytes = 0

    def tick(self, now: float) -> None:
        """Opens or rejects the streams that have waited for the initial corruption check."""
        for call_id, (method, metadata, deadline) in list(self._starting.items()):
            if now < deadline and self._awaits_check():
                return
            del self._starting[call_id]
            events = self._opening.pop(call_id, None)
            if events is not None:
                self._admit_stream(call_id, method, metadata, now)
                for event in events:
                    self.dispatch(event, now)
        self._starting_bytes = 0

    def _awaits_check(self) -> bool:
        return self._node.checks_for_corruption and self._node.is_about_to_serve()

    def _reserve_while_starting(self, size_bytes: int) -> bool:
        total_bytes = self._starting_bytes + _EVENT_OVERHEAD_BYTES + size_bytes
        if total_bytes > MAX_STARTING_BYTES:
            return False
        self._starting_bytes = total_bytes
        return True

    def dispatch(self, event: tuple[Any, ...], now: float) -> None:
        """Handles one event. An internal error in a client's event fails only that stream or HTTP request."""
        try:
            self._handle(event, now)
        except REQUEST_FAULTS as error:
            if event[0] not in _CLIENT_EVENTS:
                raise
            self._node.log_fault(error, event[0])
            self._fail_event_source(event)

    def _fail_event_source(self, event: tuple[Any, ...]) -> None:
        """Fails the stream or HTTP request whose event could not be handled."""
        if event[0] == _engine.EV_HTTP:
            self._node.engine.http_reply(event[1], 500, "text/plain", b"internal error\n")
            return
        if self._node.member is not None:
            self._node.member.stream_closed(event[1])
        self._node.engine.stream_close(event[1], INTERNAL_FAULT.grpc_code, INTERNAL_FAULT.message)

    def _handle(self, event: tuple[Any, ...], now: float) -> None:
        kind, number = event[0], event[1]
        member = self._node.member
        if self._opening and number in self._opening and self._buffer_event(event):
            return
        if kind == _engine.EV_HTTP:
            self._node.probes.handle(number, event[2], event[3], now)
        elif kind == _engine.EV_STREAM_OPEN:
            self._stream_opened(number, event[2], event[3], now)
        elif kind == _engine.EV_STREAM_MESSAGE:
            if number in self._health.streams:
                self._health.receive(number, event[2])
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
            self._health.streams.pop(number, None)
            if member is None or not member.stream_closed(number):
                self.cancelled.add(number)
        elif kind == _engine.EV_CALL_ENDED:
            self._node.request_logs.call_ended(event)
        elif member is not None:
            member.peers.handle(event)
        elif self._node.discovery is not None:
            self._node.discovery.handle(event)
        elif kind == _engine.EV_PEER_INBOUND:
            self._node.engine.peer_reject(number, b"this node has no identity yet")

    def _stream_opened(self, call_id: int, method: int, metadata: _engine.Metadata, now: float) -> None:
        self._node.metrics.method(method).started += 1
        if method == Method.HEALTH_WATCH:
            self._health.open(call_id)
        elif self._awaits_check() and self._reserve_while_starting(0):
            deadline = now + STARTUP_WAIT_SECONDS + self._node.config.request_timeout_seconds
            self._starting[call_id] = (method, metadata, deadline)
            self._opening[call_id] = []
        else:
            self._admit_stream(call_id, method, metadata, now)

    def _admit_stream(self, call_id: int, method: int, metadata: _engine.Metadata, now: float) -> None:
        refusal = self._node.refusal()
        member = self._node.member
        needs_leader = metadata is not None and metadata[HAS_LEADER] == b"true"
        if refusal is None and member is not None:
            if member.awaits_auth and not self._node.has_admin_token(metadata):
                refusal = AWAITS_AUTH
            elif member.is_learner and method != Method.SNAPSHOT:
                refusal = learner_refusal(metadata)
            elif member.feature_level < BY_NUMBER[method].level and not member.level_may_rise:
                refusal = member.feature_level_error(BY_NUMBER[method].rpc, BY_NUMBER[method].level)
            elif needs_leader and not member.leader_id and not self._node.is_starting(now):
                refusal = NO_LEADER
        if refusal is not None:
            self._reject_stream(call_id, method, refusal)
            return
        assert member is not None  # a node without an identity always has a refusal
        self._opening[call_id] = []
        refusal_now = partial(self._node.auth_gate.refusal, method, metadata)
        opened = partial(self._open_stream, member, call_id, method, needs_leader, now, refusal_now)
        if method == Method.WATCH and needs_leader and not member.leader_id:
            # The read index also brings the store up to date, so that a watch "from now" does not start in the past.
            member.reads.add(partial(self._open_after_start, metadata, opened), now)
        else:
            self._node.auth_gate.open(method, metadata, now, opened)

    def _open_after_start(self, metadata: _engine.Metadata, opened: Opened, error: EtcdError | None) -> None:
        if error is None:
            self._node.auth_gate.open(Method.WATCH, metadata, monotonic(), opened)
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
            user = member.store.accounts.sessions.user_of(token)
            stream = ServerStream(call_id, method, self._node.engine, self._node.metrics, user)
            self._node.elections.observe(stream, needs_leader, user)
        elif method == Method.SNAPSHOT:
            self._node.snapshot_save.open(
                ServerStream(call_id, method, self._node.engine, self._node.metrics), needs_leader, refusal_now
            )
        else:
            member.watches.open(call_id, needs_leader, now, token)
        for event in events:
            self.dispatch(event, now)

    def _reject_stream(self, call_id: int, method: int, error: EtcdError) -> None:
        self._node.engine.stream_close(call_id, error.grpc_code, error.message)

    def _buffer_event(self, event: tuple[Any, ...]) -> bool:
        """Buffers or handles an event for a stream that is not open yet. Returns True if the event was consumed."""
        kind, number = event[0], event[1]
        if kind == _engine.EV_CANCELLED:
            del self._opening[number]
        elif kind not in (_engine.EV_STREAM_MESSAGE, _engine.EV_STREAM_HALF_CLOSE):
            return False
        elif len(self._opening[number]) < _MAX_BUFFERED_EVENTS and (
            number not in self._starting
            or self._reserve_while_starting(len(event[2]) if kind == _engine.EV_STREAM_MESSAGE else 0)
        ):
            self._opening[number].append(event)
        else:
            del self._opening[number]
            self._node.engine.stream_close(number, TOO_MANY_REQUESTS.grpc_code, TOO_MANY_REQUESTS.message)
        return True
