"""Runs calls that take several steps and may wait for a long time between them, such as locks and elections.

Each call is written as a generator, so it reads like sequential code. It yields a *step*, which is a request to make or
an event to wait for, and receives the step's result. An error is raised at the `yield`. A waiting call costs a few kB
of memory and no CPU time.

If the client disconnects, `REQUEST_CANCELED` is raised where the call waits, so that it can undo its effects. A step
that writes is never cancelled, because only its result shows what has to be undone.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Final, Protocol, TypeAlias, TypeVar

from raftkv_node.server.fairness.clients import Client, Clients, Shares
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.client_streams import ClientStreams, StreamTransport, send_status
from raftkv_node.server.runtime.faults import contain
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.streams.watches import STREAM_QUEUE_HIGH_BYTES
from raftkv_node.store.errors import MALFORMED_REQUEST, REQUEST_CANCELED, RESOURCE_EXHAUSTED, EtcdError

RUNNING_CALL_BYTES: Final = 4 << 10
REQUEST_COPIES: Final = 8
"""The estimated memory of a call is a fixed part plus a multiple of its request, whose name becomes several keys."""
MAX_WAITING_BYTES: Final = 64 << 20
"""Memory of the calls in progress at which new calls that may block are rejected, unless their client has few."""
TOO_MANY_WAITING: Final = EtcdError(
    RESOURCE_EXHAUSTED, "raftkv: this member already has too many waiting lock and election calls; retry later"
)

T = TypeVar("T")
Resume: TypeAlias = Callable[[bytes | EtcdError], None]
"""Callback that receives a step's result. It is never called before the step has begun."""
Cancel: TypeAlias = Callable[[], None]
Step: TypeAlias = Callable[[Resume], Cancel | None]
"""Starts a step. Returns a function that cancels it, or None if it must not be cancelled."""
Steps: TypeAlias = Generator[Step, bytes, T]


class Call(Protocol):
    """The destination of a response: a unary call or a stream."""

    call_id: int
    method: int
    user: str

    def ok(self, message: bytes) -> None: ...
    def error(self, error: EtcdError) -> None: ...


class ServerStream:
    """A stream with one request and many responses, whose client may be slow."""

    def __init__(self, call_id: int, method: int, transport: StreamTransport, metrics: Metrics, user: str = "") -> None:
        self.call_id = call_id
        self.method = method
        self.user = user
        self._transport = transport
        self._metrics = metrics
        self._on_request: Resume | None = None
        self._on_drained: Resume | None = None
        self.was_drained = False
        """Whether the engine reported a drained queue while no step was waiting for that. The event can arrive before
        the result of the worker that sends."""

    def request(self, resume: Resume) -> Cancel:
        """Step that waits for the client's request."""
        self._on_request = resume
        return no_cleanup

    def capacity(self, resume: Resume) -> Cancel:
        """Step that waits until the client has read most of the data that was sent."""
        self._on_drained = resume
        return no_cleanup

    def receive(self, message: bytes | EtcdError) -> None:
        """Delivers the request, or an error if there will be none, to the waiting step. Further messages are
        ignored."""
        resume, self._on_request = self._on_request, None
        if resume is not None:
            self._metrics.method(self.method).received += 1
            resume(message)

    def drained(self) -> None:
        """Resumes the step that waits for capacity, after the engine has sent most of the stream's queue."""
        resume, self._on_drained = self._on_drained, None
        self.was_drained = resume is None
        if resume is not None:
            resume(b"")

    def send(self, message: bytes) -> bool:
        """Sends one response. Returns True if the stream's queue has capacity for more."""
        self._metrics.method(self.method).sent += 1
        return self._transport.stream_send([(self.call_id, message)])[0] < STREAM_QUEUE_HIGH_BYTES

    def send_all(self, messages: Sequence[bytes]) -> int:
        """Sends several responses from a worker thread. Returns the bytes then queued, or -1 if the client is gone."""
        self._metrics.method(self.method).sent += len(messages)
        return self._transport.stream_send([(self.call_id, message) for message in messages])[-1]

    def ok(self, _message: bytes) -> None:
        """Closes the stream with status OK."""
        send_status(self._transport, self.call_id, None)

    def error(self, error: EtcdError) -> None:
        """Closes the stream with `error`."""
        send_status(self._transport, self.call_id, error)


class _RunningCall:
    """The progress of one multi-step call."""

    __slots__ = ("call", "cancel_step", "client", "disconnected", "size_bytes", "step", "steps")

    def __init__(self, call: Call, client: Client, steps: Steps[bytes], size_bytes: int) -> None:
        self.call = call
        self.client = client
        self.steps = steps
        self.size_bytes = size_bytes
        self.step = 0
        """Number of the current step. The result of an earlier step is ignored."""
        self.cancel_step: Cancel | None = None
        self.disconnected = False
        """Whether the client has disconnected and the generator has not been notified yet."""


