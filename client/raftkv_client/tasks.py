"""Executes the I/O steps of flows in an asyncio task."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, TypeVar

import grpc
import grpc.aio

from raftkv_client.channels import Call, Channels
from raftkv_client.connections import Tls
from raftkv_client.steps import Failure, Flow, Open, Pause, Receive, Send, Step

T = TypeVar("T")


class _Stream:
    """A response stream that survives the cancellation of a waiting task. gRPC itself would cancel the call."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._responses = call.start()
        self._reading: asyncio.Task[Any] | None = None

    def cancel(self) -> None:
        self._responses.cancel()
        self._call.finish()

    def cancelled(self) -> bool:
        return bool(self._responses.cancelled())

    def done(self) -> bool:
        return bool(self._responses.done())

    async def read(self) -> Any:
        while True:
            if self._reading is None:
                self._reading = asyncio.create_task(self._responses.read())
                # Retrieving the exception keeps asyncio from logging it if no task waits again.
                self._reading.add_done_callback(lambda task: task.cancelled() or task.exception())
            if self._reading.done():
                finished, self._reading = self._reading, None
                try:
                    response = finished.result()
                except grpc.aio.AioRpcError as error:
                    raise self._call.failed(error) from None
                self._call.responded()
                return response
            await asyncio.wait([self._reading])


def _is_connected(channel: Any) -> bool:
    return channel.get_state() is grpc.ChannelConnectivity.READY


class Tasks:
    """Holds the gRPC channels to all members and runs flows. It is bound to the event loop of its first call."""

    def __init__(self, targets: Sequence[str], tls: Tls | None) -> None:
        self._channels = Channels(grpc.aio, _is_connected, targets, tls)

    async def close(self) -> None:
        for item in self._channels.close():
            await item.close()

    async def run(self, flow: Flow[T]) -> T:
        """Runs the flow to completion and returns its result."""
        try:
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
        try:
            if isinstance(step, Receive):
                await self._close_unused()
                response = await step.stream.read()  # type: ignore[attr-defined]
                if response is grpc.aio.EOF:
                    raise Failure("UNAVAILABLE", "the member closed the stream")
                return response
            call = await self._reserve(step)
            if isinstance(step, Open):
                return _Stream(call)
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
