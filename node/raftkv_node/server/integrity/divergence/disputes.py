"""A running member's part in a dispute: reports it, accepts a person's choice, and acts on that choice (D22, D31)."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from raftkv_node.pb import admin_pb2
from raftkv_node.pb.peer_pb2 import RecordsResponse
from raftkv_node.server.datadir.dispute import NO_GROUP, REPLACE_FILE
from raftkv_node.server.integrity.damage.records import RecordExchange, counts_toward_quorum, snapshot_sources
from raftkv_node.server.integrity.divergence.dispute_exchange import DisputeExchange
from raftkv_node.server.integrity.report import DISPUTE_GUIDE, Report
from raftkv_node.server.integrity.steps import Runner, Steps
from raftkv_node.server.member.member import Member
from raftkv_node.server.membership.configuration_changes import is_caught_up
from raftkv_node.server.membership.members import attributes
from raftkv_node.server.runtime.calls import Call
from raftkv_node.server.runtime.faults import Fatal
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store.errors import FAILED_PRECONDITION, UNAVAILABLE, EtcdError

POLL_SECONDS: Final = 1.0
RETRY_SECONDS: Final = 30.0
"""Pause after a transfer of the leadership, and after a restart that has not replaced the rejected data."""
TURN_WAIT_SECONDS: Final = 300.0
"""Maximum time for which a rejected member waits for other members to finish a replacement, repair or snapshot."""
NOT_STORED: Final = EtcdError(UNAVAILABLE, "raftkv: the choice is in effect, but this member cannot store it yet")


class DataRejected(Fatal):
    """Raised on the event loop when the member must restart in repair mode, to copy the chosen data."""


class Disputes:
    """Runs on the event loop thread."""

    def __init__(
        self,
        member: Member,
        runner: Runner,
        records: RecordExchange,
        report: Report,
        logger: Logger,
        restart_obstacle: Callable[[], str],
    ) -> None:
        self._restart_obstacle = restart_obstacle
        self._member = member
        self._dispute = member.dispute
        self._runner = runner
        self._records = records
        self._report = report
        self._logger = logger
        self._obstacle = ""
        """The reason why this member cannot replace its rejected data yet."""
        self.exchange = DisputeExchange(
            member.dispute,
            runner,
            logger,
            self._peers,
            lambda: member.raft.committed_configuration[1].removed,
            lambda: member.configuration.ids,
            lambda: (member.leader_id, member.raft.term),
        )
        runner.start(self._replace_rejected_data())
        runner.start(self._find_suppliers())

    def _peers(self) -> list[int]:
        """Returns only the leader if it can relay the record, and otherwise all connected members."""
        member = self._member
        known = {member.leader_id, *member.configuration.ids}  # A lagging member's configuration may lack the leader.
        peers = sorted(known.intersection(member.admission.runs) - {member.identity.member_id})
        return [member.leader_id] if member.leader_id in peers and not self._dispute.read_error else peers

    def tick(self) -> None:
        self._report.diverged(self._summary())

    def describe(self) -> admin_pb2.Dispute | None:
        dispute = self._dispute
        if not dispute.is_open:
            return None
        groups = [
            admin_pb2.Dispute.Group(member_ids=ids, names=list(map(self._name, ids)), rejected=rejected)
            for (_, rejected), ids in dispute.groups().items()
        ]
        return admin_pb2.Dispute(id=dispute.id, groups=groups, decided=dispute.is_decided)

    def _name(self, member_id: int) -> str:
        return attributes(self._member.configuration.members.get(member_id, b"")).name or f"{member_id:x}"

    def _summary(self) -> str:
        if (state := self.describe()) is None:
            return ""
        named = [f"[{', '.join(group.names)}]{' (rejected)' if group.rejected else ''}" for group in state.groups]
        text = f"the members {' and '.join(named)} hold different data (dispute {state.id})"
        if self._dispute.rejects_all:
            return f"{text}; the earlier choices leave no data to keep, so choose again"
        return f"{text}; {self._obstacle}" if self._obstacle else text

    def resolve(self, call: Call, request: admin_pb2.ResolveDisputeRequest) -> Steps[None]:
        """Records a person's choice, and responds once it is durable on this member."""
        if reason := self._refusal(request):
            return call.error(EtcdError(FAILED_PRECONDITION, f"raftkv: {reason}"))
        self._logger.warn("a dispute was decided", dispute=request.dispute_id, kept=self._name(request.member_id))
        self._dispute.keep(request.member_id)
        state = self.describe() or admin_pb2.Dispute()
        is_stored = yield from self.exchange.await_stored()
        return call.ok(state.SerializeToString()) if is_stored else call.error(NOT_STORED)

    def _refusal(self, request: admin_pb2.ResolveDisputeRequest) -> str:
        dispute, name = self._dispute, self._name(request.member_id)
        if not dispute.is_open:
            return "this member knows of no dispute"
        if request.dispute_id != dispute.id:
            return f"the choice names another dispute: {self._summary()}"
        if dispute.entry(request.member_id).group == NO_GROUP:
            return f"the data of {name} was not compared, so choose another member: {self._summary()}"
        return ""

    def _is_rejected(self) -> bool:
        return self._dispute.entry(self._dispute.member_id).rejected

    def _replace_rejected_data(self) -> Steps[None]:
        """Runs forever. Raises `DataRejected` once a kept member can supply this member."""
        runner, was_rejected = self._runner, self._is_rejected()
        yield lambda: runner.now > 0
        yield from runner.sleep(RETRY_SECONDS if was_rejected else 0)
        while True:
            self._obstacle = ""
            yield self._is_rejected
            began = runner.now
            while self._is_rejected():
                yield from runner.sleep(POLL_SECONDS)  # The kept members must learn of the choice first.
                states = yield from self._records.peer_states()
                self._obstacle = self._find_obstacle(states, runner.now - began)
                if not self._obstacle and (yield from self.exchange.await_stored()) and self._is_rejected():
                    yield from self._restart()

    def _find_obstacle(self, states: Mapping[int, RecordsResponse], waited_seconds: float) -> str:
        own_id = self._dispute.member_id
        if obstacle := self._restart_obstacle():
            return f"this member cannot restart for the replacement, because {obstacle}"
        if not snapshot_sources(states):
            return "the replacement waits for a kept member that is running and intact"
        if not snapshot_sources(states, self._member.log.first_index - 1):
            return f"the kept members lack committed entries that are no longer in this member's log ({DISPUTE_GUIDE})"
        for peer, state in sorted(states.items()) if waited_seconds < TURN_WAIT_SECONDS else ():
            if not counts_toward_quorum(state) or (peer < own_id and self._dispute.entry(peer).rejected):
                return f"the replacement waits for {self._name(peer)}"
        return ""

    def _restart(self) -> Steps[None]:
        try:
            yield from self._runner.work((self._member.config.data_dir / REPLACE_FILE).touch)
        except OSError as error:
            self._obstacle = f"the replacement cannot start: {error}"
        else:
            raise DataRejected(self._summary())

    def _find_suppliers(self) -> Steps[None]:
        """Runs forever. Only a leader sends snapshots, so it hands over to a voter that may supply a lagging member."""
        member, sender = self._member, self._member.snapshot_sender
        while True:
            yield lambda: bool(sender.withheld) and not sender.running
            states, withheld, sender.withheld = member.raft.status().members, sender.withheld, set()
            suppliers = [
                voter
                for voter in sorted(member.configuration.voters - withheld)
                if is_caught_up(states.get(voter), member.config.election_ticks) and not states[voter].storage_stalled
                if any(
                    self._dispute.may_supply(voter, peer) and not self._dispute.may_send_to(peer) for peer in withheld
                )
            ]
            if suppliers and member.raft.is_leader and member.raft.transfer_leader(suppliers[0]):
                self._logger.info("transferring leadership", to=f"{suppliers[0]:x}", cause="dispute")
                yield from self._runner.sleep(RETRY_SECONDS)
