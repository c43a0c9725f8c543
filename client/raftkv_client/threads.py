"""Executes the I/O steps of flows in the calling thread."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import grpc

from raftkv_client.channels import Call, Channels, failure_of
from raftkv_client.connections import Tls
from raftkv_client.steps import Failure, Flow, Open, Pause, Receive, Step

T = TypeVar("T")


class _Stream:
    """A response stream."""

    def __init__(self, call: Call, step: Open) -> None:
        self._call = call
        self._responses = call.start(step)

    def cancel(self) -> None:
        self._responses.cancel()
        self._call.finish()

    def cancelled(self) -> bool:
        return bool(self._responses.cancelled())

    def done(self) -> bool:
        return bool(self._responses.done())

    def read(self) -> Any:
        response = next(self._responses)
        self._call.responded()
        return response


def _is_connected(channel: Any) -> bool:
    """Returns whether a channel has a connection. The public API, `subscribe`, runs a polling thread per channel."""
    try:
        return bool(channel._channel.check_connectivity_state(False) == grpc.ChannelConnectivity.READY.value[0])
    except AttributeError:  # Tracing libraries wrap channels. Every call then checks the TLS files.
        return False


class Threads:
    """Holds the gRPC channels to all members and runs flows. It is usable from any thread."""

    def __init__(self, targets: Sequence[str], tls: Tls | None) -> None:
        self._channels = Channels(grpc, _is_connected, targets, tls)

    def close(self) -> None:
        for item in self._channels.close():
            item.close()

    def run(self, flow: Flow[T], pause: Callable[[float], object] = time.sleep) -> T:
        """Runs the flow to completion and returns its result. `pause` sleeps for at most the given seconds."""
        step = None
        try:
            step = next(flow)
            while True:
                try:
                    result = self._do(step, pause)
                except Failure as failure:
                    step = flow.throw(failure)
                else:
                    step = flow.send(result)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        except BaseException:
            if isinstance(step, Receive):  # KeyboardInterrupt may have discarded a response.
                step.stream.cancel()
            raise
        finally:
            flow.close()

    def _do(self, step: Step, pause: Callable[[float], object]) -> Any:
        if isinstance(step, Pause):
            return pause(step.seconds)
        for channel in self._channels.take_unused():
            channel.close()
        try:
            if isinstance(step, Receive):
                return step.stream.read()  # type: ignore[attr-defined]
            call = self._channels.call(step.member)
            if isinstance(step, Open):
                return _Stream(call, step)
            try:
                response = call.start(step)
                call.responded()
                return response
            finally:
                call.finish()
        except grpc.RpcError as error:
            raise failure_of(error) from None
        except StopIteration:
            raise Failure("UNAVAILABLE", "the member closed the stream") from None
        except ValueError as error:  # gRPC raises ValueError for a closed channel
            raise Failure("CANCELLED", str(error)) from None
