"""Compacts the oldest history when its index fills the memory limit (`--auto-compaction-when-full`).

The leader compacts before its memory is full, so that no write is rejected. A follower with a smaller limit proposes
the compaction itself once it is full. The index does not record which revisions its history belongs to. Each compaction
therefore assumes an even spread, and another one follows if it has freed too little.
"""

from __future__ import annotations

import math
from typing import Final

from raftkv_node.server.consensus.memory_alarm import CLEAR_SHARE, MemoryAlarm
from raftkv_node.server.consensus.quota_compaction import (
    ESTIMATE_TOLERANCE,
    LEADER_FIRST_SECONDS,
    RETRY_SECONDS,
    could_admit_writes,
)
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store.store import Store

TARGET_SHARE: Final = 0.7
"""Share of the limit that a compaction aims for. It is below the threshold of the alert RaftKVMemoryNearlyFull."""
MIN_EARLY_GAIN_SHARE: Final = 0.02
"""Minimum size of the history, as a share of the limit, for a compaction before the member is full."""


class MemoryCompaction:
    """Decides when this member proposes a compaction to stay within its memory limit. Runs on the event loop thread."""

    def __init__(self, is_enabled: bool, store: Store, memory: MemoryAlarm, metrics: Metrics, logger: Logger) -> None:
        self._is_enabled = is_enabled
        self._store = store
        self._memory = memory
        self._metrics = metrics
        self._logger = logger
        self._proposed = 0
        """The revision that this member has proposed, until the store is compacted to it."""
        self._retry_at = 0.0
        self._leader_first_until = 0.0

    def tick(self, now: float, is_leader: bool, has_leader: bool) -> int:
        """Returns the revision to compact at now, or 0 for none."""
        if not self._is_enabled:
            return 0
        store, memory = self._store, self._memory
        self._report_compaction()
        is_changing = store.paused or store.compacting
        if is_changing or not memory.is_full:
            self._leader_first_until = now + LEADER_FIRST_SECONDS
        is_own_turn = is_leader or (has_leader and now >= self._leader_first_until)
        if is_changing or not is_own_turn or now < self._retry_at:
            return 0
        if not (self._is_worth_compacting() and could_admit_writes(store)):
            return 0
        if not self._proposed:
            excess_bytes = memory.required_bytes - TARGET_SHARE * memory.limit_bytes
            oldest, share = max(store.compact_revision, 0), min(excess_bytes / memory.index.history_bytes, 1)
            self._proposed = oldest + math.ceil(share * (store.revision - oldest))
        self._retry_at = now + RETRY_SECONDS
        return self._proposed

    def _is_worth_compacting(self) -> bool:
        """Returns whether a compaction may prevent or clear the alarm. Otherwise live keys fill the memory."""
        memory, history_bytes = self._memory, self._memory.index.history_bytes
        if not memory.is_nearly_full or self._store.compact_revision >= self._store.revision or not history_bytes:
            return False
        if memory.is_full:
            return ESTIMATE_TOLERANCE * history_bytes >= memory.required_bytes - CLEAR_SHARE * memory.limit_bytes
        return history_bytes >= MIN_EARLY_GAIN_SHARE * memory.limit_bytes

    def _report_compaction(self) -> None:
        if 0 < self._proposed <= self._store.compact_revision:
            self._metrics.quota_compactions += 1
            self._logger.warn(
                "compacted history to stay within the memory limit",
                revision=self._proposed,
                newest=self._store.revision,
                limit_bytes=self._memory.limit_bytes,
            )
            self._proposed, self._retry_at = 0, 0.0
