"""A member's log and store on disk: opens them, stores received snapshots, and releases old log entries."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Final

from raftkv_node.adr.directory_guard import require_directory
from raftkv_node.adr.environment import Medium
from raftkv_node.adr.files import Files
from raftkv_node.adr.level import Level
from raftkv_node.adr.log import Log
from raftkv_node.adr.open_state import Recovered
from raftkv_node.adr.options import Identity as LogIdentity
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.volume import BALLAST_FILE
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.raft.raft import Raft
from raftkv_node.server.consensus.memory_alarm import MIN_INDEX_SHARE
from raftkv_node.server.consensus.replica import Replica
from raftkv_node.server.datadir import etcd_guard, last_alive, newer_data
from raftkv_node.server.datadir import identity as identities
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.datadir.wal_dir import configured_entries
from raftkv_node.server.member.environment import MemberEnvironment
from raftkv_node.server.membership.configuration_changes import is_caught_up
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.peers import generations as peer_generations
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.memory_limit import WARNING_SHARE, MemoryBudget, resident_bytes
from raftkv_node.server.snapshots.receiver import FAULTS, Prepared, SnapshotReceiver
from raftkv_node.server.snapshots.reclaim import committed_index
from raftkv_node.server.snapshots.sender import STALL_SECONDS, SnapshotSender
from raftkv_node.server.space.budget import Budget
from raftkv_node.server.transport.tls_settings import AUTO_TLS_DIRECTORY
from raftkv_node.store.backend import install
from raftkv_node.store.backend.prefix_metrics import MonitoredPrefixes
from raftkv_node.store.backend.snapshot import SnapshotSink
from raftkv_node.store.lease.missing import MAX_NAMED_KEYS
from raftkv_node.store.mvcc.index_memory import IndexTooLarge
from raftkv_node.store.store import Store
from raftkv_node.util.key_text import key_text

SEGMENT_BYTES: Final = 64 << 20
"""Size of a log segment. It is capped at a quarter of the log retention, because only whole segments are released."""
SILENT_TICKS: Final = 3
"""Heartbeat intervals without a message after which a voter counts as silent."""
INDEX_BYTES_PER_SECOND: Final = 4 << 20
"""A low rate at which an index is loaded. A member that restarts to install a snapshot is silent meanwhile."""
MIN_FREE_BYTES: Final = 1 << 30
"""Free disk space below which the log for the receiver of a snapshot no longer scales with the database."""


class MemberStorage:
    """Owns the log and the store, and the snapshot files in the data directory."""

    def __init__(
        self, config: NodeConfig, identity: Identity, environment: MemberEnvironment, metrics: Metrics, logger: Logger
    ) -> None:
        """Opens the log and the store, and resolves a snapshot installation that was interrupted."""
        self._data_dir = config.data_dir
        self._quota_bytes = config.quota_backend_bytes
        self._estimates_history = config.auto_compaction_when_full
        self.memory = MemoryBudget.for_limit(config.memory_limit)
        self._identity = identity
        self._environment = environment
        self._files = environment.files
        self._metrics = metrics
        self._logger = logger
        self._log_alarms: frozenset[str] = frozenset()
        self._prefix_metrics = MonitoredPrefixes(config.metrics_prefixes) if config.metrics_prefixes else None
        log, recovered = environment.open_log(log_options(config, identity))
        self.log: Log = log
        if log.level.rank < Level(config.minimum_durability).rank:
            logger.warn(
                "the log buffer's memory would not report a failed flush at a power loss",
                durability=log.level,
                remedy="upgrade Linux to 6.15 or later, or declare the device with --adr-survives-power-loss",
            )
        self.volumes = environment.volumes(config)
        self._data_volume = self.volumes[0] if self.volumes else None
        self.volatile = log.medium == Medium.MEMORY
        """Whether the log buffer is in volatile memory by choice."""
        self.mapped_log_bytes = config.adr_size if log.medium in (Medium.MEMORY, Medium.FILE) else 0
        """The size of a log buffer that may be on tmpfs, and then counts against the memory limit."""
        self.recovered: Recovered = recovered
        if resolve_snapshot_install(self._files, config.data_dir, recovered):
            index = recovered.snapshot.index if recovered.snapshot is not None else 0
            logger.info("finished an interrupted snapshot installation", index=index)
        with environment.loading_store(log) if identity.begun else nullcontext():
            store = self._open_store(config.data_dir / install.BACKEND)
        self.store = store
        if orphans := [key for keys in store.leases.orphans.values() for key in keys]:
            logger.warn(
                "keys never expire, because their leases are missing",
                count=len(orphans),
                keys=",".join(map(key_text, orphans[:MAX_NAMED_KEYS])),
                remedy="delete each key, or put it again",
            )

    def _open_store(self, directory: Path, start_thread: bool = True, max_index_bytes: int | None = None) -> Store:
        store = self._environment.open_store(
            directory,
            cluster_id=self._identity.cluster_id,
            member_id=self._identity.member_id,
            quota_backend_bytes=self._quota_bytes,
            value_cache_bytes=self.memory.value_cache_bytes,
            buffer_limit_bytes=self.memory.backend_buffer_bytes,
            start_thread=start_thread,
            listed=self._prefix_metrics,
            estimates_history=self._estimates_history,
            max_index_bytes=max_index_bytes,
        )
        store.backend.reservation.volume = self._data_volume
        return store

    def log_alarm_changes(self) -> None:
        """Logs each alarm of the Raft log once when it is raised and once when it clears."""
        alarms = self.log.alarms()
        if alarms.keys() == self._log_alarms:
            return
        for name in sorted(alarms.keys() - self._log_alarms):
            self._logger.warn("the log is degraded", alarm=name, reason=alarms[name])
        for name in sorted(self._log_alarms.difference(alarms)):
            self._logger.info("the log has recovered", alarm=name)
        self._log_alarms = frozenset(alarms)

    def adjust_drain(self, raft: Raft, connected: Collection[int]) -> None:
        """Drains a volatile log buffer immediately for as long as a voter is silent.

        Hosts often fail one after another. Entries that reach the disk in between survive the loss of the majority.
        """
        disconnected = any(voter != raft.id and voter not in connected for voter in raft.configuration.all_voters)
        self.log.drain_eagerly(disconnected or raft.has_silent_voter(SILENT_TICKS))

    def open_sink(self) -> SnapshotSink:
        """Creates the destination for an incoming snapshot. Runs on a worker thread."""
        require_directory(self._data_dir)
        map_bytes = self.store.backend.map_bytes
        return SnapshotSink(self._data_dir / install.PARTIAL, self._identity.cluster_id, map_bytes, self._data_volume)

    def complete(self, sink: SnapshotSink) -> Prepared:
        """Makes a fully received snapshot durable and opens it as a store. Runs on a worker thread."""
        started = self._environment.clock()
        snapshot = sink.finish()
        try:
            directory = install.complete(self._files, self._data_dir)
            self._metrics.snapshots.sync_seconds.add(self._environment.clock() - started)
            return Prepared(snapshot, self._open_store(directory, False, self._second_index_bytes()))
        except IndexTooLarge:
            return Prepared(snapshot, None)
        except FAULTS:
            # The log has no marker for this snapshot, and the next transfer needs its space.
            with suppress(OSError):
                install.discard(self._files, self._data_dir)
            raise

    def _second_index_bytes(self) -> int | None:
        """Returns the memory for a snapshot's index, or None if a restart would not provide more."""
        limit_bytes = self.memory.limit_bytes
        if not limit_bytes or self.store.index_bytes <= MIN_INDEX_SHARE * limit_bytes:
            return None
        return int(WARNING_SHARE * limit_bytes) - resident_bytes()

    def discard(self, store: Store | None) -> None:
        """Closes and deletes a snapshot that was made durable but is not needed. Runs on a worker thread."""
        if store is not None:
            store.close(commit=False)
        install.discard(self._files, self._data_dir)

    def swap_directories(self) -> None:
        """Moves the installed snapshot into the place of the old backend. Runs on a worker thread."""
        install.swap(self._files, self._data_dir)
        self.store.backend.renamed_to(install.BACKEND)


