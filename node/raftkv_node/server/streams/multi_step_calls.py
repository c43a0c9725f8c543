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

from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.faults import INTERNAL_FAULT, REQUEST_FAULTS, RequestFault
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.streams.watches import STREAM_QUEUE_HIGH_BYTES, StreamTransport
from raftkv_node.store.errors import MALFORMED_REQUEST, REQUEST_CANCELED, RESOURCE_EXHAUSTED, EtcdError

MAX_WAITING_CALLS: Final = 10_000
"""Number of calls in progress at which new calls that may block are rejected."""
TOO_MANY_WAITING: Final = EtcdError(
    RESOURCE_EXHAUSTED,
    f"raftkv: this member already has {MAX_WAITING_CALLS} waiting lock and election calls; retry later",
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

    def ok(self, message: bytes) -> None: ...
    def error(self, error: EtcdError) -> None: ...


class ServerStream:
    """A stream with one request and many responses, whose client may be slow."""

    def __init__(self, call_id: int, method: int, transport: StreamTransport, metrics: Metrics) -> None:
        self.call_id = call_id
        self.method = method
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
        self._close(0, "")

    def error(self, error: EtcdError) -> None:
        """Closes the stream with `error`."""
        self._close(error.grpc_code, error.message)

    def _close(self, code: int, text: str) -> None:
        self._metrics.handled(self.method, code)
        self._transport.stream_close(self.call_id, code, text)


class _RunningCall:
    """The progress of one stepped call."""

    __slots__ = ("call", "cancel_step", "disconnected", "needs_leader", "step", "steps")

    def __init__(self, call: Call, steps: Steps[bytes], needs_leader: bool) -> None:
        self.call = call
        self.steps = steps
        self.needs_leader = needs_leader
        self.step = 0
        """Number of the current step. The result of an earlier step is ignored."""
        self.cancel_step: Cancel | None = None
        self.disconnected = False
        """Whether the client has disconnected and the generator has not been notified yet."""


class MultiStepCalls:
    """The stepped calls in progress, by call ID. Runs on the event loop thread."""

    def __init__(self, workers: Workers) -> None:
        self._workers = workers
        self._running: dict[int, _RunningCall] = {}

    @property
    def count(self) -> int:
        """Number of calls in progress."""
        return len(self._running)

    def begin(self, call: Call, steps: Steps[bytes], *, may_wait: bool, needs_leader: bool = False) -> None:
        """Starts a client's call.

        The limit applies only if `may_wait` is set, because other calls, such as Unlock, release waiting ones.
        """
        if may_wait and len(self._running) >= MAX_WAITING_CALLS:
            call.error(TOO_MANY_WAITING)
            return
        running = self._running[call.call_id] = _RunningCall(call, steps, needs_leader)
        self._resume(running, None)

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
        except REQUEST_FAULTS as error:
            self._workers.failures.append(RequestFault(running.call.method, error))
            self._finish(running, INTERNAL_FAULT)
        else:
            if running.disconnected:
                self._cancel(running)

    def _step_finished(self, running: _RunningCall, step: int, result: bytes | EtcdError) -> None:
        if step == running.step:
            self._resume(running, result)

    def _finish(self, running: _RunningCall, result: bytes | EtcdError) -> None:
        running.step += 1
        if self._running.get(running.call.call_id) is running:
            del self._running[running.call.call_id]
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

    def closed(self, call_id: int) -> bool:
        """Cancels the call of a client that has disconnected. Returns True if it was a stepped call."""
        running = self._running.pop(call_id, None)
        if running is None:
            return False
        running.disconnected = True
        self._cancel(running)
        return True

    def receive(self, call_id: int, message: bytes) -> None:
        """Delivers a client's message to its stream."""
        self._deliver(call_id, message)

    def half_closed(self, call_id: int) -> None:
        """Handles a half-close by the client, which is an error if it has not sent a request."""
        self._deliver(call_id, MALFORMED_REQUEST)

    def _deliver(self, call_id: int, message: bytes | EtcdError) -> None:
        running = self._running.get(call_id)
        if running is not None and isinstance(running.call, ServerStream):
            running.call.receive(message)

    def drained(self, call_id: int) -> None:
        """Notifies a stream that the engine has sent most of its queue."""
        running = self._running.get(call_id)
        if running is not None and isinstance(running.call, ServerStream):
            running.call.drained()

    def cancel_without_leader(self, error: EtcdError) -> None:
        """Closes the streams whose clients require a leader."""
        for running in [candidate for candidate in self._running.values() if candidate.needs_leader]:
            self._abandon(running, error)

    def abandon(self, error: EtcdError) -> None:
        """Fails all calls with `error`. Their writes are not undone, so a client that retries elsewhere finds them."""
        for running in list(self._running.values()):
            self._abandon(running, error)

    def _abandon(self, running: _RunningCall, error: EtcdError) -> None:
        if running.cancel_step is not None:
            running.cancel_step()
        running.steps.close()
        self._finish(running, error)


def no_cleanup() -> None:
    """Does nothing. This is the cancel callback of a step that needs no cleanup."""
