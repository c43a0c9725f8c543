"""A fake of the engine's table of connections."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import groupby

from raftkv_node.server.fairness.clients import Clients
from raftkv_node.server.fairness.queues import Queues
from raftkv_node.server.metrics.counters import Metrics

CALLS_PER_CONNECTION = 1_000_000


def connection_of(call_id: int) -> int:
    """Returns the connection that a call ID belongs to."""
    return call_id // CALLS_PER_CONNECTION


class Connections:
    """Derives each call's connection from its ID."""

    unread_by_connection: Mapping[int, int] = {}

    def answers_queued_bytes(self) -> int:
        return sum(self.unread_by_connection.values())

    def answers_queued_by_connection(self) -> dict[int, int]:
        return dict(self.unread_by_connection)

    def connection_runs(self, call_ids: Sequence[int]) -> list[tuple[int, int]]:
        return [(connection, len(list(calls))) for connection, calls in groupby(call_ids, connection_of)]


def new_queues() -> Queues:
    """Returns the queues of a node without weights, whose calls belong to `Connections`."""
    return Queues(Clients(Connections(), Metrics(), {}, ()))
