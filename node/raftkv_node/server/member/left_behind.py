"""Detects that a member cannot follow a working quorum (M20).

A member judges itself by its progress, so the detector also covers causes that have no condition of their own. Time is
counted in ticks, which a suspended or starved process skips.
"""

from __future__ import annotations

from typing import Final

from raftkv_node.raft.raft import Raft
from raftkv_node.server.consensus.storage_stall import timeout_ticks
from raftkv_node.server.runtime.conditions import Ability, Condition, Conditions

STUCK_TIMEOUTS: Final = 3
"""Election timeouts without progress after which a member that lacks applied entries is left behind."""


class LeftBehindDetector:
    """Reports `Condition.LEFT_BEHIND` on a follower. On the leader, it announces whether the quorum works."""

    def __init__(self, raft: Raft, conditions: Conditions, tick_seconds: float) -> None:
        self._raft = raft
        self._conditions = conditions
        self._timeout_ticks = timeout_ticks(raft.config.election_ticks, tick_seconds)
        self._progress = (0, 0)
        self._stuck_ticks = self._blocked_ticks = 0

    def tick(self, applied_index: int, snapshot_bytes: int, is_busy: bool) -> None:
        """`snapshot_bytes` is the total received. `is_busy` stands for work that advances neither number."""
        raft = self._raft
        has_advanced = is_busy or self._progress != (applied_index, snapshot_bytes)
        self._progress = (applied_index, snapshot_bytes)
        is_behind = applied_index < (raft.last_index if raft.is_leader else raft.served_index)
        self._stuck_ticks = self._stuck_ticks + 1 if is_behind and not has_advanced else 0
        is_stuck = self._stuck_ticks >= STUCK_TIMEOUTS * self._timeout_ticks
        if raft.is_leader:
            is_applying = self._conditions.can(Ability.APPLY) and not is_stuck
            raft.served_index = applied_index if is_applying and raft.has_appending_quorum() else 0
        has_better_peer = not raft.is_leader and raft.served_index > 0
        # The delay lets the leader learn of a fault that all members share.
        obstacle = self._conditions.obstacle(Ability.APPEND) or self._conditions.obstacle(Ability.APPLY)
        self._blocked_ticks = self._blocked_ticks + 1 if obstacle and has_better_peer else 0
        reason = ""
        if has_better_peer and (is_stuck or self._blocked_ticks >= self._timeout_ticks):
            cause = obstacle or f"it has applied no entry after {applied_index}"
            reason = f"{Condition.LEFT_BEHIND.value.meaning}: {cause}"
        self._conditions.report(Condition.LEFT_BEHIND, reason)
