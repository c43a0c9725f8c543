"""Decides whether the source of a cutover has been stopped.

Until then a client may renew a lease at the source and hold a lock that the new cluster would give to another client.
Silence is no proof: a name that does not resolve, a timeout or a restart leaves the source alive. Nor is a refused
connection enough, because a Kubernetes Service without ready pods refuses new connections while established ones
continue. An endpoint therefore counts as closed only if a connection that this process held to it has ended, and every
address of the endpoint has refused connections ever since.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final
from urllib.parse import urlsplit

import grpc

from raftkv_node.remote.client import Access, Remote

_PROBE_TIMEOUT_SECONDS: Final = 1.0
_PROBE_INTERVAL_SECONDS: Final = 0.5
_REPORT_INTERVAL_SECONDS: Final = 10.0
_NO_ANSWER: Final = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


class Endpoint:
    """One client URL of the source, and a long-lived connection to it that stands for those of its clients."""

    def __init__(self, url: str, access: Access) -> None:
        self.url = url
        self._remote = Remote(replace(access, endpoints=(url,)))
        self._was_connected = False
        self.answers = False
        """Whether the last probe got a response."""

    def open_reason(self) -> str:
        """Returns the reason why the endpoint may still serve clients, or an empty string if it is closed right now."""
        code = self._call()
        self.answers = code not in _NO_ANSWER
        if self.answers:
            self._was_connected = True
            return "it answers"
        if code == grpc.StatusCode.DEADLINE_EXCEEDED:
            return "it does not answer in time"
        parts = urlsplit(self.url if "://" in self.url else f"http://{self.url}")
        address = (parts.hostname, parts.port or 2379)
        try:
            socket.create_connection(address, _PROBE_TIMEOUT_SECONDS, all_errors=True).close()
        except socket.gaierror:
            return "its name does not resolve"
        except ExceptionGroup as attempts:
            other = [error for error in attempts.exceptions if not isinstance(error, ConnectionRefusedError)]
            if other:
                return f"it cannot be reached: {other[0]}"
            return "" if self._was_connected else "it refuses connections, but this command never saw it stop"
        self._remote.close()  # The handshake may have failed. The next probe reads the TLS files again.
        return "it accepts connections"

    def _call(self) -> grpc.StatusCode:
        try:
            self._remote.channel().unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=_PROBE_TIMEOUT_SECONDS)
        except grpc.RpcError as error:
            return error.code()
        return grpc.StatusCode.OK


class ShutdownMonitor:
    """Watches all endpoints of the source."""

    def __init__(self, access: Access, closed_seconds: float, log: Callable[[str], None]) -> None:
        self._endpoints = [Endpoint(url, access) for url in access.endpoints]
        self._closed_seconds = closed_seconds
        self._log = log

    def open_reasons(self) -> list[str]:
        """Probes each endpoint. The first call opens the connections, so it must precede the fence."""
        return [
            f"{endpoint.url} ({open_reason})" for endpoint in self._endpoints if (open_reason := endpoint.open_reason())
        ]

    def probe(self, check: Callable[[str], None]) -> list[str]:
        """Returns `open_reasons`, after calling `check` with the URL of each endpoint that answers."""
        open_reasons = self.open_reasons()
        for endpoint in self._endpoints:
            if endpoint.answers:
                check(endpoint.url)
        return open_reasons

    def wait(self, check: Callable[[str], None] = lambda _url: None) -> None:
        """Probes until every endpoint has been closed for the configured time."""
        last_open_at = reported_at = time.monotonic()
        while True:
            open_reasons, now = self.probe(check), time.monotonic()
            if open_reasons:
                last_open_at = now
            left = self._closed_seconds - (now - last_open_at)
            if not open_reasons and left <= 0:
                return
            if now - reported_at >= _REPORT_INTERVAL_SECONDS:
                reported_at = now
                state = (
                    f"still open: {', '.join(open_reasons)}"
                    if open_reasons
                    else f"waiting {left:.0f} s more for a restart"
                )
                self._log(f"{state}. If the source is permanently stopped, confirm that with --source-is-closed")
            time.sleep(_PROBE_INTERVAL_SECONDS)
