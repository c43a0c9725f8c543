"""A cluster member: its Raft core, log, store and peer connections, and its part of each event loop iteration (turn).

The design depends on this order within a turn:

1. Received messages are stepped through the Raft core.
2. Client writes are proposed as one entry.
3. The core's output is persisted with one fence.
4. Messages and replies that waited for durability are sent.
5. Committed entries are applied as one batch.
6. Reads whose read index has been applied are served.
7. Watchers are notified.
"""

from __future__ import annotations

import random
import struct
from collections.abc import Collection, Sequence
from dataclasses import replace
from pathlib import Path
from time import monotonic
from typing import Final, Protocol

from raftkv_node.adr import PRESSURE_FULL, PRESSURE_SHRINK, Level, Log, LogOptions, Recovered
from raftkv_node.adr import Identity as LogIdentity
from raftkv_node.adr.files import Files
from raftkv_node.api.errors import NO_LEADER, STOPPED
from raftkv_node.api.methods import BY_NUMBER
from raftkv_node.config import NodeConfig
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft import (
    Configuration,
    Message,
    MessageType,
    NotLeaderError,
    ProposalError,
    ProposalReason,
    Raft,
    Ready,
    SoftState,
)
from raftkv_node.releases import FEATURE_LEVEL, FIRST_RELEASE
from raftkv_node.server.consensus.alarms import ClusterAlarms
from raftkv_node.server.consensus.applier import Applier
from raftkv_node.server.consensus.compaction import auto_compaction
from raftkv_node.server.consensus.history_purge import HistoryPurge
from raftkv_node.server.consensus.prefetch import Prefetcher
from raftkv_node.server.consensus.quota import Quota
from raftkv_node.server.consensus.reads import Reads
from raftkv_node.server.consensus.replica import Replica, initial_state, raft_config
from raftkv_node.server.consensus.timestamps import Timestamps
from raftkv_node.server.consensus.writes import NO_CALL, WriteLimits, Writes
from raftkv_node.server.datadir import identity as identities
from raftkv_node.server.datadir import newer_data
from raftkv_node.server.datadir.feature_level import FeatureLevelFile
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.datadir.wal_dir import configured_entries
from raftkv_node.server.leases.keep_alives import KeepAlives
from raftkv_node.server.leases.lessor import Lessor
from raftkv_node.server.membership.configuration_changes import ConfigurationChanges, refusal
from raftkv_node.server.membership.feature_levels import FeatureLevels, feature_level_error, is_new
from raftkv_node.server.membership.leader_transfers import LeaderTransfers
from raftkv_node.server.membership.members import peer_url, peer_urls, role_settings, settings
from raftkv_node.server.membership.roles import desired_voter_count
from raftkv_node.server.membership.tickets import Tickets
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.peers import generations as peer_generations
from raftkv_node.server.peers.admission import Admission
from raftkv_node.server.peers.generations import PeerGenerations
from raftkv_node.server.peers.links import Peers, PeerTls, Transport
from raftkv_node.server.peers.pending_requests import Done, PendingRequests
from raftkv_node.server.peers.resolver import make_resolver
from raftkv_node.server.runtime.descriptors import WAIT_SECONDS, WaitingFiles
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.log import member as format_id
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.snapshots.admin_reads import AdminReads
from raftkv_node.server.snapshots.receiver import Prepared, SnapshotReceiver
from raftkv_node.server.snapshots.reclaim import committed_index
from raftkv_node.server.snapshots.sender import SnapshotSender
from raftkv_node.server.streams.chunked_ranges import ChunkedRanges, ChunkTransport
from raftkv_node.server.streams.multi_step_calls import MultiStepCalls
from raftkv_node.server.streams.range_streams import RangeStreams
from raftkv_node.server.streams.watches import Watches
from raftkv_node.server.transport.tls_settings import AUTO_TLS_DIRECTORY
from raftkv_node.store import commands
from raftkv_node.store.auth.checks import encode_caller
from raftkv_node.store.auth.state import ROOT
from raftkv_node.store.backend import install
from raftkv_node.store.backend.prefix_metrics import MonitoredPrefixes
from raftkv_node.store.backend.snapshot import SnapshotSink, SnapshotSource
from raftkv_node.store.errors import REPLICA_LOADING, UNAVAILABLE, EtcdError
from raftkv_node.store.store import Store

MAX_APPLY_GAP: Final = 5000
"""Maximum number of committed but unapplied entries. Above it, new writes fail with etcd's "too many requests"."""
APPLY_BUDGET_SECONDS: Final = 0.002
SEGMENT_BYTES: Final = 64 << 20
"""Size of a log segment. It is capped at a quarter of the log retention, because only whole segments are released."""
PUBLISH_RETRY_SECONDS: Final = 2.0
COMMIT_NOTICE_SECONDS: Final = 0.002
"""Delay before a commit index that no append has carried is sent in a message of its own. A client that writes
sequentially usually writes again within this time, which saves the followers one turn per write."""
WAS_REMOVED: Final = EtcdError(UNAVAILABLE, "raftkv: this member was removed from the cluster")
_CONTEXT: Final = struct.Struct("<Q")


