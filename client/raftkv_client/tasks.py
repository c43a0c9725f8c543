"""Executes the I/O steps of flows in an asyncio task.

A cancelled task cannot clean up by itself. It may be cancelled again, and AnyIO, on which Starlette and FastAPI run,
cancels each of its later `await`s. A cleanup that needs a request therefore runs in a task of its own.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Coroutine, Sequence
from typing import Any, TypeVar

import grpc
import grpc.aio

from raftkv_client.channels import Call, Channels
from raftkv_client.connections import Tls
from raftkv_client.forks import Owner
from raftkv_client.steps import Failure, Flow, Open, Pause, Receive, Send, Step, Wait

T = TypeVar("T")
UNWIND_SECONDS = 0.01
"""Time for tasks that were cancelled just before their client is closed to run and begin their cleanups."""


class _Stream:
    """A response stream that survives the cancellation of a waiting task. gRPC itself would cancel the call."""

    def __init__(self, tasks: Tasks, call: Call) -> None:
        self._tasks = tasks
        self._call = call
        self._responses = call.start()
        self._reading: asyncio.Task[Any] | None = None
        self._is_last_read = False

    def cancel(self) -> None:
        self._responses.cancel()
        self._call.finish()

    def cancel_after_response(self) -> None:
        self._is_last_read = True
        if self._reading is None or self._reading.done():
            self.cancel()

    def cancelled(self) -> bool:
        has_response = self._is_last_read and self._reading is not None
        return bool(self._responses.cancelled()) and not has_response

    def done(self) -> bool:
        return bool(self._responses.done())

    async def read(self) -> Any:
        self._is_last_read = False
        while True:
            if self._reading is None:
                self._reading = self._tasks.start(self._receive())
            if self._reading.done():
                finished, self._reading = self._reading, None
                if finished.cancelled():
                    raise Failure("CANCELLED", "the call was cancelled")
                return finished.result()
            await asyncio.wait([self._reading])

    async def _receive(self) -> Any:
        try:
            response = await self._responses.read()
        except grpc.aio.AioRpcError as error:
            raise self._call.failed(error) from None
        finally:
            if self._is_last_read:
                self.cancel()
        self._call.responded()
        return response


def _is_connected(channel: Any) -> bool:
    return channel.get_state() is grpc.ChannelConnectivity.READY


async def _wait(step: Wait) -> None:
    notified = asyncio.Event()
    timer = None if step.seconds == math.inf else asyncio.get_running_loop().call_later(step.seconds, notified.set)
    try:
        step.listeners.add(notified.set)
        if not step.is_done():
            await notified.wait()
    finally:
        step.listeners.discard(notified.set)
        if timer is not None:
            timer.cancel()


async def _wait_despite_cancellation(tasks: set[asyncio.Task[Any]], seconds: float) -> None:
    """Waits until the tasks in a set are done, for at most `seconds`. A cancellation is raised afterwards."""
    deadline = time.monotonic() + seconds
    cancellation = None
    while not all(task.done() for task in tasks) and (left := deadline - time.monotonic()) > 0:
        try:
            await asyncio.wait(tasks, timeout=left)
        except asyncio.CancelledError as error:
            cancellation = cancellation or error
    if cancellation is not None:
        raise cancellation


def _add(tasks: set[asyncio.Task[Any]], task: asyncio.Task[Any]) -> None:
    tasks.add(task)
    task.add_done_callback(tasks.discard)


class Tasks:
    """Holds the gRPC channels and the background tasks, and runs flows. It is bound to the loop of its first call."""

    def __init__(self, targets: Sequence[str], tls: Tls | None) -> None:
        self._channels = Channels(grpc.aio, _is_connected, targets, tls)
        self._running: set[asyncio.Task[Any]] = set()
        """All background tasks. The event loop itself refers to them only weakly."""
        self._endless: set[asyncio.Task[Any]] = set()
        self._cleanups: set[asyncio.Task[Any]] = set()
        self.event_loop: asyncio.AbstractEventLoop | None = None
        """The event loop of the streams, or None before the first stream."""
        self.closed = False
        self.owner = Owner("the asyncio client")

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts a task that continues if its waiter is cancelled. It fails when the channels are closed."""
        _add(self._running, task := asyncio.create_task(work))
        # Retrieving the exception keeps asyncio from logging it if no task waits again.
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        return task

    def start_endless(self, flow: Flow[T], name: str) -> asyncio.Task[T]:
        """Starts a task that `close` cancels."""
        _add(self._running, task := asyncio.create_task(self.run(flow), name=name))
        _add(self._endless, task)
        return task

    def start_cleanup(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Starts a task for which `finish_cleanups` waits."""
        _add(self._running, task := asyncio.create_task(work, name="raftkv-cleanup"))
        _add(self._cleanups, task)
        return task

    async def finish_cleanups(self, seconds: float) -> None:
        """Waits at most `seconds`. A cancellation does not shorten the wait, because the process may exit next."""
        try:
            if self._running:  # An open lease has a background task.
                await _wait_despite_cancellation({self.start(asyncio.sleep(UNWIND_SECONDS))}, seconds)
        finally:
            await _wait_despite_cancellation(self._cleanups, seconds)

    async def close(self, seconds: float) -> None:
        """Closes the channels, and waits at most `seconds` until the background tasks have ended."""
        self.closed = True
        for task in self._endless:
            task.cancel()
        for item in self._channels.close():
            await item.close()
        await _wait_despite_cancellation(self._running, seconds)

    async def run(self, flow: Flow[T]) -> T:
        """Runs the flow to completion and returns its result."""
        try:
            self.owner.opened()
            step = next(flow)
            while True:
                try:
                    result = await self._do(step)
                except Failure as failure:
                    step = flow.throw(failure)
                else:
                    step = flow.send(result)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        finally:
            flow.close()

    async def _do(self, step: Step) -> Any:
        if isinstance(step, Pause):
            return await asyncio.sleep(step.seconds)
        if isinstance(step, Wait):
            return await _wait(step)
        try:
            if isinstance(step, Receive):
                await self._close_unused()
                response = await step.stream.read()  # type: ignore[attr-defined]
                if response is grpc.aio.EOF:
                    raise Failure("UNAVAILABLE", "the member closed the stream")
                return response
            call = await self._reserve(step)
            if isinstance(step, Open):
                self.event_loop = asyncio.get_running_loop()
                return _Stream(self, call)
            try:
                response = await call.start()
                call.responded()
                return response
            except grpc.aio.AioRpcError as error:
                raise call.failed(error) from None
            finally:
                call.finish()
                await self._close_unused()
        except grpc.aio.UsageError as error:  # the channel is closed
            raise Failure("CANCELLED", str(error)) from None
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
            # The task was not cancelled, so the client cancelled the gRPC call itself.
            raise Failure("CANCELLED", "the call was cancelled") from None

    async def _reserve(self, step: Send | Open) -> Call:
        try:
            return await self.run(self._channels.call(step))
        finally:
            await self._close_unused()

    async def _close_unused(self) -> None:
        """Closes the replaced channels. That does not suspend the task, so a cancellation cannot interrupt it."""
        for channel in self._channels.take_unused():
            await channel.close()