class LogRetention:
    """Decides which log entries are no longer needed, and releases them."""

    def __init__(
        self,
        config: NodeConfig,
        log: Log,
        store: Store,
        replica: Replica,
        sender: SnapshotSender,
        receiver: SnapshotReceiver,
        files: Files,
    ) -> None:
        self._config = config
        self._log = log
        self._store = store
        self._replica = replica
        self._sender = sender
        self._receiver = receiver
        self._files = files
        self._released = 0
        self._needed: dict[int, int] = {}
        """The first index that each member needs, from the start of its snapshot transfer until it has caught up."""

    def _track_receivers(self) -> None:
        """Follows the receivers of snapshots through the log. Forgets those that no longer depend on this log."""
        needed = {peer: index + 1 for peer, index in self._sender.snapshot_indexes().items()}
        finished = [peer for peer in self._needed if peer not in needed]
        if finished:
            members = self._replica.raft.status().members
            load_seconds = self._store.index_bytes // INDEX_BYTES_PER_SECOND
            stall_ticks = (STALL_SECONDS + load_seconds) * 1000 / self._config.heartbeat_interval
            for peer in finished:
                status = members.get(peer)
                if status is None or status.answered_ticks_ago is None or status.answered_ticks_ago > stall_ticks:
                    continue
                if status.match + 1 >= self._log.first_index and not is_caught_up(status, self._config.election_ticks):
                    needed[peer] = status.match + 1
        self._needed = needed

    def _receiver_limit_bytes(self) -> int:
        """Returns the maximum size of the log that is kept for the receivers of snapshots.

        A receiver writes the database and then reads it to build its index. Clients write at most a quarter of a disk's
        throughput (docs/planning.md), so the log grows by at most half of the database's size in the meantime.
        """
        minimum, scaled = 2 * self._config.log_retention_bytes, self._store.db_size_in_use_bytes // 2
        if scaled <= minimum:
            return minimum
        try:
            free_bytes = self._files.free_bytes(self._config.adr_drain_dir or self._config.data_dir)
        except OSError:
            return minimum
        return scaled if free_bytes >= MIN_FREE_BYTES else minimum

    def _first_affordable_index(self, budget: Budget) -> int:
        """Returns the first entry that the volume has space to keep (D25)."""
        log, raft = self._log, self._replica.raft
        first = log.tail_index(budget.retention_bytes)
        if first > log.first_index and raft.is_leader:
            for peer, status in raft.status().members.items():
                silent_ticks, needed = status.answered_ticks_ago, self._needed.get(peer, status.match + 1)
                is_responding = silent_ticks is not None and silent_ticks <= self._config.election_ticks
                if is_responding and not status.storage_stalled and needed >= log.first_index:
                    first = min(first, needed)
        return max(first, log.tail_index(budget.replication_bytes))

    def release(self, budget: Budget | None = None) -> None:
        """Releases log entries that are covered by a synced backend commit (D14) and not retained for lagging members.

        The entries after a snapshot are kept until its receiver has caught up. The receiver would otherwise need the
        next snapshot as soon as it has installed this one.
        """
        if self._replica.installing or self._receiver.renaming:
            return
        log, config = self._log, self._config
        committed = self._store.committed_index
        log.stored_below_index = committed + 1
        below = max(committed + 1 - config.log_retention_entries, log.tail_index(config.log_retention_bytes))
        self._track_receivers()
        if self._needed:
            below = max(min(below, *self._needed.values()), log.tail_index(self._receiver_limit_bytes()))
        if budget is not None:
            below = max(below, self._first_affordable_index(budget))
        if max(below - 1, self._store.applied_index - config.log_retention_entries) > committed:
            self._store.backend.queue.expedite()
        below = min(below, committed + 1)
        if below > 1:
            log.release(below)
        released = log.first_index - 1
        if released > self._released:
            self._released = released
            self._replica.raft.entries_released(released)


