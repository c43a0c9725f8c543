"""Detects that a member has not caught up with a working quorum since its start (M20).

A write that such a member forwards is answered only once the member has applied it, and cannot be retried if it times
out before that. The member therefore proposes nothing at first. If the catch-up takes longer than that of an ordinary
restart, the member reports a condition, which moves its clients.
"""

from __future__ import annotations

from typing import Final

from raftkv_node.raft.raft import Raft
from raftkv_node.server.consensus.storage_stall import timeout_ticks
from raftkv_node.server.runtime.conditions import Ability, Condition, Conditions

GRACE_TIMEOUTS: Final = 2
"""Election timeouts of catching up during which calls wait, and none is rejected."""


class FirstCatchUp:
    """Reports `Condition.CATCHING_UP`.

    A busy leader is always ahead. The member has caught up once it has applied an index within one election timeout of
    the heartbeat that announced it.
    """

    def __init__(self, raft: Raft, conditions: Conditions, tick_seconds: float) -> None:
        self._raft = raft
        self._conditions = conditions
        self._timeout_ticks = timeout_ticks(raft.config.election_ticks, tick_seconds)
        self._target_index = self._target_ticks = self._lagging_ticks = 0
        self._bridged_ticks = 0
        """Remaining ticks for which the last heartbeat counts. A new leader announces no index at first."""

    @property
    def holds_writes(self) -> bool:
        """Whether nothing may be proposed. Under the condition, only the member's own commands reach the queue."""
        return self._is_lagging and Condition.CATCHING_UP not in self._conditions

    @property
    def _is_lagging(self) -> bool:
        """Whether a working quorum is ahead. A member that rejects all calls anyway keeps the reason for that."""
        has_working_quorum = self._raft.served_index > 0 or self._bridged_ticks > 0
        return has_working_quorum and self._conditions.can(Ability.SERVE_LOCALLY)

    def finish_if_caught_up(self, applied_index: int) -> bool:
        """Returns True, and clears the condition, once the member has caught up. No other call may follow that."""
        served_index = self._raft.served_index
        if served_index:
            self._bridged_ticks = self._timeout_ticks
        is_target_outdated = not self._target_index or self._target_ticks > self._timeout_ticks
        if is_target_outdated:
            self._target_index, self._target_ticks = served_index, 0
        has_caught_up = self._raft.is_leader or 0 < self._target_index <= applied_index
        if has_caught_up:
            self._conditions.report_if(Condition.CATCHING_UP, False)
        return has_caught_up

    def tick(self, is_learner: bool) -> None:
        """A learner keeps the error that etcd's clients expect of it."""
        self._target_ticks += 1
        self._bridged_ticks = max(0, self._bridged_ticks - 1)
        is_lagging = self._is_lagging and not is_learner
        if is_lagging:
            self._lagging_ticks += 1
        is_overdue = self._lagging_ticks > GRACE_TIMEOUTS * self._timeout_ticks
        self._conditions.report_if(Condition.CATCHING_UP, is_lagging and is_overdue)
