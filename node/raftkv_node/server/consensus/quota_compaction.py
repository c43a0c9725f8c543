"""Compacts the oldest history when it fills the database quota (`--auto-compaction-when-full`).

A Kubernetes API server writes a key before each compaction, so it cannot compact once the quota rejects writes.

The decision depends on the size of this member's database, and never on the mere presence of a NOSPACE alarm. An alarm
that a client has raised, or that a full volume has caused (D26), therefore discards nothing.
"""

from __future__ import annotations

from typing import Final

from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.compaction_when_full import ESTIMATE_TOLERANCE, CompactionWhenFull
from raftkv_node.server.consensus.quota import Quota
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store.store import Store

START_PERCENT: Final = 90
"""Share of the quota at which the leader compacts. The rest takes the writes that arrive until the space is free."""
TARGET_PERCENT: Final = 70
"""Share of the quota that a compaction aims for. It is below the threshold of the alert RaftKVDatabaseNearlyFull."""
MIN_EARLY_GAIN_PERCENT: Final = 5
"""Minimum size of the history, as a share of the quota, for a compaction while writes still succeed."""
MIN_GAIN_PERCENT: Final = 1
"""Minimum size of the history for any compaction. With less, live keys fill the quota, and the history is kept."""
LIVE_KEYS_REMEDY: Final = "delete keys, run etcdctl defrag, or raise --quota-backend-bytes"


class QuotaCompaction(CompactionWhenFull):
    """Compacts to stay within the database quota."""

    def __init__(self, is_enabled: bool, store: Store, quota: Quota, metrics: Metrics, logger: Logger) -> None:
        super().__init__(is_enabled, store, metrics)
        self._quota = quota
        self._logger = logger
        self._has_reported_live_keys = False

    @property
    def needs_space(self) -> bool:
        """Whether writes are rejected until compacted history is removed, or soon will be."""
        is_rejecting = self._quota.exceeded or self._store.alarms.is_active(rpc_pb2.NOSPACE)
        return is_rejecting or (self._is_enabled and self._bytes_above(START_PERCENT) >= 0)

    def _check_full(self) -> bool:
        is_over_quota = self._quota.missing_bytes > 0
        self._has_reported_live_keys = self._has_reported_live_keys and is_over_quota
        return is_over_quota

    def _is_usage_outdated(self) -> bool:
        # The database shrinks only when the deletions of the previous compaction are committed.
        return super()._is_usage_outdated() or self._store.backend.queue.queued_deletes > 0

    def _is_worth_compacting(self, is_full: bool) -> bool:
        return self._frees_missing_space() if is_full else self._is_worth_compacting_early()

    def _target_revision(self) -> int:
        store = self._store
        return min(store.history_size.revision_that_frees(self._bytes_above(TARGET_PERCENT)), store.revision)

    def _log_compaction(self, revision: int) -> None:
        self._logger.warn(
            "compacted history to stay within the quota",
            revision=revision,
            newest=self._store.revision,
            quota_bytes=self._store.quota_bytes,
        )

    def _is_worth_compacting_early(self) -> bool:
        is_nearly_full = self._bytes_above(START_PERCENT) >= 0
        return is_nearly_full and self._has_history(MIN_EARLY_GAIN_PERCENT) and not self._quota.volumes_full

    def _frees_missing_space(self) -> bool:
        """Returns whether a compaction may clear this member's alarm. Logs once if it cannot."""
        history_bytes = self._store.history_size.size_bytes
        if self._has_history(MIN_GAIN_PERCENT) and ESTIMATE_TOLERANCE * history_bytes >= self._quota.missing_bytes:
            return True
        if not self._has_reported_live_keys:
            self._has_reported_live_keys = True
            self._logger.warn(
                "not compacting, because live keys fill the quota", history_bytes=history_bytes, remedy=LIVE_KEYS_REMEDY
            )
        return False

    def _has_history(self, percent: int) -> bool:
        return 100 * self._store.history_size.size_bytes >= percent * self._store.quota_bytes

    def _bytes_above(self, percent: int) -> int:
        """Returns the amount by which the database exceeds a share of the quota."""
        return self._store.quota_bytes * (100 - percent) // 100 - self._store.room_bytes
