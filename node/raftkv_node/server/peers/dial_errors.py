"""Reports the peers to which this member cannot connect, with the address and the error.

The engine retries a link several times per second and keeps only the last error. This module polls for that error.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

from raftkv_node.config.urls import parse_url
from raftkv_node.server.peers.links import Peers
from raftkv_node.server.peers.resolver import Resolver
from raftkv_node.server.runtime.log import Logger, member

REPORT_AFTER_SECONDS: Final = 5.0
"""A shorter failure is not reported, because members never start at the same moment."""
REPEAT_SECONDS: Final = 60.0
"""Minimum time between two log lines about one peer."""


class Engine(Protocol):
    """The part of the engine that keeps the errors."""

    def peer_dial_error(self, link_id: int) -> str | None: ...


class Target(NamedTuple):
    """A peer to which this member tries to connect."""

    member_id: int
    """0 for a peer that a joining member knows only by its URL."""
    url: str
    link_id: int | None
    """None while the engine has no link to the peer."""
    error: str | None = None
    """Why no link can be created, if that is known."""


@dataclass(slots=True)
class _Attempts:
    error: str = ""
    failing_since: float = 0.0
    next_log_at: float = 0.0


def targets_of(peers: Peers, resolver: Resolver) -> list[Target]:
    """Returns the other members of the cluster."""
    links = peers.link_ids()
    return [target(member_id, url, links.get(member_id), resolver) for member_id, url in peers.urls.items()]


def target(member_id: int, url: str, link_id: int | None, resolver: Resolver) -> Target:
    """Describes one peer. The engine never learns of a host name that the member's own resolver does not know."""
    if link_id is None:
        with suppress(ValueError):  # `Peers` logs an invalid URL.
            host = parse_url(url).host
            if resolver.address(host) is None:
                return Target(member_id, url, None, f"lookup {host}: the name is not in the hosts file of --resolver")
    return Target(member_id, url, link_id)


class DialErrors:
    """Logs lasting connection failures at a limited rate, and keeps them for the metrics and the operator."""

    def __init__(self, engine: Engine, logger: Logger) -> None:
        self._engine = engine
        self._logger = logger
        self._attempts: dict[str, _Attempts] = {}
        self.current: dict[int, str] = {}
        """The error for each member that has been unreachable for `REPORT_AFTER_SECONDS`."""

    def tick(self, targets: Iterable[Target], now: float) -> None:
        """Polls the errors of `targets`, and forgets all other peers."""
        known, self._attempts = self._attempts, {}
        current = {}
        for peer in targets:
            attempts = self._attempts[peer.url] = known.get(peer.url) or _Attempts()
            if not attempts.error:
                attempts.failing_since = now
            error = peer.error if peer.link_id is None else self._engine.peer_dial_error(peer.link_id)
            if error is not None:  # The last error also applies to a new link until its first attempt has ended.
                attempts.error = error
            if attempts.error and now - attempts.failing_since >= REPORT_AFTER_SECONDS:
                current[peer.member_id] = attempts.error
                self._log(peer, attempts, now)
        self.current = current

    def _log(self, peer: Target, attempts: _Attempts, now: float) -> None:
        if now < attempts.next_log_at:
            return
        attempts.next_log_at = now + REPEAT_SECONDS
        name = member(peer.member_id) if peer.member_id else "unknown"
        self._logger.warn("cannot connect to peer", peer=name, url=peer.url, reason=attempts.error)
