"""Executes the I/O steps of flows in the calling thread."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import grpc

from raftkv_client.channels import Call, Channels, failure_of
from raftkv_client.connections import Tls
from raftkv_client.steps import Failure, Flow, Open, Pause, Receive, Send, Step, Wait

T = TypeVar("T")


class _Stream:
    """A response stream."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._responses = call.start()

    def cancel(self) -> None:
        self._responses.cancel()
        self._call.finish()

    def cancelled(self) -> bool:
        return bool(self._responses.cancelled())

    def done(self) -> bool:
        return bool(self._responses.done())

    def read(self) -> Any:
        try:
            response = next(self._responses)
        except grpc.RpcError as error:
            raise self._call.failed(error) from None
        self._call.responded()
        return response


def _wait(step: Wait) -> None:
    notified = threading.Event()
    try:
        step.listeners.add(notified.set)
        if not step.is_done():
            notified.wait(min(step.seconds, threading.TIMEOUT_MAX))
    finally:
        step.listeners.discard(notified.set)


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
        if isinstance(step, Wait):
            return _wait(step)
        try:
            if isinstance(step, Receive):
                self._close_unused()
                return step.stream.read()  # type: ignore[attr-defined]
            call = self._reserve(step)
            if isinstance(step, Open):
                return _Stream(call)
            try:
                response = call.start()
                call.responded()
                return response
            except grpc.RpcError as error:
                raise call.failed(error) from None
            finally:
                call.finish()
                self._close_unused()
        except grpc.RpcError as error:
            raise failure_of(error) from None
        except StopIteration:
            raise Failure("UNAVAILABLE", "the member closed the stream") from None
        except ValueError as error:  # gRPC raises ValueError for a closed channel
            raise Failure("CANCELLED", str(error)) from None

    def _reserve(self, step: Send | Open) -> Call:
        try:
            return self.run(self._channels.call(step))
        finally:
            self._close_unused()

    def _close_unused(self) -> None:
        for channel in self._channels.take_unused():
            channel.close()