def log_options(config: NodeConfig, identity: Identity) -> LogOptions:
    """Builds the log's options from the flags and the member's identity."""
    return LogOptions(
        data_dir=config.data_dir,
        identity=LogIdentity(
            cluster_id=identity.cluster_id,
            member_id=identity.member_id,
            number=identity.number,
            disk_uuid=identity.disk_uuid,
            namespace=config.namespace,
            cluster_name=config.cluster_name,
        ),
        adr_path=config.adr_path,
        adr_size_bytes=config.adr_size,
        adr_medium=None if config.adr_medium == "auto" else Medium(config.adr_medium),
        adr_survives_power_loss=config.adr_survives_power_loss,
        adr_restorable=config.adr_restorable,
        drain_dir=config.adr_drain_dir,
        drain_interval_seconds=config.adr_drain_interval,
        drain_size_bytes=config.adr_drain_size,
        minimum_durability=Level(config.minimum_durability),
        segment_size_bytes=min(SEGMENT_BYTES, config.log_retention_bytes // 4),
        identity_files=configured_entries(config)
        | {identities.FILE_NAME, peer_generations.FILE_NAME, AUTO_TLS_DIRECTORY, BALLAST_FILE}
        | {etcd_guard.FILE_NAME, etcd_guard.SEEN_FILE_NAME, last_alive.FILE_NAME},
        begun=identity.begun,
        begins_cluster=bool(identity.founding) and not identity.begun,
        committed_index=lambda: committed_index(config.data_dir),
        check_configuration=newer_data.check_configuration,
    )


def resolve_snapshot_install(files: Files, data_dir: Path, recovered: Recovered) -> bool:
    """Finishes or discards an interrupted snapshot installation. Must run before the store is opened.

    Returns True if an installation was finished.
    """
    mark = recovered.snapshot
    return install.recover_interrupted(files, data_dir, (mark.index, mark.term) if mark is not None else None)