class Engine(Transport, ChunkTransport, Protocol):
    """The parts of the engine that a member uses."""

    def flush(self) -> None: ...


class Failure(Exception):
    """A fatal error that stops the node. The message is one sentence."""


class Member:
    """A node that has an identity. Owns the Raft core, the log, the store, the peer connections and client streams."""

    def __init__(
        self,
        config: NodeConfig,
        identity: Identity,
        founding: Configuration,
        *,
        transport: Engine,
        answers: Responses,
        workers: Workers,
        metrics: Metrics,
        logger: Logger,
        tls: PeerTls | None = None,
    ) -> None:
        """Opens the log and the store. Their errors are raised before anything is changed or sent."""
        self.config = config
        self.identity = identity
        self.metrics = metrics
        self._answers = answers
        self._workers = workers
        self._transport = transport
        self._logger = logger
        self._publish_at = 0.0
        self._own_attributes = rpc_pb2.Member(
            ID=identity.member_id, name=config.name, clientURLs=config.client_urls
        ).SerializeToString(deterministic=True)
        self._removed: frozenset[int] = frozenset()
        self._just_removed: frozenset[int] = frozenset()
        """Newly removed members. Their connections stay open until the next tick, because a client may have asked one
        of them for its own removal and still waits for the response."""
        self._committed: Configuration | None = None
        self.feature_level = 0
        """The cluster's feature level, which every member supports, from the latest configuration known to be
        committed."""
        self._settings: bytes | None = None
        self._recorded_url = ""
        """This member's peer URL in the configuration, which the other members dial."""
        self._opened = False
        self._last_leader = 0
        self._log_alarms: frozenset[str] = frozenset()
        self._released = 0
        self._commit_sent = 0
        self.send_commit_at: float | None = None
        """Time at which to send the commit index to members that have no waiting clients. None if nothing is due."""
        self.history_purge = HistoryPurge()
        self._leader_rejects = False
        """True if the leader recently rejected a proposal. Proposing resumes at the next tick or with the next
        leader."""
        self.removed_from_cluster = False
        self._leader_lost_at: float | None = monotonic()
        peer_generations = PeerGenerations(
            config.data_dir,
            workers,
            self._openings_stored,
            lambda reason: logger.warn("openings of members are not kept", reason=reason),
        )
        self._level_note = FeatureLevelFile(config.data_dir, workers, logger)
        self._open_disk()
        self._build_consensus(founding, peer_generations, tls)
        self._build_membership()
        self._build_client_paths()
        self._release()
        self._configuration_changed(self.raft.configuration)
        self._update_feature_level(self.raft.committed_configuration[1])
        if not identity.begun:
            self.save_identity(replace(self.identity, begun=True, began_level=FEATURE_LEVEL))
        self.admission.check_gate(monotonic())

    def _open_disk(self) -> None:
        """Opens the log and the store, and resolves a snapshot installation that was interrupted."""
        config = self.config
        log_files = WaitingFiles()
        self.log, recovered = Log.open(replace(log_options(config, self.identity), files=log_files))
        log_files.wait_seconds = WAIT_SECONDS
        self.recovered: Recovered = recovered
        self._files = Files()
        if resolve_snapshot_install(self._files, config.data_dir, recovered):
            index = recovered.snapshot.index if recovered.snapshot is not None else 0
            self._logger.info("the installation of a snapshot is finished", index=index)
        self._prefix_metrics = MonitoredPrefixes(config.metrics_prefixes) if config.metrics_prefixes else None
        self.store = self._open_store(config.data_dir / install.BACKEND)
        self.quota = Quota(self.store, self._logger)

    def _build_consensus(self, founding: Configuration, peer_generations: PeerGenerations, tls: PeerTls | None) -> None:
        """Creates the Raft core, the peer connections and the snapshot transfer components."""
        config, identity = self.config, self.identity
        self._initial_configuration = founding.encode()
        self.raft = Raft(
            raft_config(identity.member_id, config.election_ticks, config.pre_vote, random.SystemRandom().randint),
            initial_state(self.recovered, self.log, self.store, founding),
        )
        self.admission = Admission(
            identity,
            founding,
            gate_timeout_seconds=config.newest_disk_patience,
            peer_generations=peer_generations,
            log=self.log,
            recovered=self.recovered,
            raft=self.raft,
            host=self,
            logger=self._logger,
        )
        self.store.set_term(self.raft.term)
        self.store.set_durable_index(self.raft.durable_index)
        self.resolver = make_resolver(config.resolver)
        self.peers = Peers(
            self._transport,
            self.admission,
            resolver=self.resolver,
            tls=tls or PeerTls(config.peer_cert_file, config.peer_key_file, config.peer_trusted_ca_file),
            metrics=self.metrics,
            logger=self._logger,
        )
        self.pending_requests = PendingRequests(self.peers)
        self.replica = Replica(self.raft, self.log, self.peers.send, self._workers, self.metrics, self._transport.flush)
        self.snapshot_sender = SnapshotSender(self.raft, self._workers, self.metrics, self._logger, self._open_source)
        self.admin_reads = AdminReads(self._workers, self.log, self._open_source, identity.cluster_id)
        self.snapshot_receiver = SnapshotReceiver(self.raft, self._workers, self.metrics, self._logger, self)

    def _build_membership(self) -> None:
        """Creates the components with which the leader manages membership, restarts, leadership and feature levels."""
        tick = self.config.heartbeat_interval / 1000
        self.changes = ConfigurationChanges(self.raft, tick, self.config.request_timeout_seconds)
        self.tickets = Tickets(self.raft, self.changes, lambda: self.admission.generations)
        self.transfers = LeaderTransfers(self.raft, tick)
        self.levels = FeatureLevels(
            self.raft,
            self.changes,
            self.tickets,
            tick,
            runs=lambda: self.admission.runs,
            finalize_after_seconds=self._finalize_after_seconds,
        )

    def _finalize_after_seconds(self) -> float | None:
        """Returns how long an upgrade can be rolled back, or None for no limit.

        A standalone member uses its own flag. Under the operator, the replicated settings apply.
        """
        if not self.identity.operated:
            return self.config.finalize_upgrade_after
        return settings(self.raft.configuration.settings).finalize_after_seconds or None

    def _build_client_paths(self) -> None:
        """Creates the components that serve clients: the write path, reads, leases and streams."""
        config, store, transport, metrics = self.config, self.store, self._transport, self.metrics
        timeout, limit_bytes = config.request_timeout_seconds, config.max_request_bytes
        self.writes = Writes(
            random.SystemRandom().randrange(1, 1 << 63), WriteLimits(max_batch_bytes=config.max_batch_bytes), timeout
        )
        self.writes.passed_index = store.applied_index
        self._auto_compaction = auto_compaction(config)
        self.alarms = ClusterAlarms(self.identity.member_id, store, self.quota, self.writes, self._logger)
        self._timestamps = Timestamps(self.raft, store)
        self.reads = Reads(timeout)
        self.watches = Watches(
            store, transport, self._workers, metrics, limit_bytes, config.watch_progress_notify_interval
        )
        self.range_streams = RangeStreams(store, self.reads, transport, self._workers, metrics, limit_bytes)
        self.chunked_ranges = ChunkedRanges(store, transport, self._workers, limit_bytes)
        self.multi_step_calls = MultiStepCalls(self._workers)
        self.lessor = Lessor(
            store,
            self.raft,
            self.reads,
            self.writes,
            self._answers,
            tick_seconds=config.heartbeat_interval / 1000,
            election_seconds=config.election_timeout / 1000,
        )
        self.keep_alives = KeepAlives(store, self.lessor, self.ask_leader, transport, metrics, timeout)
        self.prefetcher = Prefetcher(self.identity.member_id, store, self.writes, self._workers)
        self.applier = Applier(
            self.identity.member_id,
            store=store,
            replica=self.replica,
            writes=self.writes,
            answers=self._answers,
            metrics=metrics,
            prefetcher=self.prefetcher,
            notify=self.watches.notify,
            count_origin=self.transfers.origins.add,
            on_new_term=self._on_new_term,
        )

    # -- state ---------------------------------------------------------------------------------------------------------

    @property
    def configuration(self) -> Configuration:
        """The Raft configuration currently in effect."""
        return self.raft.configuration

    @property
    def opened(self) -> bool:
        """Whether the cluster has been opened to clients (M2)."""
        encoded = self.raft.configuration.settings
        if encoded is not self._settings:  # cached, because this is read for every batch of calls
            self._opened = settings(encoded).opened
            self._settings = encoded
        return self._opened

    @property
    def leader_id(self) -> int:
        """The leader's member ID, or 0 if no leader is known."""
        return self.raft.leader_id

    @property
    def is_voter(self) -> bool:
        return self.configuration.is_voter(self.identity.member_id)

    @property
    def is_standby(self) -> bool:
        """Whether this member is a standby: a non-voter that is not waiting to fill a vacancy (M13).

        A standby serves the requests that need no vote.
        """
        configuration = self.configuration
        own = self.identity.member_id
        if configuration.is_voter(own) or own not in configuration.ids:
            return False
        wanted = role_settings(configuration.settings)
        return own in configuration.standbys or (
            wanted.replicas > 0 and desired_voter_count(wanted, configuration.ids) <= len(configuration.voters)
        )

    @property
    def is_learner(self) -> bool:
        """Whether this member is a non-voter that awaits promotion. Such a member responds like an etcd learner."""
        return not self.is_voter and not self.is_standby

    @property
    def may_vote(self) -> bool:
        """Whether this member may take part in consensus at all (M5, M6)."""
        return self.admission.may_vote

    @property
    def _bootstraps_alone(self) -> bool:
        """Whether this member is the only voter of a cluster that has never held an election.

        There is no leader to wait for in that case, and an election timeout would only delay joining members.
        """
        return self.raft.term == 0 and self.raft.configuration.all_voters == {self.identity.member_id}

    def ask_leader(self, method: int, message: bytes, deadline: float, done: Done, user: str = "") -> bool:
        """Forwards a user's call to the leader, which must be another member.

        Returns False if the leader is unreachable, or if the cluster's feature level is too low for the method (L5).
        """
        if BY_NUMBER[method].level > self.feature_level:
            return False
        return self.pending_requests.ask(self.leader_id, method, message, deadline, done, user)

    @property
    def as_root(self) -> bytes:
        """Caller identity (root) for client-type commands that this member issues itself, such as auto-compaction."""
        return encode_caller(self.store.accounts, ROOT)

    def published(self) -> dict[int, rpc_pb2.Member]:
        """Returns the attributes (name and client URLs) that members have published, by member ID."""
        return {peer: rpc_pb2.Member.FromString(encoded) for peer, encoded in self.store.members.items()}

    # -- the `AdmissionHost` interface (introductions.py) --------------------------------------------------------------

    def save_identity(self, identity: Identity) -> None:
        """Durably saves an updated identity, with the same IDs, before anything depends on the change."""
        identities.save(self.config.data_dir, identity)
        self.identity = identity

    def _openings_stored(self) -> None:
        self.admission.broadcast_generations()

    @property
    def connected(self) -> Collection[int]:
        """IDs of the members to which messages can currently be sent."""
        return self.peers.connected

    def send_generations(self, to: int, peer_generations: bytes) -> None:
        """Sends the log generations that this member has stored (`peer_generations`) to the member `to`."""
        self.peers.send_generations(to, peer_generations)

    def receipt(self, member: int) -> tuple[int, int]:
        """Returns the latest (term, index) that `member` has acknowledged since its last handshake, or (0, 0) if
        none."""
        return self.replica.receipts.get(member, (0, 0))

    def forget_receipt(self, member: int) -> None:
        """Discards the last acknowledgement of `member`, which has reconnected with a different log generation."""
        self.replica.receipts.pop(member, None)

    def was_removed(self) -> None:
        """Marks this member as removed from the cluster, and closes all client streams.

        Its data can only become staler, so it stops serving and watchers must resume on another member.
        """
        if not self.removed_from_cluster:
            self.removed_from_cluster = True
            self._logger.warn("this member was removed from the cluster")
            self._abandon_streams(WAS_REMOVED)

    def _abandon_streams(self, error: EtcdError) -> None:
        """Closes all client streams with `error`, so that clients retry here or on another member."""
        self.watches.abandon(error)
        self.range_streams.abandon(error)
        self.chunked_ranges.abandon(error)
        self.keep_alives.abandon(error)
        self.multi_step_calls.abandon(error)

    # -- event loop ----------------------------------------------------------------------------------------------------

    def receive(self, batches: Sequence[tuple[int, list[bytes]]], now: float) -> None:
        """Decodes the frames received from other members and processes their Raft messages."""
        self.step(self.peers.receive(batches, now))

    def step(self, messages: Sequence[Message]) -> None:
        """Passes messages from admitted peers to the Raft core. Drops them until this member may take part (M5)."""
        if messages and self.may_vote:
            self.replica.step(messages)

    def tick(self, now: float) -> None:
        """Runs the member's periodic work. Called once per heartbeat interval."""
        if self.may_vote:
            if self._bootstraps_alone:
                self.raft.campaign()
            self.raft.tick()
        self.peers.tick(now)
        if self._just_removed:
            self.peers.refuse_removed(self._just_removed)
            self._just_removed = frozenset()
        self.admission.tick(now)
        self._leader_rejects = False
        has_leader = self.leader_id != 0
        self._fail(self.writes.expire(now, has_leader))
        self.reads.expire(now)
        self.pending_requests.tick(now)
        self.lessor.tick(now)
        self.keep_alives.tick(now)
        if self.store.accounts.enabled:
            self.store.accounts.sessions.tick(now, self.config.auth_token_ttl)
        self.applier.finish_compactions()
        self._compact(now)
        self.watches.tick(now)
        self.chunked_ranges.advance()
        self._publish(now)
        self._log_alarm_changes()
        self._level_note.write()
        self.quota.check()
        if self.leader_id:
            self.alarms.tick(now, self.feature_level, self.raft.is_leader, self.peers.connected)
        self.snapshot_sender.tick(now)
        self.admin_reads.tick(now)
        self.snapshot_receiver.tick(now)
        self._release()
        if self.raft.is_leader:
            self.tickets.tick(now)
            change = self.changes.adjust_roles(now, self._roles_changed)
            if change is not None:
                voters = ",".join(format_id(peer) for peer in sorted(change.voters))
                self._logger.info("voters are to change", voters=voters, cause=str(change.cause))
            self.levels.tick(now)
            if self._accepting:
                self._timestamps.tick(now, self.feature_level)
        move = self.transfers.tick(
            self.peers.connected, lambda: not self.changes.changing and not self.tickets.held(now)
        )
        if move is not None:
            self._logger.info("the lead is to move", to=format_id(move.target), cause=str(move.cause))
        if self._leader_lost_at is not None and now - self._leader_lost_at >= 3 * self.config.election_timeout / 1000:
            self.watches.cancel_without_leader(NO_LEADER)
            self.range_streams.cancel_without_leader(NO_LEADER)
            self.keep_alives.cancel_without_leader(NO_LEADER)
            self.multi_step_calls.cancel_without_leader(NO_LEADER)

    def advance(self, now: float) -> bool:
        """Proposes writes, persists and sends Raft output, applies committed entries and serves reads.

        Returns True if work is left for the next turn.
        """
        self.keep_alives.advance(now)
        leases_left = self.lessor.advance()
        self._propose(now)
        self.raft.eager = bool(self.writes.pending or self.reads.waiting or self.watches.count)
        if self.send_commit_at is not None and now >= self.send_commit_at:
            self.raft.tell_commit()
            self._commit_sent = self.raft.commit_index
        if self.reads.waiting:
            context = self.reads.next_attempt(now, self.leader_id != 0)
            if context is not None:
                self.raft.read_index(context)
        for ready in self.replica.advance():
            self._handle_ready(ready, now)
        if not (self.replica.committed and self.raft.is_leader):
            # A follower flushes before it applies, because the leader is waiting for its acknowledgement. A leader with
            # entries to apply defers the flush, so that its own clients come first.
            self._transport.flush()
        if self.replica.restored is not None:
            self._install(now)
        if self.peers.dropped:
            self._report_dropped()
        if self.writes.pending:
            self._record_timings()
        self.store.set_durable_index(self.raft.durable_index)
        more = bool(self.replica.committed) and self.applier.run(monotonic() + APPLY_BUDGET_SECONDS)
        if self.store.follows and self.store.following.loading:
            self._abandon_streams(REPLICA_LOADING)
        if self.raft.has_ready():
            for ready in self.replica.advance():
                self._handle_ready(ready, now)
            more = more or bool(self.replica.committed) or self.raft.has_ready()
        # Each commit index is announced only once. A member that cannot receive it now (for example, because its window
        # is full) gets it with the next append or heartbeat. Retrying at once would be a busy loop.
        if self.raft.commit_index == self._commit_sent or not self.raft.commit_untold:
            self.send_commit_at = None
        elif self.send_commit_at is None:
            self.send_commit_at = now + COMMIT_NOTICE_SECONDS
        if self.reads.waiting:
            self.reads.serve(self.store.applied_index)
        self.changes.settle(now)
        self.history_purge.run(self.store)
        self._check()
        return more or leases_left or (self.writes.may_propose() and self._accepting)

    def _compact(self, now: float) -> None:
        """Proposes an automatic compaction if one is due, with the same command that a client would use."""
        store = self.store
        is_leader = self.raft.is_leader and not store.follows
        revision = self._auto_compaction.tick(now, store.revision, store.compact_revision, is_leader)
        if revision:
            self._logger.info("automatic compaction", revision=revision, newest=store.revision)
            request = rpc_pb2.CompactionRequest(revision=revision).SerializeToString()
            self.writes.accept(commands.COMPACT, [NO_CALL], [request], now, self.as_root)

    def _report_dropped(self) -> None:
        """Reports peers whose outgoing messages were dropped to the Raft core as unreachable.

        The core then sends such a peer only one append until the peer responds.
        """
        for peer in self.peers.dropped:
            self.raft.report_unreachable(peer)
        self.peers.dropped.clear()

    @property
    def _accepting(self) -> bool:
        """Whether a proposal can be submitted now: the leader accepts proposals and the log buffer is not full."""
        return self._leader_accepts and self.log.pressure() < PRESSURE_FULL

    @property
    def _leader_accepts(self) -> bool:
        """Whether the leader would accept a proposal. Proposals wait during a leadership transfer."""
        return not (self.raft.leader_id == 0 or self._leader_rejects or self.raft.transferee)

    @property
    def overloaded(self) -> bool:
        """Whether the applied index is so far behind the commit index that new writes are rejected."""
        return self.raft.commit_index - self.store.applied_index > MAX_APPLY_GAP

    def _propose(self, now: float) -> None:
        """Batches queued writes into one entry, and appends it locally or forwards it to the leader."""
        writes = self.writes
        if not writes.may_propose() or not self._leader_accepts:
            return
        pressure = self.log.pressure()
        if pressure >= PRESSURE_FULL:
            return
        proposal = writes.take(now, small=pressure >= PRESSURE_SHRINK)
        if self.feature_level < commands.HIGHEST_LEVEL:
            self._check_level(proposal.kinds)
        data = commands.encode_batch(self.identity.member_id, proposal.first_seq, proposal.kinds, proposal.payloads)
        self.metrics.batch_requests.add(len(proposal.call_ids))
        proposal.proposed = monotonic()
        try:
            if self.raft.is_leader:
                ref = self.raft.propose(data)
                writes.appended(proposal, ref.term, ref.index)
            else:
                proposal.submitted_term = self.raft.term
                self.raft.forward(data, _CONTEXT.pack(proposal.first_seq))
        except ProposalError as error:
            self._fail(writes.refused(proposal.first_seq, refusal(error)))

    def _check_level(self, kinds: bytes) -> None:
        """Raises `Failure` if a command needs a higher feature level than the cluster has (L5_NOTHING_EARLY).

        Older members would stop at a command that they do not know. `node.py` rejects such calls before this check.
        """
        level = commands.level_of(kinds)
        if level > self.feature_level:
            raise Failure(f"L5_NOTHING_EARLY: a command of feature level {level}, at level {self.feature_level}")

    def _handle_ready(self, ready: Ready, now: float) -> None:
        """Handles the parts of a `Ready` other than log writes and ordinary messages."""
        self.prefetcher.examine(ready.entries)
        if ready.soft_state is not None:
            self._leader_may_have_changed(ready.soft_state, now)
        if ready.configuration is not None:
            self._configuration_changed(ready.configuration.configuration)
        for state in ready.read_states:
            duration = self.reads.confirmed(state.context, state.index, now)
            if duration is not None:
                self.metrics.read_index.add(duration)
        for failure in ready.read_failures:
            self.reads.failed(failure.context, failure.reason, now)
        for rejected in ready.rejected_proposals:
            self._rejected(_CONTEXT.unpack(rejected.context)[0], rejected.reason)
        for peer in ready.snapshot_requests:
            self.snapshot_sender.wanted(peer, now)
        for message in ready.snapshot_messages:
            if message.type == MessageType.SNAPSHOT:
                self.snapshot_receiver.receive(message, now)
            else:
                self.snapshot_sender.answered(message, now)
        committed = self.raft.committed_configuration[1]
        if committed is not self._committed:
            self._committed = committed
            self._configuration_committed(committed)

    def _configuration_committed(self, configuration: Configuration) -> None:
        """Acts on the parts of a configuration that are irreversible once committed: removals and the feature level."""
        removed = configuration.removed
        if removed != self._removed:
            self._just_removed |= removed - self._removed
            self.admission.forget(removed)
            self._removed = removed
            if self.identity.member_id in removed:
                self.was_removed()
        self._update_feature_level(configuration)

    def _update_feature_level(self, committed: Configuration) -> None:
        """Adopts a higher feature level from the committed configuration, and disconnects peers that lack it (L4).

        The level never decreases. Raises `Newer` if this member does not support the level.
        """
        level = settings(committed.settings).feature_level
        if level > self.feature_level:
            newer_data.check_configuration(committed.encode())
            self.feature_level = level
            self._level_changed(level)
            self.peers.disconnect(self.admission.too_old)

    def _on_new_term(self, term: int) -> None:
        """Lets the leader check the feature level once the first entry of its term is applied.

        The leader may change the configuration from that point on. A new cluster therefore reaches its feature level
        before it serves clients, or soon after.
        """
        if self.raft.is_leader and self.raft.term == term:
            self.levels.check(monotonic())

    def feature_level_error(self, what: str, level: int) -> EtcdError:
        """Returns the error for a call that requires a higher feature level than the cluster has (L5)."""
        return feature_level_error(what, level, self.feature_level, self.configuration, self.admission.runs)

    @property
    def level_may_rise(self) -> bool:
        """Whether the feature level may rise at any moment, so that a call can wait for it.

        That is the case if there is no leader yet that could have raised it, if the entry that raises it is not yet
        committed, or if the cluster is new (L3).
        """
        known = self.raft.configuration
        uncommitted = settings(known.settings).feature_level > self.feature_level
        return not self.leader_id or uncommitted or is_new(known, self.admission.runs)

    def _level_changed(self, level: int) -> None:
        """Logs and records the feature level, when the cluster reaches it or when this member starts."""
        self._logger.info("feature level", reached=level, oldest_release=FIRST_RELEASE.get(level, "unknown"))
        self._level_note.raised(level)

    def _rejected(self, first_seq: int, reason: ProposalReason) -> None:
        """Handles a forwarded proposal that the leader rejected.

        If leadership has moved or is moving, the proposal is queued again for the next leader. Otherwise it fails.
        """
        if reason in (ProposalReason.TRANSFERRING, ProposalReason.NOT_LEADER):
            self.writes.requeue(first_seq)
            self._leader_rejects = True
        else:
            error = NO_LEADER if reason == ProposalReason.NO_LEADER else refusal(_rejection(reason))
            self._fail(self.writes.refused(first_seq, error))

    def _leader_may_have_changed(self, state: SoftState, now: float) -> None:
        raft = self.raft
        self.store.set_term(raft.term)
        is_leader = raft.is_leader
        self._leader_rejects = False
        if state.leader_id:
            if self._last_leader != state.leader_id:
                self._last_leader = state.leader_id
                self.metrics.leader_changes += 1
                self._logger.info("leader", id=format_id(state.leader_id), term=state.term, own=is_leader)
            self._leader_lost_at = None
        elif self._leader_lost_at is None:
            self._last_leader = 0
            self._leader_lost_at = now
            self._logger.warn("no leader", term=state.term)

    def _configuration_changed(self, configuration: Configuration) -> None:
        """Updates the peer connections and the members' disk bindings after a new configuration takes effect."""
        own = self.identity.member_id
        urls = peer_urls(configuration, own)
        if own not in configuration.ids:
            # A joining member is not in its own configuration until it hears from the leader. Until then it uses the
            # peers that it was given when it joined.
            known = {peer.member_id: peer.peer_url for peer in self.identity.peers if peer.member_id != own}
            urls = {peer: url for peer, url in {**known, **urls}.items() if peer not in configuration.removed}
        self._check_peer_url(configuration)
        self.admission.configured(configuration)
        self.peers.set_members(urls)
        if self.raft.is_leader:
            self.peers.disconnect(self.admission.too_old)

    def _check_peer_url(self, configuration: Configuration) -> None:
        """Warns if this member's peer URL in the configuration is not one that it advertises.

        A member that cannot be dialed communicates only with the peers that it dials itself. Two such members can never
        communicate with each other.
        """
        recorded = peer_url(configuration, self.identity.member_id)
        if recorded == self._recorded_url:
            return
        self._recorded_url = recorded
        advertised = [address.url for address in self.config.initial_advertise_peer_urls]
        if recorded and recorded not in advertised:
            self._logger.warn(
                "other members look for this one elsewhere",
                recorded=recorded,
                advertised=",".join(advertised),
                repair=f"etcdctl member update {format_id(self.identity.member_id)} --peer-urls={advertised[0]}",
            )

    def _roles_changed(self, error: EtcdError | None, index: int) -> None:
        if error is None:
            self.metrics.learner_promote_successes += 1
            self._logger.info("voters have changed", configuration=index)
        else:
            self._logger.debug("change of voters refused", reason=error.message)

    def _record_timings(self) -> None:
        """Records when this member's proposals were logged, became durable and were first acknowledged by a peer."""
        now = monotonic()
        durable, acknowledged = self.raft.durable_index, self.replica.acknowledged_index
        for proposal in self.writes.appended_entries():
            if not proposal.logged:
                proposal.logged = self.replica.append_began
            if not proposal.durable and proposal.index <= durable:
                proposal.durable = self.replica.durable_at
            if not proposal.acknowledged and proposal.index <= acknowledged:
                proposal.acknowledged = now

    def _fail(self, errors: Sequence[tuple[int, EtcdError]]) -> None:
        self.metrics.proposals_failed += len(errors)
        self._answers.errors([peer for peer in errors if peer[0] != NO_CALL])

    def _check(self) -> None:
        """Raises `Failure` if the log or the store has failed, because the member must then stop (fail closed)."""
        if self.log.failed is not None:
            raise Failure(f"the log failed: {self.log.failed}") from self.log.failed
        if self.store.failed is not None:
            raise Failure(f"the store failed: {self.store.failed}") from self.store.failed

    def _log_alarm_changes(self) -> None:
        """Logs each alarm of the Raft log once when it is raised and once when it clears."""
        alarms = self.log.alarms()
        if alarms.keys() == self._log_alarms:
            return
        for name in sorted(alarms.keys() - self._log_alarms):
            self._logger.warn("the log is degraded", alarm=name, reason=alarms[name])
        for name in sorted(self._log_alarms.difference(alarms)):
            self._logger.info("the log has recovered", alarm=name)
        self._log_alarms = frozenset(alarms)

    # -- snapshots and log truncation ----------------------------------------------------------------------------------

    def _open_store(self, directory: Path, start_thread: bool = True) -> Store:
        return Store.open(
            directory,
            cluster_id=self.identity.cluster_id,
            member_id=self.identity.member_id,
            quota_backend_bytes=self.config.quota_backend_bytes,
            start_thread=start_thread,
            listed=self._prefix_metrics,
        )

    def _open_source(self) -> SnapshotSource:
        return SnapshotSource(self.store.backend, self.identity.cluster_id, self._initial_configuration)

    def open_sink(self) -> SnapshotSink:
        """Creates the destination for an incoming snapshot. Runs on a worker thread."""
        map_bytes = self.store.backend.map_bytes
        return SnapshotSink(self.config.data_dir / install.PARTIAL, self.identity.cluster_id, map_bytes)

    def complete(self, sink: SnapshotSink) -> Prepared:
        """Makes a fully received snapshot durable and opens it as a store. Runs on a worker thread."""
        began = monotonic()
        snapshot = sink.finish()
        directory = install.complete(self._files, self.config.data_dir)
        self.metrics.snapshots.sync_seconds.add(monotonic() - began)
        return Prepared(snapshot, self._open_store(directory, start_thread=False))

    def discard(self, store: Store) -> None:
        """Closes and deletes a snapshot that was made durable but is not needed. Runs on a worker thread."""
        store.close(commit=False)
        install.discard(self._files, self.config.data_dir)

    def _install(self, now: float) -> None:
        """Switches to the snapshot's store after the snapshot has durably replaced the log.

        The store is replaced immediately. A worker thread swaps the directories on disk.
        """
        prepared = self.snapshot_receiver.prepared
        assert prepared is not None and self.replica.restored == prepared.snapshot
        revision = self.store.revision
        old = self.store.replace(prepared.store)
        self.replica.store_replaced()
        self._fail(self.writes.skipped_to(self.store.applied_index))
        self.watches.hub.restored(revision)

        def swap() -> None:
            old.retire()
            install.swap(self._files, self.config.data_dir)

        self.snapshot_receiver.installed(now, swap)

    def _release(self) -> None:
        """Releases log entries that are covered by a synced backend commit (D14) and not retained for lagging members.

        While a snapshot is being sent, the entries after it are kept, up to twice the retention size, because the
        receiver requests them next.
        """
        if self.replica.installing or self.snapshot_receiver.renaming:
            return
        log, config = self.log, self.config
        committed = self.store.committed_index
        below = max(committed + 1 - config.log_retention_entries, log.tail_index(config.log_retention_bytes))
        sent = self.snapshot_sender.lowest_index()
        if sent is not None:
            below = max(min(below, sent + 1), log.tail_index(2 * config.log_retention_bytes))
        below = min(below, committed + 1)
        if below > 1:
            log.release(below)
        released = log.first_index - 1
        if released > self._released:
            self._released = released
            self.raft.entries_released(released)

    # -- published attributes ------------------------------------------------------------------------------------------

    def _publish(self, now: float) -> None:
        """Proposes this member's name and client URLs, and retries until the store has them."""
        own = self.identity.member_id
        if now < self._publish_at or not self.leader_id or own not in self.configuration.ids:
            return
        if self.store.members.get(own) != self._own_attributes:
            self._publish_at = now + PUBLISH_RETRY_SECONDS
            self.writes.accept(commands.MEMBER_ATTRIBUTES, [NO_CALL], [self._own_attributes], now)

    # -- shutdown ------------------------------------------------------------------------------------------------------

    def transfer_target(self) -> int:
        """Returns the connected voter with the highest match index, or 0 if there is none or this is not the leader."""
        if not self.raft.is_leader:
            return 0
        states = self.raft.status().members
        candidates = [
            (states[peer].match, -peer)
            for peer in self.configuration.voters
            if peer != self.identity.member_id and peer in states and peer in self.peers.connected
        ]
        return -max(candidates)[1] if candidates else 0

    def stream_closed(self, call_id: int) -> bool:
        """Handles the end of a client stream. Returns True if `call_id` was one of this member's streams."""
        return any(
            streams.closed(call_id)
            for streams in (
                self.keep_alives,
                self.watches,
                self.range_streams,
                self.chunked_ranges,
                self.multi_step_calls,
            )
        )

    @property
    def busy(self) -> bool:
        """Whether any client is waiting for a response."""
        active = self.range_streams.active or self.chunked_ranges.active
        return bool(self.writes.pending or self.writes.waiting or self.reads.waiting or active)

    def abandon(self) -> None:
        """Fails all pending requests and closes all streams with `STOPPED`."""
        self._fail(self.writes.abandon(STOPPED))
        self.reads.abandon(STOPPED)
        self.changes.abandon(STOPPED)
        self._abandon_streams(STOPPED)

    def close(self, clean: bool = True) -> None:
        """Closes the store and then the log (D9).

        On a clean shutdown the store commits the durable entries first. The log is drained and marked clean last.
        """
        self.snapshot_sender.abandon()
        self.admin_reads.abandon()
        self.store.close(commit=clean)
        self.log.close(clean)


def _rejection(reason: ProposalReason) -> ProposalError:
    return NotLeaderError(0) if reason == ProposalReason.NO_LEADER else ProposalError(reason, "the leader refused")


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
        drain_dir=config.adr_drain_dir,
        drain_interval_seconds=config.adr_drain_interval,
        drain_size_bytes=config.adr_drain_size,
        minimum_durability=Level(config.minimum_durability),
        segment_size_bytes=min(SEGMENT_BYTES, config.log_retention_bytes // 4),
        identity_files=configured_entries(config)
        | {identities.FILE_NAME, peer_generations.FILE_NAME, AUTO_TLS_DIRECTORY},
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
