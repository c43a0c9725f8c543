"""The checks and repairs of a running member, and its responses to those of its peers."""

from __future__ import annotations

from functools import partial

from google.protobuf.message import DecodeError

from raftkv_node.adr.errors import Refused
from raftkv_node.pb import admin_pb2, peer_pb2
from raftkv_node.raft.quorum import has_majority
from raftkv_node.server.integrity.damage.online_repair import Defragment, OnlineRepair
from raftkv_node.server.integrity.damage.records import RecordExchange
from raftkv_node.server.integrity.damage.scrubber import Scrubber
from raftkv_node.server.integrity.deletions.deleted_files import DeletedFiles
from raftkv_node.server.integrity.divergence.digests import DigestComparison
from raftkv_node.server.integrity.divergence.disputes import Disputes
from raftkv_node.server.integrity.report import Report
from raftkv_node.server.integrity.steps import DIGEST, DISPUTE, RECORDS, SNAPSHOT, Runner, Steps
from raftkv_node.server.member.member import Member
from raftkv_node.server.metrics.collector import Values
from raftkv_node.server.runtime.calls import Call
from raftkv_node.server.runtime.conditions import Ability
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.store.errors import MALFORMED_REQUEST, PERMISSION


class Integrity:
    """Runs the scrubber, the comparison of digests and the online repair on the event loop thread."""

    def __init__(self, member: Member, workers: Workers, logger: Logger, defragment: Defragment) -> None:
        self._member = member
        self._logger = logger
        self._report = report = Report(member.config.data_dir, logger)
        self._runner = runner = Runner(member.peers, member.pending_requests, workers)
        self._scrubber = Scrubber(
            member.config, member, workers, logger, lambda error: runner.start(self._leave(error))
        )
        self._exchange = RecordExchange(runner, self._peers, member.dispute, is_offline=False)
        self._digests = DigestComparison(member, runner, self._peers, report)
        self._disputes = Disputes(
            member, runner, self._exchange, report, logger, partial(self._obstacle, Ability.REPLACE_DATA)
        )
        self.deleted_files = DeletedFiles(member, runner, logger, defragment)
        runner.keep_running("digest-comparison", self._digests.run)
        repair_obstacle = partial(self._obstacle, Ability.ENTER_REPAIR_MODE)
        runner.start(OnlineRepair(member, runner, self._exchange, report, defragment, repair_obstacle).run())

    def _peers(self) -> list[int]:
        """Returns the connected members of the configuration."""
        member = self._member
        return sorted(member.configuration.ids.intersection(member.admission.runs) - {member.identity.member_id})

    def _is_dependable(self) -> bool:
        member, conditions = self._member, self._member.current_conditions()
        is_intact = all(map(conditions.can, (Ability.SERVE, Ability.RESTART, Ability.TAKE_OVER)))
        return is_intact and bool(member.leader_id) and not member.snapshot_receiver.in_progress

    def _obstacle(self, ability: Ability) -> str:
        return self._member.current_conditions().obstacle(ability)

    def _leave(self, log_damage: Refused) -> Steps[None]:
        """Raises `log_damage`, which stops the member for good, if the others have a quorum without it (D30)."""
        member, raft = self._member, self._member.raft
        # Reading the damaged entry for a lagging member would stop this one, so that member gets a snapshot.
        raft.entries_released(min(member.store.committed_index, raft.commit_index, raft.durable_index))
        peers = self._peers()
        for _ in range(2):  # The first responses are stale if another peer was slow.
            asked_at = self._runner.now
            states = yield from self._runner.ask(peers, RECORDS, peer_pb2.RecordsRequest(), peer_pb2.RecordsResponse)
            # In a dispute, this member may have the only correct data, and its replacement would discard that (D31).
            peers = [peer for peer, one in states.items() if one.dependable and member.dispute.may_receive_from(peer)]
        is_recent = self._runner.now - asked_at <= member.config.election_timeout / 1000
        if is_recent and not member.configuration.joint and has_majority(member.configuration.voters, peers):
            raise log_damage
        self._logger.error(
            "the log is damaged, but the cluster needs this member for its quorum or its data",
            reason=log_damage.finding,
            remedy="save a snapshot now, because this member cannot restart",
        )

    def tick(self, now: float) -> None:
        """Raises `StoreDamaged` if the member must restart in repair mode."""
        self._member.store.backend.has_online_repair = True  # A snapshot may have replaced the backend.
        self._scrubber.tick(now)
        self._runner.tick(now)
        self._disputes.tick()

    def resolve_dispute(self, call: Call, request: admin_pb2.ResolveDisputeRequest) -> None:
        self._runner.start(self._disputes.resolve(call, request))

    def handle(self, call: Call, sender: int, message: bytes, now: float) -> None:
        """Handles a peer's request for one of `PEER_METHODS`."""
        try:
            if sender not in self._member.configuration.ids:  # A link also admits unknown IDs (M4).
                call.error(PERMISSION)
            elif call.method == RECORDS:
                request = peer_pb2.RecordsRequest.FromString(message)
                state = peer_pb2.RecordsResponse(
                    disputed=not self._member.dispute.may_send_to(sender),
                    dependable=self._is_dependable(),
                    receives_snapshot=self._member.snapshot_receiver.in_progress,
                )
                self._runner.start(self._exchange.serve(call, request, self._member.store.backend, state))
            elif call.method == DIGEST:
                self._runner.start(self._digests.serve(call, peer_pb2.DigestRequest.FromString(message)))
            elif call.method == DISPUTE:
                self._disputes.exchange.serve(call, message)
            elif call.method == SNAPSHOT and not self._member.dispute.may_send_to(sender):
                call.error(PERMISSION)
            elif call.method == SNAPSHOT:
                self._member.admin_reads.snapshot(call, admin_pb2.ReadSnapshotRequest.FromString(message), now)
            else:
                self._digests.confirm(call)
        except DecodeError:
            call.error(MALFORMED_REQUEST)

    def describe(self) -> admin_pb2.Integrity:
        state = self._report.describe()
        state.scrubbed_unix_seconds, state.scrub_overdue = int(self._scrubber.completed_at), self._scrubber.is_overdue
        state.missing_files = self.deleted_files.describe()
        if (dispute := self._disputes.describe()) is not None:
            state.dispute.CopyFrom(dispute)
        state.divergence = state.divergence or self._member.dispute.describe()
        state.cannot_restart = self._obstacle(Ability.RESTART)
        return state

    def metric_values(self) -> Values:
        return self._report.metric_values() | {
            **self.deleted_files.metric_values(),
            "raftkv_checksums_stored": float(self._member.store.backend.has_checksums),
            "raftkv_scrub_bytes_total": self._scrubber.bytes_total,
            "raftkv_scrub_completed_timestamp_seconds": self._scrubber.completed_at,
            "raftkv_scrub_overdue": float(self._scrubber.is_overdue),
        }
