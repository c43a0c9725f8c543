"""The gRPC channels to the members, for both executors.

A gRPC channel reconnects with the credentials that it was created with. Before a call that needs a new connection, the
pool therefore reads the TLS files, and replaces the channel if they have changed. A working connection is kept, because
the members may not accept the new files yet. A replaced channel may still have calls in flight, for example after a
GOAWAY, so it is closed only when they have finished.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any
from weakref import WeakSet

from raftkv_client.certificates import Certificates
from raftkv_client.connections import Tls, options
from raftkv_client.steps import Failure, Open, Send


def failure_of(error: Any) -> Failure:
    """Converts a gRPC error. A stopping etcd with TLS closes calls without a status, which gRPC reports as UNKNOWN."""
    code, text = error.code().name, error.details() or ""
    is_cut_off = code == "UNKNOWN" and text.startswith("Stream removed")
    return Failure("UNAVAILABLE" if is_cut_off else code, text)


class _Channel:
    """A gRPC channel with its credentials and its calls in flight."""

    def __init__(self, channel: Any, credentials: Any) -> None:
        self.grpc = channel
        self.credentials = credentials
        self.methods: dict[str, Any] = {}
        self.calls: WeakSet[Call] = WeakSet()
        """The references are weak, because an application may drop a watch without closing it."""
        self.has_responded = False
        """False from a connection attempt until the next response. gRPC repeats a failed attempt in the background."""


class Call:
    """One call, which keeps its channel open until `finish`."""

    def __init__(self, channel: _Channel) -> None:
        self._channel = channel
        channel.calls.add(self)

    def start(self, step: Send | Open) -> Any:
        """Invokes the gRPC method and returns its result."""
        channel = self._channel
        if step.method not in channel.methods:
            kind = channel.grpc.unary_stream if isinstance(step, Open) else channel.grpc.unary_unary
            channel.methods[step.method] = kind(f"/etcdserverpb.{step.method}")
        return channel.methods[step.method](step.message, timeout=step.timeout, metadata=step.metadata)

    def responded(self) -> None:
        self._channel.has_responded = True

    def finish(self) -> None:
        self._channel.calls.discard(self)


class Channels:
    """A thread-safe pool with one current channel for each member. `api` is the module `grpc` or `grpc.aio`.

    A channel is created on first use, because an asyncio channel is bound to the running loop. The executor closes the
    channels that the pool returns to it, because only asyncio has to await that.
    """

    def __init__(self, api: Any, is_connected: Callable[[Any], bool], targets: Sequence[str], tls: Tls | None) -> None:
        self._api = api
        self._is_connected = is_connected
        self._targets = targets
        self._options = options(tls)
        self._certificates = Certificates(tls) if tls else None
        self._current: dict[int, _Channel] = {}
        self._replaced: list[_Channel] = []
        self._closed = False
        self._lock = threading.RLock()  # A signal handler may use the client.

    def call(self, member: int) -> Call:
        """Reserves the member's channel for one call."""
        with self._lock:
            if self._closed:
                raise Failure("CANCELLED", "the client is closed")
            channel = self._current.get(member)
            if channel is not None and self._is_outdated(channel):
                self._replaced.append(channel)
                channel = None
            if channel is None:
                channel = self._current[member] = self._create(self._targets[member])
            return Call(channel)

    def _is_outdated(self, channel: _Channel) -> bool:
        if self._certificates is None or (channel.has_responded and self._is_connected(channel.grpc)):
            return False
        channel.has_responded = False
        return self._certificates.current() is not channel.credentials

    def _create(self, target: str) -> _Channel:
        if self._certificates is None:
            return _Channel(self._api.insecure_channel(target, options=self._options), None)
        credentials = self._certificates.current()
        return _Channel(self._api.secure_channel(target, credentials, options=self._options), credentials)

    def take_unused(self) -> list[Any]:
        """Removes and returns the replaced gRPC channels whose calls have finished."""
        if not self._replaced:
            return []
        with self._lock:
            unused = [channel for channel in self._replaced if not channel.calls]
            self._replaced = [channel for channel in self._replaced if channel not in unused]
            return [channel.grpc for channel in unused]

    def close(self) -> list[Any]:
        """Rejects further calls, and returns all gRPC channels."""
        with self._lock:
            self._closed = True
            return [channel.grpc for channel in (*self._current.values(), *self._replaced)]
