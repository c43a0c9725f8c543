"""Shares the memory for unread responses, so that a client that does not read delays only its own large responses."""

from __future__ import annotations

from collections import Counter

from raftkv_node.server.fairness.clients import RESERVE_DIVISOR, Client, Clients
from raftkv_node.server.runtime.memory_limit import MemoryBudget


class UnreadResponses:
    """Attributes the responses that the engine has not sent yet to clients. Safe on any thread."""

    def __init__(self, clients: Clients, memory: MemoryBudget) -> None:
        self._clients = clients
        self._memory = memory

    def is_congested(self, call_id: int, user: str) -> bool:
        """Whether a large response to this call must be sent in parts, or wait.

        Above the budget, the client with the most unread data is set aside, because a single response can exceed the
        budget by any amount. The clients that have read their responses share a second budget.
        """
        engine, limit_bytes = self._clients.connections, self._memory.unread_response_bytes
        connection = self._clients.of(call_id, "")
        client = self._clients.owners[connection] = user or connection
        total_bytes = engine.answers_queued_bytes()
        if total_bytes < limit_bytes:
            return False
        unread: Counter[Client] = Counter()
        for other, size_bytes in engine.answers_queued_by_connection().items():
            unread[self._clients.owners.get(other, other)] += size_bytes
        return max(unread[client] * RESERVE_DIVISOR, total_bytes - max(unread.values(), default=0)) >= limit_bytes
