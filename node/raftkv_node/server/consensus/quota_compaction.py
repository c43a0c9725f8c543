"""Compacts the oldest history when it fills the database quota (`--auto-compaction-when-full`).

A Kubernetes API server writes a key before each compaction, so it cannot compact once the quota rejects writes.

The decision depends on the size of this member's database, and never on the mere presence of a NOSPACE alarm. An alarm
that a client has raised, or that a full volume has caused (D26), therefore discards nothing. The leader acts shortly
before its quota is reached. Another member's database can be fuller, because of a smaller quota or emptier pages. Only
that member knows how much it lacks, so it proposes the compaction itself if it stays at its quota.
"""

from __future__ import annotations

from typing import Final

from raftkv_node.pb import rpc_pb2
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
ESTIMATE_TOLERANCE: Final = 2
"""Maximum ratio of the space that history takes to its estimate. Pages may be half empty."""
LEADER_FIRST_SECONDS: Final = 2.0
"""Time for which a member that is at its quota leaves the compaction to the leader."""
RETRY_SECONDS: Final = 2.0
"""Delay before a compaction that has not taken effect is proposed again. A proposal can be lost."""
LIVE_KEYS_REMEDY: Final = "delete keys, run etcdctl defrag, or raise --quota-backend-bytes"


def could_admit_writes(store: Store) -> bool:
    """Returns whether nothing but a lack of space keeps clients from writing."""
    has_manual_alarm = not all(store.alarms.raised.values())
    return not (store.follows or has_manual_alarm or store.alarms.is_active(rpc_pb2.CORRUPT))


class QuotaCompaction:
    """Decides when this member proposes a compaction to stay within its quota. Runs on the event loop thread."""

    def __init__(self, is_enabled: bool, store: Store, quota: Quota, metrics: Metrics, logger: Logger) -> None:
        self._is_enabled = is_enabled
        self._store = store
        self._quota = quota
        self._metrics = metrics
        self._logger = logger
        self._proposed = 0
        """The revision that this member has proposed, until the store is compacted to it."""
        self._retry_at = 0.0
        self._leader_first_until = 0.0
        self._has_reported_live_keys = False

    @property
    def needs_space(self) -> bool:
        """Whether writes are rejected until compacted history is removed, or soon will be."""
        is_rejecting = self._quota.exceeded or self._store.alarms.is_active(rpc_pb2.NOSPACE)
        return is_rejecting or (self._is_enabled and self._bytes_above(START_PERCENT) >= 0)

    def tick(self, now: float, is_leader: bool, has_leader: bool) -> int:
        """Returns the revision to compact at now, or 0 for none."""
        if not self._is_enabled:
            return 0
        store = self._store
        self._report_compaction()
        is_over_quota = self._quota.missing_bytes > 0
        self._has_reported_live_keys = self._has_reported_live_keys and is_over_quota
        # The size of the database is outdated until the previous compaction is committed.
        is_changing = store.paused or store.compacting or store.backend.queue.queued_deletes > 0
        if is_changing or not is_over_quota:
            self._leader_first_until = now + LEADER_FIRST_SECONDS
        is_own_turn = is_leader or (has_leader and now >= self._leader_first_until)
        if is_changing or not is_own_turn or now < self._retry_at or not could_admit_writes(store):
            return 0
        if not (self._frees_missing_space() if is_over_quota else self._is_worth_compacting_early()):
            return 0
        if not self._proposed:
            revision = store.history_size.revision_that_frees(self._bytes_above(TARGET_PERCENT))
            self._proposed = min(revision, store.revision)
        self._retry_at = now + RETRY_SECONDS
        return self._proposed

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

    def _report_compaction(self) -> None:
        store = self._store
        if 0 < self._proposed <= store.compact_revision:
            self._metrics.quota_compactions += 1
            self._logger.warn(
                "compacted history to stay within the quota",
                revision=self._proposed,
                newest=store.revision,
                quota_bytes=store.quota_bytes,
            )
            self._proposed, self._retry_at = 0, 0.0

    def _has_history(self, percent: int) -> bool:
        return 100 * self._store.history_size.size_bytes >= percent * self._store.quota_bytes

    def _bytes_above(self, percent: int) -> int:
        """Returns the amount by which the database exceeds a share of the quota."""
        return self._store.quota_bytes * (100 - percent) // 100 - self._store.room_bytes
