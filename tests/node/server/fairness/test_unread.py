"""A client that does not read its responses uses up only its own share of their memory."""

from __future__ import annotations

from raftkv_node.server.fairness.clients import Clients
from raftkv_node.server.fairness.unread import UnreadResponses
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.memory_limit import MemoryBudget

from tests.support.server.connections import CALLS_PER_CONNECTION, Connections


def test_a_user_with_too_many_unread_responses_is_throttled_on_all_connections_before_other_users_are() -> None:
    engine = Connections()
    unread = UnreadResponses(Clients(engine, Metrics(), {}, ()), MemoryBudget(unread_response_bytes=1000))

    def congested(unread_by_connection: dict[int, int]) -> list[bool]:
        engine.unread_by_connection = unread_by_connection
        users = enumerate(("ann", "ann", "bob", ""), 1)
        return [unread.is_congested(connection * CALLS_PER_CONNECTION, user) for connection, user in users]

    assert congested({1: 999}) == [False] * 4
    assert congested({1: 1000}) == congested({1: 5000, 2: 5000}) == [True, True, False, False]
    assert congested({1: 5000, 3: 10}) == [True, True, True, False]
    assert congested({1: 5000, 3: 1000}) == [True] * 4
