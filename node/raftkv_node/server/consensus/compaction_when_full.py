"""Schedules the compactions of `--auto-compaction-when-full`, for the database quota and for the memory limit.

The leader compacts shortly before it reaches a limit, so that no write is rejected. Another member can be fuller, for
example because its limit is smaller. Only that member knows how much it lacks, so it proposes the compaction itself if
it stays full.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Final

from raftkv_node.pb import rpc_pb2
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.store.store import Store

ESTIMATE_TOLERANCE: Final = 2
"""Maximum ratio of the space that history takes to its estimate. For example, database pages may be half empty."""
LEADER_FIRST_SECONDS: Final = 2.0
"""Time for which a full member leaves the compaction to the leader."""
RETRY_SECONDS: Final = 2.0
"""Delay before a compaction that has not taken effect is proposed again. A proposal can be lost."""


class CompactionWhenFull(ABC):
    """Decides when this member proposes a compaction to stay within one limit. Runs on the event loop thread.

    A subclass supplies the pressure on its limit and the revision that relieves it.
    """

    def __init__(self, is_enabled: bool, store: Store, metrics: Metrics) -> None:
        self._is_enabled = is_enabled
        self._store = store
        self._metrics = metrics
        self._proposed = 0
        """The revision that this member has proposed, until the store is compacted to it."""
        self._retry_at = 0.0
        self._leader_first_until = 0.0

    def tick(self, now: float, is_leader: bool, has_leader: bool) -> int:
        """Returns the revision to compact at now, or 0 for none."""
        if not self._is_enabled:
            return 0
        if 0 < self._proposed <= self._store.compact_revision:
            self._metrics.compactions_when_full += 1
            self._log_compaction(self._proposed)
            self._proposed, self._retry_at = 0, 0.0
        is_full, is_outdated = self._check_full(), self._is_usage_outdated()
        if is_outdated or not is_full:
            self._leader_first_until = now + LEADER_FIRST_SECONDS
        may_propose = is_leader or (has_leader and now >= self._leader_first_until)
        if is_outdated or not may_propose or now < self._retry_at:
            return 0
        if not (self._could_admit_writes() and self._is_worth_compacting(is_full)):
            return 0
        self._proposed = self._proposed or self._target_revision()
        self._retry_at = now + RETRY_SECONDS
        return self._proposed

    def _could_admit_writes(self) -> bool:
        """Returns whether nothing but a lack of space keeps clients from writing."""
        store = self._store
        has_manual_alarm = not all(store.alarms.raised.values())
        return not (store.follows or has_manual_alarm or store.alarms.is_active(rpc_pb2.CORRUPT))

    def _is_usage_outdated(self) -> bool:
        """Returns whether unfinished work, such as the previous compaction, will change the usage."""
        return self._store.paused or self._store.compacting

    @abstractmethod
    def _check_full(self) -> bool:
        """Returns whether this member has reached the limit. Every tick calls it."""

    @abstractmethod
    def _is_worth_compacting(self, is_full: bool) -> bool:
        """Returns whether a compaction may prevent or clear the alarm."""

    @abstractmethod
    def _target_revision(self) -> int:
        """Returns the revision whose compaction is expected to free enough space."""

    @abstractmethod
    def _log_compaction(self, revision: int) -> None:
        """Logs that a compaction which this member proposed has taken effect."""
