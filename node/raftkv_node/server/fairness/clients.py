"""Attributes calls to clients, and counts the calls that were throttled."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final, Protocol

from raftkv_node.server.fairness.queue import Client
from raftkv_node.server.metrics.counters import Metrics

FAIR_SHARE: Final = "fair_share"
RATE_LIMIT: Final = "rate_limit"
MEMORY: Final = "memory"
"""The values of the metric label `reason`."""


class Connections(Protocol):
    """The part of the engine that knows the connection of each call."""

    def connection_runs(self, call_ids: Sequence[int]) -> list[tuple[int, int]]: ...


class Clients:
    """Identifies the client of a call. Runs on the event loop thread."""

    def __init__(
        self, connections: Connections, metrics: Metrics, weights: Mapping[str, int], limited_users: Collection[str]
    ) -> None:
        self._connections = connections
        self._metrics = metrics
        self.weights = weights
        self._labelled_users = frozenset((*weights, *limited_users))
        """The users whose names appear in metrics. Anyone who can scrape the metrics can read these names."""

    def of(self, call_id: int, user: str) -> Client:
        """Returns the client of one call."""
        return user if user else self._connections.connection_runs([call_id])[0][0]

    def runs(self, call_ids: list[int], user: str) -> Sequence[tuple[Client, int]]:
        """Splits calls of one user into runs of consecutive calls. Returns the client and the length of each run."""
        if user:
            return [(user, len(call_ids))]
        return self._connections.connection_runs(call_ids)

    def count_delayed(self, client: Client, reason: str, calls: int = 1) -> None:
        """Counts calls that had to wait."""
        self._count(self._metrics.delayed_requests, client, reason, calls)

    def count_rejected(self, client: Client, reason: str, calls: int = 1) -> None:
        """Counts calls that were rejected because they could not wait."""
        self._count(self._metrics.rejected_requests, client, reason, calls)

    def _count(self, counts: dict[tuple[str, str], int], client: Client, reason: str, calls: int) -> None:
        labels = (client if isinstance(client, str) and client in self._labelled_users else "", reason)
        counts[labels] = counts.get(labels, 0) + calls
