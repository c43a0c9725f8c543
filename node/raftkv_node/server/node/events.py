"""Dispatches the engine's events: HTTP requests, the events of client streams, and those of peer connections."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Any, Final

from raftkv_node import _engine
from raftkv_node.api.errors import NO_LEADER
from raftkv_node.api.methods import Method
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.clients import Client, Shares
from raftkv_node.server.fairness.queues import CALL_BYTES
from raftkv_node.server.node.availability import Availability, requires_leader
from raftkv_node.server.node.state import NodeState
from raftkv_node.server.request_logs.observer import RequestLogs
from raftkv_node.server.services.probes import Probes
from raftkv_node.server.streams.multi_step_calls import ServerStream
from raftkv_node.store.auth.checks import identified_user
from raftkv_node.store.errors import (
    TOO_MANY_REQUESTS,
    EtcdError,
)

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
MAX_BUFFERED_BYTES: Final = 8 << 20
"""Maximum memory of the requests on streams that are not open yet. A stream that exceeds its share is closed."""


class _Opening:
    """The events of a stream that waits for the member's start or for the auth gate."""

    def __init__(self) -> None:
        self.events: list[tuple[Any, ...]] = []
        self.client: Client = 0
        self.size_bytes = 0


class EventDispatcher:
    """Opens or rejects client streams, and passes each event to the component that owns its stream or connection."""

    def __init__(self, node: NodeState, probes: Probes, request_logs: RequestLogs) -> None:
        self._node = node
        self._health = node.health
        self._probes = probes
        self._request_logs = request_logs
        self.availability = Availability(node, self._close_streams)
        self.cancelled: set[int] = set()
        """The calls and streams that their clients cancelled in this turn."""
        self._opening: dict[int, _Opening] = {}
        self._buffered = Shares(node.queues.clients, MAX_BUFFERED_BYTES)

    def dispatch(self, event: tuple[Any, ...], now: float) -> None:
        """Handles one event. An internal error in a client's event fails only that stream or HTTP request."""
        try:
            self._handle(event, now)
        except Exception as error:
            if event[0] not in _CLIENT_EVENTS:
                raise
            if event[0] == _engine.EV_HTTP:
                self._node.contain(error, "http")
                self._node.engine.http_reply(event[1], 500, "text/plain", b"internal error\n")
            elif event[0] == _engine.EV_CALL_ENDED:
                self._node.contain(error, "request-logs")
            else:
                method, user = (event[2], "") if event[0] == _engine.EV_STREAM_OPEN else self._caller_of(event[1])
                self._close_streams([event[1]], self._node.contain(error, method, user))

    def _caller_of(self, call_id: int) -> tuple[int | str, str]:
        """Returns the method and the user of a stream, as far as they are known."""
        if call_id in self._health.streams:
            return int(Method.HEALTH_WATCH), ""
        caller = self._node.frontend.caller_of(call_id) if self._node.frontend is not None else None
        if caller is None:
            return "stream", ""
        return caller[0], caller[1]

    def _handle(self, event: tuple[Any, ...], now: float) -> None:
        kind, number = event[0], event[1]
        frontend = self._node.frontend
        if (
            self._opening
            and number in self._opening
            and kind in (_engine.EV_STREAM_MESSAGE, _engine.EV_STREAM_HALF_CLOSE)
        ):
            self._buffer(number, event)
        elif kind == _engine.EV_HTTP:
            self._probes.handle(number, event[2], event[3], now)
        elif kind == _engine.EV_STREAM_OPEN:
            self._stream_opened(number, event[2], event[3], now)
        elif kind == _engine.EV_STREAM_MESSAGE:
            if number in self._health.streams:
                self._health.receive(number, event[2])
            elif frontend is not None and not frontend.keep_alives.receive(number, event[2]):
                frontend.watches.receive(number, event[2])
                frontend.range_streams.receive(number, event[2], now)
                frontend.multi_step_calls.receive(number, event[2])
        elif kind == _engine.EV_STREAM_HALF_CLOSE:
            if frontend is not None:
                frontend.watches.half_closed(number)
                frontend.range_streams.half_closed(number)
                frontend.multi_step_calls.half_closed(number)
                frontend.keep_alives.half_closed(number)
        elif kind == _engine.EV_STREAM_DRAINED:
            if frontend is not None:
                frontend.watches.drained(number)
                frontend.range_streams.drained(number)
                frontend.chunked_ranges.drained(number)
                frontend.multi_step_calls.drained(number)
        elif kind == _engine.EV_CANCELLED:
            self._forget(number)
            self.cancelled.add(number)
        elif kind == _engine.EV_CALL_ENDED:
            self._request_logs.call_ended(event)
        elif self._node.member is not None:
            self._node.member.peers.handle(event)
        elif self._node.discovery is not None:
            self._node.discovery.handle(event)
        elif kind == _engine.EV_PEER_INBOUND:
            self._node.engine.peer_reject(number, b"this node has no identity yet")

    def _stream_opened(self, call_id: int, method: int, metadata: _engine.Metadata, now: float) -> None:
        self._node.metrics.method(method).started += 1
        if method == Method.HEALTH_WATCH:
            self._health.open(call_id)
        else:
            self._opening[call_id] = _Opening()
            self.admit_stream(Calls(method, [call_id], [b""], now, [metadata]))

    def admit_stream(self, stream: Calls) -> None:
        """Passes a new stream through the first two stages of a unary call, and opens it."""
        self._guarded(self._admit_stream, stream)

    def resume_request(self, request: Calls) -> None:
        """Handles a stream's request that has waited for its user's rate limit."""
        self._guarded(self._resume_request, request)

    def _guarded(self, step: Callable[..., None], stream: Calls, *arguments: object) -> None:
        """Runs a step that may follow a wait, and so be outside `dispatch`. An internal error fails only the stream."""
        try:
            step(stream, *arguments)
        except Exception as error:
            self._close_streams(stream.call_ids, self._node.contain(error, stream.method, stream.user))

    def _resume_request(self, request: Calls) -> None:
        assert self._node.frontend is not None
        if request.method == Method.WATCH:
            self._node.frontend.watches.resume(request.call_ids[0], request.messages[0])
        else:
            self._node.frontend.range_streams.resume(request.call_ids[0], request.messages[0], request.received_at)

    def _admit_stream(self, stream: Calls) -> None:
        member = self._node.member
        if not self.availability.admit(stream) or member is None:
            return
        if stream.method == Method.WATCH and requires_leader(stream.metadata_at(0)) and not member.leader_id:
            # The read index also brings the store up to date, so that a watch "from now" does not start in the past.
            member.reads.add(partial(self._guarded, self._identify, stream), stream.received_at)
        else:
            self._identify(stream, None)

    def _identify(self, stream: Calls, read_error: EtcdError | None) -> None:
        assert self._node.services is not None
        if read_error is None:
            opened = partial(self._guarded, self._open_stream, stream)
            self._node.services.auth_gate.open(stream.method, stream.metadata_at(0), monotonic(), opened)
        else:
            self._close_streams(stream.call_ids, NO_LEADER)

    def _open_stream(self, stream: Calls, token: bytes, refusal: EtcdError | None) -> None:
        """Opens or rejects a stream once its caller has been identified, and replays the events buffered for it."""
        node, frontend, services = self._node, self._node.frontend, self._node.services
        assert node.member is not None and frontend is not None and services is not None
        call_id, method, metadata = stream.call_ids[0], stream.method, stream.metadata_at(0)
        needs_leader = requires_leader(metadata)
        opening = self._take_opening(call_id)
        if opening is None:
            return  # the client has cancelled the stream
        if refusal is not None:
            self._close_streams([call_id], refusal)
        elif method == Method.RANGE_STREAM:
            frontend.range_streams.open(call_id, needs_leader, token)
        elif method == Method.LEASE_KEEP_ALIVE:
            frontend.keep_alives.open(call_id, needs_leader, token)
        elif method == Method.OBSERVE:
            user = stream.user = identified_user(node.member.store.accounts, token)
            services.elections.observe(
                ServerStream(call_id, method, node.engine, node.metrics, user), needs_leader, user
            )
        elif method == Method.SNAPSHOT:
            authorize = partial(services.auth_gate.refusal, method, metadata)
            services.snapshot_save.open(
                ServerStream(call_id, method, node.engine, node.metrics), needs_leader, authorize
            )
        else:
            frontend.watches.open(call_id, needs_leader, stream.received_at, token)
        if (login := services.auth_gate.login_of(method, metadata)) is not None:
            frontend.set_login(call_id, login)
        for event in opening.events:
            self.dispatch(event, stream.received_at)

    def _buffer(self, call_id: int, event: tuple[Any, ...]) -> None:
        """Keeps an event of a stream that is not open yet."""
        opening = self._opening[call_id]
        size_bytes = CALL_BYTES + (len(event[2]) if event[0] == _engine.EV_STREAM_MESSAGE else 0)
        if not opening.events:
            opening.client = self._node.queues.clients.of(call_id, "")
        if self._buffered.admits(opening.client, size_bytes):
            self._buffered.add(opening.client, size_bytes)
            opening.size_bytes += size_bytes
            opening.events.append(event)
        else:
            self._close_streams([call_id], TOO_MANY_REQUESTS)

    def _take_opening(self, call_id: int) -> _Opening | None:
        opening = self._opening.pop(call_id, None)
        if opening is not None:
            self._buffered.add(opening.client, -opening.size_bytes)
        return opening

    def _forget(self, call_id: int) -> None:
        self._take_opening(call_id)
        self._health.streams.pop(call_id, None)
        if self._node.frontend is not None:
            self._node.frontend.stream_closed(call_id)

    def _close_streams(self, call_ids: list[int], error: EtcdError) -> None:
        for call_id in call_ids:
            self._node.engine.stream_close(call_id, error.grpc_code, error.message)
            self._forget(call_id)
