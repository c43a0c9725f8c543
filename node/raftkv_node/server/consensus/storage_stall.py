"""Detects that a member's storage makes no progress.

A member whose volume stalls still exchanges heartbeats, so no election replaces it. Followers therefore report a stall
to the leader, and a leader that a stall blocks transfers leadership to a voter that reports none. A report comes
earlier and lasts longer than the reason for a transfer, so leadership stays in place if all volumes are equally slow.
"""

from __future__ import annotations

from typing import Final

from raftkv_node.adr.log import PRESSURE_SHRINK
from raftkv_node.server.consensus.replica import Replica
from raftkv_node.server.runtime.conditions import Ability, Condition, Conditions
from raftkv_node.store.store import Store

MIN_TIMEOUT_SECONDS: Final = 1.0
"""A stall is measured in election timeouts of at least this length, because a healthy backend commits in intervals."""
TRANSFER_TIMEOUTS: Final = 2
"""Duration of a stall after which a blocked leader transfers leadership. A stall is reported after one timeout."""
RECOVERY_TIMEOUTS: Final = 3
"""Time for which a stall is still reported after it has ended."""
ALARM_SECONDS: Final = 5.0
"""Duration of a stall after which `/health`, the metrics and the operator report it."""
ALARM_DISK_STALLED: Final = "DISK_STALLED"
"""The name of `Condition.COMMITS_STALLED` in `/health` and its parameter `exclude`."""


def timeout_ticks(election_ticks: int, tick_seconds: float) -> int:
    """Returns the election timeout in ticks, extended to `MIN_TIMEOUT_SECONDS`."""
    return max(election_ticks, round(MIN_TIMEOUT_SECONDS / tick_seconds))


class StorageStall:
    """Measures for how long a write to the log, the drain or the backend has been pending without progress."""

    def __init__(self, replica: Replica, store: Store, conditions: Conditions, election_seconds: float) -> None:
        self._replica = replica
        self._store = store
        self._conditions = conditions
        self._timeout_seconds = max(election_seconds, MIN_TIMEOUT_SECONDS)
        self._pending_since: dict[tuple[str, int], float] = {}
        self._reported_until = 0.0
        self._applied_index = 0
        self._waiting_since: float | None = None

    def tick(self, now: float) -> None:
        """Reports the conditions of a stall, and the recovery from any condition that prevented leading."""
        conditions, pending = self._conditions, self._pending()
        if not pending and not self._pending_since and self._is_at_rest():
            return
        self._pending_since = {work: self._pending_since.get(work, now) for work in pending}
        timeouts = (now - min(self._pending_since.values(), default=now)) / self._timeout_seconds
        is_lasting = timeouts >= TRANSFER_TIMEOUTS
        conditions.report_if(Condition.STORAGE_STALLED, timeouts >= 1)
        conditions.report_if(Condition.STORAGE_BLOCKED, is_lasting and self._replica.full)
        conditions.report_if(Condition.APPLY_BLOCKED, is_lasting and self._store.backpressure)
        if timeouts >= 1 or not conditions.can(Ability.LEAD):
            self._reported_until = now + RECOVERY_TIMEOUTS * self._timeout_seconds
        conditions.report_if(Condition.RECOVERING, now < self._reported_until)
        self._track_commits(now)
        # A full volume and deleted files also stop the writers, but they have their own reports and remedies.
        has_other_cause = Condition.PAUSED in conditions or self._replica.log.lacks_space or self._replica.lacks_files
        conditions.report_if(Condition.BLOCKED_BY_DISK, not has_other_cause and self._is_blocked(now))
        are_commits_stalled = not has_other_cause and self._are_commits_stalled(now)
        conditions.report_if(Condition.COMMITS_STALLED, are_commits_stalled)
        if self._replica.raft.is_leader:
            self._replica.raft.commits_stalled = are_commits_stalled

    def _is_at_rest(self) -> bool:
        """Returns whether no write waits or was applied since the last tick, and no report has to be cleared."""
        raft = self._replica.raft
        has_reports = self._conditions.is_any_reported or raft.commits_stalled or self._waiting_since is not None
        is_unchanged = self._applied_index == self._store.applied_index == raft.last_index
        return is_unchanged and not has_reports and not self._replica.full

    def _is_blocked(self, now: float) -> bool:
        """Returns whether a writer has been stalled for `ALARM_SECONDS`, and no buffer absorbs that stall."""
        stalled = {writer for (writer, _), since in self._pending_since.items() if now - since >= ALARM_SECONDS}
        if "log" in stalled:
            return True
        if not stalled or self._store.paused:  # The backend cannot commit during a long entry.
            return False
        return self._replica.full or self._store.backpressure

    def _track_commits(self, now: float) -> None:
        """Measures for how long writes have waited under a leader while no entry was applied."""
        raft, store = self._replica.raft, self._store
        has_advanced = store.paused or store.applied_index != self._applied_index
        has_waiting_writes = store.applied_index < raft.last_index or self._replica.full
        self._applied_index = store.applied_index
        if has_advanced or not has_waiting_writes or not raft.leader_id:
            self._waiting_since = None
        elif self._waiting_since is None:
            self._waiting_since = now

    def _are_commits_stalled(self, now: float) -> bool:
        if self._waiting_since is None or now - self._waiting_since < ALARM_SECONDS:
            return False
        raft = self._replica.raft
        if self._is_blocked(now):
            return True
        if raft.commit_index == raft.last_index:
            return False
        if raft.is_leader:
            return self._has_stalled_voter()
        return raft.commits_stalled  # Only the leader receives reports about the other members' disks.

    def _has_stalled_voter(self) -> bool:
        """Returns whether a responding voter reports stalled storage to this leader, and no volume is full."""
        raft = self._replica.raft
        if raft.has_full_volume():
            return False
        for member, state in raft.status().members.items():
            responds = state.answered_ticks_ago is not None and state.answered_ticks_ago <= raft.config.election_ticks
            if member in raft.configuration.all_voters and responds and state.storage_stalled:
                return True
        return False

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
