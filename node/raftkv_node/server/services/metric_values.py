"""Collects the node's metric values at scrape time. Runs on a worker thread, and only reads the node's state."""

from __future__ import annotations

from time import monotonic

from raftkv_node.adr import ALARM_STALLED
from raftkv_node.pb import admin_pb2
from raftkv_node.releases import FEATURE_LEVEL
from raftkv_node.server.consensus.alarms import alarm_name
from raftkv_node.server.member.member import Member
from raftkv_node.server.membership.members import role_settings
from raftkv_node.server.membership.preference import TransferCause
from raftkv_node.server.membership.roles import Cause, desired_voter_count
from raftkv_node.server.metrics.counters import ETCD_BUCKETS, Gauges, Histogram
from raftkv_node.server.runtime import versions
from raftkv_node.server.services.admin import log_buffer_bytes, own_role
from raftkv_node.server.services.host import NodeContext
from raftkv_node.store.backend.prefix_metrics import PrefixStats
from raftkv_node.util.key_text import key_text

_ROLES = {"voter": admin_pb2.ROLE_VOTER, "learner": admin_pb2.ROLE_LEARNER, "standby": admin_pb2.ROLE_STANDBY}
_LEVELS = ("power", "kernel", "process")
_COUNTED_BY_THE_MEMBER = (
    "etcd_mvcc_put",
    "etcd_mvcc_delete",
    "etcd_mvcc_txn",
    "etcd_mvcc_range",
    "etcd_server_slow_read_indexes",
    "etcd_server_read_indexes_failed",
)
"""Counters that are reported as 0 while the node waits for its identity, because rates need a starting value."""


class Durations:
    """Histograms of the durations that the log and the backend record between scrapes."""

    def __init__(self) -> None:
        self.commits = Histogram(ETCD_BUCKETS)
        self.drains = Histogram(ETCD_BUCKETS)
        self.syncs = Histogram(ETCD_BUCKETS)

    def drain(self, member: Member) -> None:
        """Moves the durations recorded since the last scrape into the histograms."""
        taken = member.store.backend.commit_seconds
        for _ in range(len(taken)):
            self.commits.add(taken.pop())
        for duration in member.log.take_durations_seconds():
            self.drains.add(duration)
        for duration in member.log.take_sync_durations_seconds():
            self.syncs.add(duration)


_DURATIONS = Durations()


def gauges(node: NodeContext) -> Gauges:
    """Returns the current values of the node's metrics."""
    result = Gauges()
    stats = node.engine.stats()
    result.values["etcd_server_quota_backend_bytes"] = 0.0
    result.labelled["etcd_server_version"] = (("server_version",), {(versions.ETCD_VERSION,): 1.0})
    build = (versions.RAFTKV_VERSION, str(versions.COMPILED).lower())
    result.labelled["raftkv_build_info"] = (("version", "compiled"), {build: 1.0})
    result.values["raftkv_highest_feature_level"] = float(FEATURE_LEVEL)
    result.values["raftkv_connections"] = float(stats.get("connections", 0))
    result.values["raftkv_streams_queued_bytes"] = float(stats.get("streams_queued_bytes", 0))
    result.counters["raftkv_connections_turned_away"] = float(stats.get("connections_rejected", 0))
    result.counters["raftkv_log_dropped_lines"] = float(node.logger.dropped_lines)
    result.counters["etcd_network_client_grpc_sent_bytes"] = float(stats.get("http2_bytes_out", 0))
    result.counters["etcd_network_client_grpc_received_bytes"] = float(stats.get("http2_bytes_in", 0))
    result.counters.update(dict.fromkeys(_COUNTED_BY_THE_MEMBER, 0.0))
    member = node.member
    if member is not None:
        _consensus(result, member)
        _roles(result, member)
        _log(result, member)
        _store(result, member)
        _network(result, member, stats)
    return result


