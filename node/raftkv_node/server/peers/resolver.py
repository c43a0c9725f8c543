"""Resolves a member's host name to the address that the engine connects to.

With ``dns``, the engine resolves the name itself for each connection attempt, off the event loop thread. With
``hosts-file:PATH``, names come from a file in the format of ``/etc/hosts``, which is reread when it changes. A name
that is not in the file has no address yet. The playground's pods find each other this way.

Address hints take precedence over both. Cluster DNS serves the address of a deleted pod for up to 30 seconds, so the
operator sends the pods' current addresses with each ``Describe`` call. A wrong hint only delays a connection, as a
stale DNS record does: the hello checks the peer's identity, and TLS still verifies the host name. Hints expire, so
members never depend on the operator.
"""

from __future__ import annotations

import ipaddress
import time
from collections.abc import Callable, Mapping
from itertools import islice
from pathlib import Path
from typing import Final

from raftkv_node.util.addresses import HOSTS_FILE, HOSTS_FILE_MAX_BYTES, parse_hosts

HINT_LIFETIME_SECONDS: Final = 15.0
"""Longer than the operator's polling interval, and shorter than the usual DNS cache time."""
MAX_HINTS: Final = 256


class Resolver:
    """The default resolver. Unless there is a hint, it passes the name to the engine for system name resolution."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._hints: dict[str, str] = {}
        self._hints_expire_at = 0.0

    def set_hints(self, addresses: Mapping[str, str]) -> None:
        """Replaces the hints, which map host names to IP addresses. Entries with an invalid address are ignored."""
        self._hints = {host.lower(): ip for host, ip in islice(addresses.items(), MAX_HINTS) if _is_ip_address(ip)}
        self._hints_expire_at = self._clock() + HINT_LIFETIME_SECONDS

    def address(self, host: str) -> str | None:
        """Returns the address or name to connect to for `host`, or None if it has no address yet."""
        hint = self._hints.get(host.lower())
        return hint if hint is not None and self._clock() < self._hints_expire_at else self._look_up(host)

    def _look_up(self, host: str) -> str | None:
        return host


class HostsFileResolver(Resolver):
    """Resolves names from a hosts file. Each lookup stats the file, so it is meant for ticks, not for each message."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self._path = path
        self._stamp: tuple[int, int, int] | None = None
        self._addresses: dict[str, str] = {}

    def _look_up(self, host: str) -> str | None:
        if _is_ip_address(host):
            return host
        self._refresh()
        return self._addresses.get(host.lower())

    def _refresh(self) -> None:
        try:
            status = self._path.stat()
            stamp = (status.st_ino, status.st_mtime_ns, status.st_size)
            if stamp == self._stamp or status.st_size > HOSTS_FILE_MAX_BYTES:
                return
            text = self._path.read_text(errors="replace")
        except OSError:
            return
        self._addresses = parse_hosts(text)
        self._stamp = stamp


def _is_ip_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def make_resolver(text: str) -> Resolver:
    """Creates the resolver that the value of ``--resolver`` selects."""
    return HostsFileResolver(Path(text.removeprefix(HOSTS_FILE))) if text.startswith(HOSTS_FILE) else Resolver()
