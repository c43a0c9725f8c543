"""Compacts the oldest history when its index fills the memory limit (`--auto-compaction-when-full`).

The index does not record which revisions its history belongs to. Each compaction therefore assumes an even spread, and
another one follows if it has freed too little.
"""

from __future__ import annotations

import math
from typing import Final

from raftkv_node.server.consensus.compaction_when_full import ESTIMATE_TOLERANCE, CompactionWhenFull
from raftkv_node.server.consensus.memory_alarm import CLEAR_SHARE, MemoryAlarm
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store.store import Store

TARGET_SHARE: Final = 0.7
"""Share of the limit that a compaction aims for. It is below the threshold of the alert RaftKVMemoryNearlyFull."""
MIN_EARLY_GAIN_SHARE: Final = 0.02
"""Minimum size of the history, as a share of the limit, for a compaction before the member is full."""


class MemoryCompaction(CompactionWhenFull):
    """Compacts to stay within the memory limit."""

    def __init__(self, is_enabled: bool, store: Store, memory: MemoryAlarm, metrics: Metrics, logger: Logger) -> None:
        super().__init__(is_enabled, store, metrics)
        self._memory = memory
        self._logger = logger

    def _check_full(self) -> bool:
        return self._memory.is_full

    def _is_worth_compacting(self, is_full: bool) -> bool:
        memory, history_bytes = self._memory, self._memory.index.history_bytes
        if not memory.is_nearly_full or self._store.compact_revision >= self._store.revision or not history_bytes:
            return False
        if is_full:
            return ESTIMATE_TOLERANCE * history_bytes >= memory.required_bytes - CLEAR_SHARE * memory.limit_bytes
        return history_bytes >= MIN_EARLY_GAIN_SHARE * memory.limit_bytes

    def _target_revision(self) -> int:
        store, memory = self._store, self._memory
        excess_bytes = memory.required_bytes - TARGET_SHARE * memory.limit_bytes
        oldest, share = max(store.compact_revision, 0), min(excess_bytes / memory.index.history_bytes, 1)
        return oldest + math.ceil(share * (store.revision - oldest))

    def _log_compaction(self, revision: int) -> None:
        self._logger.warn(
            "compacted history to stay within the memory limit",
            revision=revision,
            newest=self._store.revision,
            limit_bytes=self._memory.limit_bytes,
        )