def _consensus(result: Gauges, member: Member) -> None:
    raft, store = member.raft, member.store
    own = f"{member.identity.member_id:x}"
    result.labelled["etcd_server_id"] = (("server_id",), {(own,): 1.0})
    result.values.update(
        {
            "etcd_server_has_leader": float(bool(member.leader_id)),
            "etcd_server_is_leader": float(raft.is_leader),
            "etcd_server_is_learner": float(member.is_learner),
            "etcd_server_proposals_committed_total": float(raft.commit_index),
            "etcd_server_proposals_applied_total": float(store.applied_index),
            "etcd_server_proposals_pending": float(member.writes.pending + member.writes.waiting),
            "raftkv_term": float(raft.term),
            "raftkv_reads_waiting": float(member.reads.waiting),
            "raftkv_configuration_index": float(raft.configuration_index),
            "raftkv_feature_level": float(member.feature_level),
        }
    )
    result.counters["etcd_server_slow_read_indexes"] = float(member.reads.slow)
    result.counters["etcd_server_read_indexes_failed"] = float(member.reads.failures)
    behind: dict[tuple[str, ...], float] = {
        (f"{one:x}",): float(max(0, state.entries_behind))
        for one, state in raft.status().members.items()
        if one != raft.id
    }
    result.labelled["raft_replication_lag_entries"] = (("peer",), behind)


def _roles(result: Gauges, member: Member) -> None:
    """Adds the metrics for member roles, and for the role changes and leadership transfers that this member made."""
    configuration = member.configuration
    wanted = role_settings(configuration.settings)
    own = own_role(member)
    result.labelled["raftkv_role"] = (
        ("role",),
        {(name,): float(own == role) for name, role in _ROLES.items()},
    )
    result.values["raftkv_voters"] = float(len(configuration.voters))
    result.values["raftkv_voters_wished"] = float(desired_voter_count(wanted, configuration.ids))
    result.values["raftkv_standbys"] = float(len(configuration.standbys))
    promotions, transfers = member.changes.promotions, member.transfers
    result.labelled_counters["raftkv_role_changes"] = (
        ("cause",),
        {(str(cause),): float(promotions.get(cause, 0)) for cause in Cause},
    )
    result.labelled_counters["raftkv_leader_moves"] = (
        ("cause",),
        {(str(cause),): float(transfers.moved.get(cause, 0)) for cause in TransferCause},
    )
    result.counters["raftkv_leader_moves_failed"] = float(transfers.failed)


def _log(result: Gauges, member: Member) -> None:
    log = member.log
    stats, alarms = log.stats(), log.alarms()
    size, used = log_buffer_bytes(log, member.config)
    _DURATIONS.drain(member)
    result.labelled["adr_durability_level"] = (
        ("level",),
        {(level,): float(level == str(log.level)) for level in _LEVELS},
    )
    result.values.update(
        {
            "adr_ring_size_bytes": float(size),
            "adr_ring_used_bytes": float(used),
            "adr_ring_high_watermark_bytes": float(stats["high_watermark_bytes"]),
            "adr_drain_lag_bytes": float(max(0, stats["durable_lsn"] - stats["drained_lsn"])),
            "adr_drain_lag_seconds": log.lag_seconds(),
            "adr_drain_stalled": float(ALARM_STALLED in alarms),
            "adr_degraded": float(bool(alarms)),
            "adr_drain_last_success_timestamp_seconds": stats["last_drain_unix_milliseconds"] / 1000,
            "adr_log_segments": float(stats["segments"]),
            "adr_log_segment_bytes": float(stats["segment_bytes"]),
            "adr_generation": float(stats["generation"]),
            "adr_unsafe_shutdown_count": float(stats["unsafe_shutdowns"]),
            "adr_media_badblocks": float(stats["bad_sectors"]),
            "adr_recovery_replayed_entries": float(member.recovered.replayed),
            "adr_recovery_duration_seconds": member.recovered.duration_seconds,
            "adr_recovery_torn_tail_bytes": float(member.recovered.torn_tail_bytes),
        }
    )
    result.counters.update(
        {
            "adr_log_batches": float(stats["appended_batches"]),
            "adr_log_bytes": float(stats["appended_bytes"]),
            "adr_drain_bytes": float(stats["drained_bytes"]),
            "adr_drain_segments_rebuilt": float(stats["segment_rebuilds"]),
            "adr_ring_full": float(stats["ring_full"]),
            "adr_ring_backpressure_seconds": stats["backpressure_milliseconds"] / 1000,
            "adr_ring_wraps": float(stats.get("ring_wraps", 0)),
            "adr_log_fence": float(stats.get("fences", 0)),
        }
    )
    result.labelled_counters["adr_drain_errors"] = (
        ("op",),
        {(op,): float(stats[f"drain_errors_{op}"]) for op in ("space", "io", "sync")},
    )
    result.histograms["adr_drain_duration_seconds"] = _DURATIONS.drains
    result.histograms["adr_drain_fsync_duration_seconds"] = _DURATIONS.syncs
    result.histograms["etcd_disk_wal_fsync_duration_seconds"] = _DURATIONS.syncs
    result.histograms["etcd_disk_backend_commit_duration_seconds"] = _DURATIONS.commits


