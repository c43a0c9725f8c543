"""Executes the I/O steps of flows in the calling thread."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import grpc

from raftkv_client.connections import Tls, credentials, options
from raftkv_client.steps import Failure, Flow, Open, Pause, Receive, Send, Step

T = TypeVar("T")


class Threads:
    """Holds the gRPC channels to all members and runs flows. It is usable from any thread."""

    def __init__(self, targets: Sequence[str], tls: Tls | None) -> None:
        settings = options(tls)
        if tls is None:
            self._channels = [grpc.insecure_channel(item, settings) for item in targets]
        else:
            self._channels = [grpc.secure_channel(item, credentials(tls), settings) for item in targets]
        self._methods: dict[tuple[int, str, bool], Any] = {}

    def close(self) -> None:
        for item in self._channels:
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
        try:
            if isinstance(step, Receive):
                return next(step.stream)  # type: ignore[call-overload]
            method = self._method(step)
            return method(step.message, timeout=step.timeout, metadata=step.metadata)
        except grpc.RpcError as error:
            raise Failure(error.code().name, error.details() or "") from None
        except StopIteration:
            raise Failure("UNAVAILABLE", "the member closed the stream") from None
        except ValueError as error:  # gRPC raises ValueError for a closed channel
            raise Failure("CANCELLED", str(error)) from None

    def _method(self, step: Send | Open) -> Any:
        streaming = isinstance(step, Open)
        known = self._methods.get((step.member, step.method, streaming))
        if known is None:
            channel = self._channels[step.member]
            kind = channel.unary_stream if streaming else channel.unary_unary
            known = self._methods[step.member, step.method, streaming] = kind(f"/etcdserverpb.{step.method}")
        return known
