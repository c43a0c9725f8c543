"""Detects that a member's storage makes no progress.

A member whose volume stalls still exchanges heartbeats, so no election replaces it. Followers therefore report a stall
to the leader, and a leader that a stall blocks transfers leadership to a voter that reports none. A report comes
earlier and lasts longer than the reason for a transfer, so leadership stays in place if all volumes are equally slow.
"""

from __future__ import annotations

from typing import Final

from raftkv_node.adr import PRESSURE_SHRINK
from raftkv_node.server.consensus.replica import Replica
from raftkv_node.server.runtime.conditions import Ability, Condition, Conditions
from raftkv_node.store.store import Store

MIN_TIMEOUT_SECONDS: Final = 1.0
"""A stall is measured in election timeouts of at least this length, because a healthy backend commits in intervals."""
TRANSFER_TIMEOUTS: Final = 2
"""Duration of a stall after which a blocked leader transfers leadership. A stall is reported after one timeout."""
RECOVERY_TIMEOUTS: Final = 3
"""Time for which a stall is still reported after it has ended."""


class StorageStall:
    """Measures for how long a write to the log, the drain or the backend has been pending without progress."""

    def __init__(self, replica: Replica, store: Store, conditions: Conditions, election_seconds: float) -> None:
        self._replica = replica
        self._store = store
        self._conditions = conditions
        self._timeout_seconds = max(election_seconds, MIN_TIMEOUT_SECONDS)
        self._pending_since: dict[tuple[str, int], float] = {}
        self._reported_until = 0.0

    def tick(self, now: float) -> None:
        """Reports the conditions of a stall, and the recovery from any condition that prevented leading."""
        conditions = self._conditions
        self._pending_since = {work: self._pending_since.get(work, now) for work in self._pending()}
        timeouts = (now - min(self._pending_since.values(), default=now)) / self._timeout_seconds
        is_lasting = timeouts >= TRANSFER_TIMEOUTS
        conditions.report_if(Condition.STORAGE_STALLED, timeouts >= 1)
        conditions.report_if(Condition.STORAGE_BLOCKED, is_lasting and self._replica.full)
        conditions.report_if(Condition.APPLY_BLOCKED, is_lasting and self._store.backpressure)
        if timeouts >= 1 or not conditions.can(Ability.LEAD):
            self._reported_until = now + RECOVERY_TIMEOUTS * self._timeout_seconds
        conditions.report_if(Condition.RECOVERING, now < self._reported_until)

    def _pending(self) -> list[tuple[str, int]]:
        """Returns each writer that has work to do, with the position that it has reached."""
        replica, store = self._replica, self._store
        pending = []
        if replica.raft.durable_index < replica.raft.last_index:
            pending.append(("log", replica.raft.durable_index))
        if replica.log.pressure() >= PRESSURE_SHRINK:  # An emptier buffer may be waiting for its drain interval.
            pending.append(("drain", replica.log.stats()["drained_lsn"]))
        if store.committed_index < store.applied_index and not store.backend.deferral.is_active:
            pending.append(("backend", store.committed_index))
        return pending