def _store(result: Gauges, member: Member) -> None:
    store, hub = member.store, member.watches.hub
    result.values.update(
        {
            "etcd_server_quota_backend_bytes": float(store.quota_bytes),
            "etcd_mvcc_db_total_size_in_bytes": float(store.db_size_bytes),
            "etcd_mvcc_db_total_size_in_use_in_bytes": float(store.db_size_in_use_bytes),
            "etcd_debugging_auth_revision": float(store.accounts.revision),
            "etcd_debugging_mvcc_keys_total": float(store.keys_total),
            "etcd_debugging_mvcc_current_revision": float(store.revision),
            "etcd_debugging_mvcc_compact_revision": float(max(0, store.compact_revision)),
            "etcd_debugging_mvcc_watch_stream_total": float(len(hub.streams)),
            "etcd_debugging_mvcc_watcher_total": float(hub.watchers_total),
            "etcd_debugging_mvcc_slow_watcher_total": float(hub.slow_watchers),
            "raftkv_backend_buffered_bytes": float(store.backend.buffered_bytes),
            "raftkv_backend_no_space": float(member.quota.exceeded),
        }
    )
    result.counters.update(
        {
            "etcd_mvcc_put": float(store.puts_total),
            "etcd_mvcc_delete": float(store.delete_ranges_total),
            "etcd_mvcc_txn": float(store.txns_total),
            "etcd_mvcc_range": float(store.ranges_total),
        }
    )
    if store.listed is not None:
        _prefixes(result, store.listed.stats(store.mvcc))
    result.values["raftkv_follows"] = float(store.follows)
    behind = max(0, store.following.source_revision - store.revision) if store.follows else 0
    result.values["raftkv_follows_revisions_behind"] = float(behind)
    result.values["raftkv_follows_silent_seconds"] = (
        monotonic() - store.following.last_step_at if store.follows else 0.0
    )
    result.labelled["raftkv_alarm"] = (
        ("Alarm", "Member"),
        {(alarm_name(alarm), f"{one:x}"): 1.0 for alarm, one in member.alarms.active},
    )
    result.counters["raftkv_corruption_checks"] = float(member.metrics.corruption_checks)
    result.values["raftkv_leases"] = float(len(store.leases))
    result.counters["etcd_debugging_lease_granted"] = float(store.leases.granted_total)
    result.counters["etcd_debugging_lease_revoked"] = float(store.leases.deleted_total)
    result.counters["etcd_debugging_lease_renewed"] = float(member.lessor.renewed_total)
    result.counters["etcd_debugging_server_lease_expired"] = float(member.lessor.expired_total)
    result.counters["etcd_debugging_mvcc_events"] = float(hub.events_total)
    result.counters["raftkv_apply_cache_misses"] = float(store.cache_misses_total)
    result.counters["raftkv_apply_fetched_records"] = float(member.prefetcher.fetched_total)


def _prefixes(result: Gauges, stats: dict[bytes, PrefixStats]) -> None:
    for families, figure in (
        (result.labelled, "keys"),
        (result.labelled, "bytes"),
        (result.labelled, "watches"),
        (result.labelled_counters, "writes"),
        (result.labelled_counters, "written_bytes"),
    ):
        values: dict[tuple[str, ...], float] = {
            (key_text(prefix),): float(getattr(one, figure)) for prefix, one in stats.items()
        }
        families[f"raftkv_prefix_{figure}"] = (("prefix",), values)


def _network(result: Gauges, member: Member, stats: dict[str, int]) -> None:
    links = member.peers.link_ids()
    for name, key, label in (
        ("etcd_network_peer_sent_bytes", "bytes_out", "To"),
        ("etcd_network_peer_received_bytes", "bytes_in", "From"),
    ):
        values: dict[tuple[str, ...], float] = {}
        for one, link in links.items():
            values[(f"{one:x}",)] = float(stats.get(f"link.{link}.{key}", 0))
        result.labelled_counters[name] = ((label,), values)
    result.labelled["raftkv_peer_queued_bytes"] = (
        ("To",),
        {(f"{one:x}",): float(stats.get(f"link.{link}.queued_bytes", 0)) for one, link in links.items()},
    )
    own = f"{member.identity.member_id:x}"
    active: dict[tuple[str, ...], float] = {}
    for one in member.peers.known:
        active[(own, f"{one:x}")] = float(one in member.peers.connected)
    result.labelled["etcd_network_active_peers"] = (("Local", "Remote"), active)