class MultiStepCalls(ClientStreams[_RunningCall]):
    """The multi-step calls in progress, by call ID. Runs on the event loop thread."""

    def __init__(self, workers: Workers, clients: Clients, max_bytes: int) -> None:
        super().__init__()
        self._workers = workers
        self._clients = clients
        self._shares = Shares(clients, min(max_bytes, MAX_WAITING_BYTES))

    def begin(
        self, call: Call, steps: Steps[bytes], *, may_wait: bool, needs_leader: bool = False, request_bytes: int = 0
    ) -> None:
        """Starts a client's call.

        The limit applies only if `may_wait` is set, because other calls, such as Unlock, release waiting ones.
        """
        client = self._clients.of(call.call_id, call.user)
        size_bytes = RUNNING_CALL_BYTES + REQUEST_COPIES * request_bytes
        if may_wait and not self._shares.admits(client, size_bytes):
            call.error(TOO_MANY_WAITING)
            return
        running = _RunningCall(call, client, steps, size_bytes)
        self._register(call.call_id, running, needs_leader)
        self._shares.add(client, size_bytes)
        self._resume(running, None)

    def abandon_except(self, method: int, error: EtcdError) -> None:
        """Ends the calls of all other methods with `error`."""
        for call_id, running in list(self._streams.items()):
            if running.call.method != method:
                self.end(call_id, error)

    def abandon_waiting(self, error: EtcdError) -> None:
        """Ends the calls that wait for a key to change. Only that step needs a cleanup, and the others finish soon."""
        for call_id, running in list(self._streams.items()):
            if running.cancel_step not in (None, no_cleanup):
                self.end(call_id, error)

    def _unregister(self, call_id: int) -> _RunningCall | None:
        running = super()._unregister(call_id)
        if running is not None:
            self._shares.add(running.client, -running.size_bytes)
        return running

    def _resume(self, running: _RunningCall, result: bytes | EtcdError | None) -> None:
        """Passes `result` to the call's generator, and starts its next step or finishes the call."""
        running.step += 1
        running.cancel_step = None
        try:
            if isinstance(result, EtcdError):
                step = running.steps.throw(result.fresh())
            else:
                step = next(running.steps) if result is None else running.steps.send(result)
            running.cancel_step = step(partial(self._step_finished, running, running.step))
        except StopIteration as stop:
            self._finish(running, stop.value)
        except EtcdError as error:
            self._finish(running, error)
        except Exception as error:
            self._finish(running, contain(self._workers, running.call.method, error, running.call.user))
        else:
            if running.disconnected:
                self._cancel(running)

    def _step_finished(self, running: _RunningCall, step: int, result: bytes | EtcdError) -> None:
        if step == running.step:
            self._resume(running, result)

    def _finish(self, running: _RunningCall, result: bytes | EtcdError) -> None:
        running.step += 1
        if self._streams.get(running.call.call_id) is running:
            self._unregister(running.call.call_id)
        if isinstance(result, EtcdError):
            running.call.error(result)
        else:
            running.call.ok(result)

    def _cancel(self, running: _RunningCall) -> None:
        """Cancels the current step and raises `REQUEST_CANCELED` in the call, if the step can be cancelled."""
        if running.cancel_step is not None:
            running.disconnected = False
            running.cancel_step()
            self._resume(running, REQUEST_CANCELED)

    def _closed_by_client(self, stream: _RunningCall) -> None:
        stream.disconnected = True
        self._cancel(stream)

    def _caller(self, stream: _RunningCall) -> tuple[int, str]:
        return int(stream.call.method), stream.call.user

    def _ended_by_server(self, call_id: int, stream: _RunningCall, error: EtcdError | None) -> None:
        """Stops the call. Its writes are not undone, so a client that retries elsewhere finds them."""
        if stream.cancel_step is not None:
            stream.cancel_step()
        stream.steps.close()
        self._finish(stream, b"" if error is None else error)

    def receive(self, call_id: int, message: bytes) -> None:
        """Delivers a client's message to its stream."""
        if (running := self._streams.get(call_id)) is None:
            return
        size_bytes = REQUEST_COPIES * len(message)
        if self._shares.admits(running.client, size_bytes):
            self._shares.add(running.client, size_bytes)
            running.size_bytes += size_bytes
            self._deliver(call_id, message)
        else:
            self.end(call_id, TOO_MANY_WAITING)

    def half_closed(self, call_id: int) -> None:
        """Handles a half-close by the client, which is an error if it has not sent a request."""
        self._deliver(call_id, MALFORMED_REQUEST)

    def _deliver(self, call_id: int, message: bytes | EtcdError) -> None:
        running = self._streams.get(call_id)
        if running is not None and isinstance(running.call, ServerStream):
            running.call.receive(message)

    def drained(self, call_id: int) -> None:
        """Notifies a stream that the engine has sent most of its queue."""
        running = self._streams.get(call_id)
        if running is not None and isinstance(running.call, ServerStream):
            running.call.drained()


def no_cleanup() -> None:
    """Does nothing. This is the cancel callback of a step that needs no cleanup."""
