"""The I/O steps that the client logic yields, so that one implementation serves both threads and asyncio.

A flow is a generator that yields one step at a time. The executor (`threads` or `tasks`) performs the step and sends
the result back into the generator. If a call fails, the executor throws a `Failure` into the generator instead.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any, Protocol, TypeAlias, TypeVar, runtime_checkable

T = TypeVar("T")
Metadata: TypeAlias = tuple[tuple[str, str], ...]

FAILOVER_CODES = ("UNAVAILABLE", "DEADLINE_EXCEEDED")
"""Status codes after which another member may be able to serve the request."""
NOT_CONNECTED = "failed to connect to all addresses"
"""Prefix of gRPC's error message for a call that was not sent, because the attempt to connect has failed."""


class Stream(Protocol):
    """A call with a stream of responses.

    If a wait is interrupted, the executor either keeps the response for the next wait or cancels the call.
    """

    def cancel(self) -> object: ...

    def cancelled(self) -> bool: ...

    def done(self) -> bool: ...


@runtime_checkable
class BackgroundStream(Stream, Protocol):
    """A stream that continues to receive a response after the wait for it was interrupted."""

    def cancel_after_response(self) -> None:
        """Cancels the call once that response has arrived, unless a wait begins first. The next wait returns it."""


@dataclass(frozen=True, slots=True)
class Send:
    """A step that sends a unary request to a member. Its result is the response."""

    member: int
    method: str
    message: bytes
    metadata: Metadata
    timeout: float | None


@dataclass(frozen=True, slots=True)
class Open:
    """A step that starts a server-streaming call. Its result is the stream, which may not be connected yet."""

    member: int
    method: str
    message: bytes
    metadata: Metadata
    timeout: float | None


@dataclass(frozen=True, slots=True)
class Receive:
    """A step that waits for the next response on a stream."""

    stream: Stream


@dataclass(frozen=True, slots=True)
class Pause:
    """A step that sleeps for `seconds`."""

    seconds: float


@dataclass(frozen=True, slots=True)
class Wait:
    """A step that waits until `is_done` returns True, until a listener is called, or for at most `seconds`.

    The executor adds its own callback to `listeners` before it calls `is_done`, so that it misses no notification.
    """

    listeners: set[Callable[[], object]]
    is_done: Callable[[], bool]
    seconds: float


Step: TypeAlias = Send | Open | Receive | Pause | Wait
Flow: TypeAlias = Generator[Step, Any, T]


class Failure(Exception):
    """A failed gRPC call, with the name of its status code and its error message."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(code, text)
        self.code = code
        self.text = text
