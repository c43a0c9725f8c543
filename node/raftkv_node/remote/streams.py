"""Reads a response stream of any length, with a timeout for each response."""

from __future__ import annotations

import threading
import time
from collections.abc import Generator
from typing import Any, Final

import grpc

from raftkv_node.util.threads import side_job

SNAPSHOT_STALL_SECONDS: Final = 120.0
"""Timeout for each part of a snapshot, in addition to the time that a scan of the member's database may take."""


class Stalled(grpc.RpcError):  # type: ignore[misc]
    """A stream delivered no response in time. It has the interface of a failed call."""

    def code(self) -> grpc.StatusCode:
        return grpc.StatusCode.DEADLINE_EXCEEDED

    def details(self) -> str:
        return str(self)


def responses(call: Any, stall_seconds: float) -> Generator[Any, None, None]:
    """Yields the responses of a call, and cancels the call when the generator is closed.

    Raises `Stalled` after waiting `stall_seconds` for a response. Keepalive pings do not detect a member that is alive
    but makes no progress, for example because its volume hangs.
    """
    finished, stalled = threading.Event(), threading.Event()
    waiting_since: float | None = time.monotonic()

    def cancel_if_stalled() -> None:
        while not finished.wait(stall_seconds / 10):
            if (since := waiting_since) is not None and time.monotonic() - since >= stall_seconds:
                stalled.set()
                call.cancel()

    side_job("stream-timeout", cancel_if_stalled).start()
    try:
        for response in call:
            waiting_since = None
            yield response
            waiting_since = time.monotonic()
    except grpc.RpcError as error:
        if stalled.is_set():
            raise Stalled(f"the member sent no data for {stall_seconds:g} s") from error
        raise
    finally:
        finished.set()
        call.cancel()
