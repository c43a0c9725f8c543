"""The record in which calls move through the stages of `node/unary_calls.py`."""

from __future__ import annotations

from collections.abc import Callable
from typing import final

from raftkv_node import _engine
from raftkv_node.server.fairness.queues import Waiting

CurrentUser = Callable[[int], str] | None
"""Identifies a call ID's user again after a wait. Raises `EtcdError` if its token is no longer valid."""


@final
class Calls(Waiting):
    """Calls to one method that arrived in the same turn, and the results of the stages that they have passed."""

    def __init__(
        self,
        method: int,
        call_ids: list[int],
        messages: list[bytes],
        received_at: float,
        metadata: list[_engine.Metadata] | None = None,
        user: str = "",
    ) -> None:
        super().__init__(call_ids, received_at)
        self.method = method
        self.messages = messages
        self.metadata = metadata
        """None if no call has metadata."""
        self.user = user
        """The user of all calls. Empty before the auth gate, and for anonymous calls."""
        self.current_user_of: CurrentUser = None
        self.has_caught_up = False
        """Whether this member has applied everything that was committed when the calls arrived."""
        self.is_paced = False
        """Whether the queue of large transactions has released the calls in this turn."""
        self.limits_passed = 0
        """Number of rate limits that have charged the calls."""

    def metadata_at(self, position: int) -> _engine.Metadata:
        """Returns the metadata of one call."""
        return None if self.metadata is None else self.metadata[position]

    def keep(self, positions: list[int]) -> None:
        """Drops all calls but those at `positions`. Each keeps its own message and metadata."""
        super().keep(positions)
        self.messages = [self.messages[at] for at in positions]
        if self.metadata is not None:
            self.metadata = [self.metadata[at] for at in positions]

    def part(self, positions: list[int]) -> Calls:
        """Returns a separate record for the calls at `positions`, which continues from the same stage."""
        part = Calls(self.method, self.call_ids, self.messages, self.received_at, self.metadata, self.user)
        part.has_caught_up, part.limits_passed = self.has_caught_up, self.limits_passed
        part.keep(positions)
        return part
