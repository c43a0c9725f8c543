"""The lifecycle that all client streams share: watches, keep-alives, range streams and multi-step calls.

A stream is registered under its call ID, and ends exactly once, in one of two ways. Either the server ends it and sends
a status (`end`), or the engine reports that the client has closed it (`closed`). In both cases the stream is first
removed from the registry, so later events for its call ID are ignored.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Generic, Protocol, TypeVar

from mypy_extensions import mypyc_attr

from raftkv_node.store.auth.stream_login import StreamLogin
from raftkv_node.store.errors import EtcdError

State = TypeVar("State")


class StreamTransport(Protocol):
    """The part of the engine that streams need."""

    def stream_send(self, messages: Sequence[tuple[int, bytes]]) -> list[int]: ...
    def stream_send_part(self, call_id: int, message_bytes: int, part: bytes) -> int: ...
    def streams_queued_bytes(self) -> int: ...
    def stream_close(self, call_id: int, code: int, message: str) -> None: ...


def send_status(transport: StreamTransport, call_id: int, error: EtcdError | None) -> None:
    """Closes a stream in the engine with `error` or with status OK."""
    code, text = (error.grpc_code, error.message) if error is not None else (0, "")
    transport.stream_close(call_id, code, text)


@mypyc_attr(allow_interpreted_subclasses=True)
class ClientStreams(Generic[State]):
    """Base class that holds the open streams of one kind, by call ID. Runs on the event loop thread."""

    def __init__(self) -> None:
        self._streams: dict[int, State] = {}
        self._needing_leader: set[int] = set()
        self.logins: dict[int, StreamLogin] = {}
        """The login of each stream that has one."""

    @property
    def count(self) -> int:
        """Number of open streams."""
        return len(self._streams)

    def caller_of(self, call_id: int) -> tuple[int, str] | None:
        """Returns the method and the user of a stream, or None if it is not one of these streams."""
        stream = self._streams.get(call_id)
        return None if stream is None else self._caller(stream)

    def set_login(self, call_id: int, login: StreamLogin) -> None:
        """Records the login with which a stream was opened. Ignores an unknown call ID."""
        if call_id in self._streams:
            self.logins[call_id] = login

    def end(self, call_id: int, error: EtcdError | None = None) -> None:
        """Closes a stream from the server side, with `error` or with status OK. Ignores an unknown call ID."""
        stream = self._unregister(call_id)
        if stream is not None:
            self._ended_by_server(call_id, stream, error)

    def closed(self, call_id: int) -> bool:
        """Handles a stream that its client has closed. Returns True if it was one of these streams."""
        stream = self._unregister(call_id)
        if stream is None:
            return False
        self._closed_by_client(stream)
        return True

    def cancel_without_leader(self, error: EtcdError) -> None:
        """Closes the streams whose clients require a leader."""
        for call_id in list(self._needing_leader):
            self.end(call_id, error)

    def abandon(self, error: EtcdError) -> None:
        """Closes all streams with `error`."""
        for call_id in list(self._streams):
            self.end(call_id, error)

    def _register(self, call_id: int, stream: State, needs_leader: bool) -> None:
        self._streams[call_id] = stream
        if needs_leader:
            self._needing_leader.add(call_id)

    def _unregister(self, call_id: int) -> State | None:
        self._needing_leader.discard(call_id)
        self.logins.pop(call_id, None)
        return self._streams.pop(call_id, None)

    def _caller(self, stream: State) -> tuple[int, str]:
        raise NotImplementedError

    def _ended_by_server(self, call_id: int, stream: State, error: EtcdError | None) -> None:
        """Releases the stream's resources and sends its status. Every subclass implements this."""
        raise NotImplementedError

    def _closed_by_client(self, stream: State) -> None:
        """Releases the stream's resources. The default does nothing."""
