"""Executes the I/O steps of flows in an asyncio task."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, TypeVar

import grpc
import grpc.aio

from raftkv_client.connections import Tls, credentials, options
from raftkv_client.steps import Failure, Flow, Open, Pause, Receive, Send, Step

T = TypeVar("T")


class _Stream:
    """A response stream that survives the cancellation of a waiting task. gRPC itself would cancel the call."""

    def __init__(self, call: Any) -> None:
        self._call = call
        self._reading: asyncio.Task[Any] | None = None

    def cancel(self) -> None:
        self._call.cancel()

    def cancelled(self) -> bool:
        return bool(self._call.cancelled())

    async def read(self) -> Any:
        while True:
            if self._reading is None:
                self._reading = asyncio.create_task(self._call.read())
                # Retrieving the exception keeps asyncio from logging it if no task waits again.
                self._reading.add_done_callback(lambda task: task.cancelled() or task.exception())
            if self._reading.done():
                finished, self._reading = self._reading, None
                return finished.result()
            await asyncio.wait([self._reading])


class Tasks:
    """Holds the gRPC channels to all members and runs flows. It is bound to the event loop of its first call."""

    def __init__(self, targets: Sequence[str], tls: Tls | None) -> None:
        self._targets = targets
        self._options = options(tls)
        self._credentials = credentials(tls) if tls else None
        self._channels: dict[int, Any] = {}
        self._methods: dict[tuple[int, str, bool], Any] = {}

    async def close(self) -> None:
        for item in self._channels.values():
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
                response = await step.stream.read()  # type: ignore[attr-defined]
                if response is grpc.aio.EOF:
                    raise Failure("UNAVAILABLE", "the member closed the stream")
                return response
            call = self._method(step)(step.message, timeout=step.timeout, metadata=step.metadata)
            return _Stream(call) if isinstance(step, Open) else await call
        except grpc.aio.AioRpcError as error:
            raise Failure(error.code().name, error.details() or "") from None
        except grpc.aio.UsageError as error:  # the channel is closed
            raise Failure("CANCELLED", str(error)) from None
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
            # The task was not cancelled, so the client cancelled the gRPC call itself.
            raise Failure("CANCELLED", "the call was cancelled") from None

    def _method(self, step: Send | Open) -> Any:
        streaming = isinstance(step, Open)
        known = self._methods.get((step.member, step.method, streaming))
        if known is None:
            channel = self._channel(step.member)
            kind = channel.unary_stream if streaming else channel.unary_unary
            known = self._methods[step.member, step.method, streaming] = kind(f"/etcdserverpb.{step.method}")
        return known

    def _channel(self, member: int) -> Any:
        """Returns the member's channel. It is created on first use, because a channel is bound to the running loop."""
        if member not in self._channels:
            target = self._targets[member]
            if self._credentials is None:
                self._channels[member] = grpc.aio.insecure_channel(target, options=self._options)
            else:
                self._channels[member] = grpc.aio.secure_channel(target, self._credentials, options=self._options)
        return self._channels[member]
