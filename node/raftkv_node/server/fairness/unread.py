"""Shares the memory for unread responses, so that a client that does not read delays only its own large responses."""

from __future__ import annotations

from collections import Counter

from raftkv_node.server.consensus.reads import RESERVE_DIVISOR
from raftkv_node.server.fairness.clients import Client, Clients
from raftkv_node.server.runtime.memory_limit import MemoryBudget


class UnreadResponses:
    """Attributes the responses that the engine has not sent yet to clients. Safe on any thread."""

    def __init__(self, clients: Clients, memory: MemoryBudget) -> None:
        self._clients = clients
        self._memory = memory

    def is_congested(self, call_id: int, user: str) -> bool:
        """Whether a large response to this call must be sent in parts, or wait."""
        self._clients.identified([call_id], user)
        return self.any_congested([call_id])

    def any_congested(self, call_ids: list[int]) -> bool:
        """Whether `is_congested` holds for any of these calls, whose users `Clients.identified` has recorded.

        Above the budget, the client with the most unread data is set aside, because a single response can exceed the
        budget by any amount. The clients that have read their responses share a second budget.
        """
        engine, limit_bytes = self._clients.connections, self._memory.unread_response_bytes
        total_bytes = engine.answers_queued_bytes()
        if total_bytes < limit_bytes:
            return False
        owners, unread = self._clients.owners, Counter[Client]()
        for other, size_bytes in engine.answers_queued_by_connection().items():
            unread[owners.get(other, other)] += size_bytes
        own_bytes = max(unread[owners.get(number, number)] for number, _ in engine.connection_runs(call_ids))
        return max(own_bytes * RESERVE_DIVISOR, total_bytes - max(unread.values(), default=0)) >= limit_bytes
