"""Known bugs of other implementations, injected one at a time to show that the simulation detects them.

Each bug is a small change to one method of the production core, the turn or the log.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from raftkv_node.raft.configuration import Configuration, ConfigurationChange
from raftkv_node.raft.messages import Message, MessageType
from raftkv_node.raft.quorum import has_majority
from raftkv_node.raft.raft import Raft
from raftkv_node.raft.ready import Ready
from raftkv_node.raft.types import Entry, EntryType, HardState, ProposalRef

from tests.faults.simulation.node import SimNode
from tests.faults.simulation.setup import Setup, changes, churn, crashes, freezes, mixed, resets, stranded_pairs
from tests.faults.simulation.storage import ModelLog
from tests.faults.simulation.world import World


class OwnCountBeforeDurable(Raft):
    """The leader counts itself as soon as it has appended (etcd 14370)."""

    def _append_as_leader(self, kind: EntryType, data: bytes) -> ProposalRef:
        ref = super()._append_as_leader(kind, data)
        self._progress[self.id].set_own_match(self._log.last_index)
        self._maybe_commit()
        return ref

    def _update_own_match(self) -> None:
        self._maybe_commit()


class PriorTermCommit(Raft):
    """Entries of earlier terms are committed by counting (figure 8)."""

    def _maybe_commit(self) -> None:
        index = self._agreed_index()
        if index > self._log.committed:
            self._advance_commit(index)
            self._flush_needed = True
            self._after_commit()


class VoteWithoutLogCheck(Raft):
    """Votes are given to anyone."""

    def _log_is_up_to_date(self, log_term: int, index: int) -> bool:
        return True


class ChangeWithoutOwnTermCommit(Raft):
    """A new leader changes the configuration before it has committed anything."""

    def _change_has_own_term(self) -> bool:
        return True

    def _change_in_flight(self) -> bool:
        return False


class TwoChangesInFlight(Raft):
    """A configuration change is accepted while an earlier one is uncommitted (raft issue 80)."""

    def propose_configuration(self, change: ConfigurationChange, decided_at_index: int) -> ProposalRef:
        return super().propose_configuration(change, self.configuration_index)

    def _change_in_flight(self) -> bool:
        return False


class ReusedReadContext(Raft):
    """All reads wait for the same round, so old answers confirm new reads (raft issue 397)."""

    def _next_read_round(self) -> int:
        return 1


class AnyVoterConfirmsItsRead(Raft):
    """A voter's forwarded read needs no round, however many voters there are."""

    def _forms_quorum_with(self, sender: int) -> bool:
        return sender in self.configuration.voters


class LearnerConfirmsItsRead(Raft):
    """The sender of a forwarded read counts toward the quorum even if it does not vote."""

    def _forms_quorum_with(self, sender: int) -> bool:
        configuration = self.configuration
        is_small = len(configuration.voters) <= 3 and not configuration.joint
        return is_small and self.id in configuration.voters


class IncomingVotersConfirmReads(Raft):
    """The sender of a forwarded read and the leader need not be a majority of the outgoing voters."""

    def _forms_quorum_with(self, sender: int) -> bool:
        return has_majority(self.configuration.voters, (self.id, sender))


class ResentForward(Raft):
    """A leader takes a forwarded proposal as often as it arrives."""

    def _is_duplicate_forward(self, message: Message) -> bool:
        return False


class RenumberedForward(Raft):
    """A follower repeats a forwarded proposal under a new sequence number."""

    def repeat_forward(self, message: Message) -> None:
        if message.term == self.term and self.leader_id:
            self.forward(message.data, message.context)


class AcknowledgeBeforeFence(SimNode):
    """Votes and acknowledgements are sent before their state is durable."""

    def persist(self, ready: Ready) -> None:
        self.send(ready.messages_after_persist)
        ready.messages_after_persist = ()
        super().persist(ready)


class VoteBeforeFence(SimNode):
    """Only votes and vote requests are sent before they are durable."""

    def persist(self, ready: Ready) -> None:
        votes = (MessageType.VOTE, MessageType.VOTE_RESPONSE)
        self.send([message for message in ready.messages_after_persist if message.type in votes])
        rest = [message for message in ready.messages_after_persist if message.type not in votes]
        ready.messages_after_persist = rest
        super().persist(ready)


@dataclass
class StaleRecordsBehindTail(ModelLog):
    """Records behind a dropped tail stay, and are found again when the gap before them is filled."""

    def drop_behind(self, end: int) -> None:
        return


@dataclass
class LostHardState(ModelLog):
    """Recovery finds the entries, but not the vote, and no term beyond that of the last entry."""

    lost: bool = field(default=True)

    def replay(self, end: int) -> tuple[HardState, list[Entry]]:
        hard_state, entries = super().replay(end)
        return HardState(entries[-1].term if entries else 0, 0, hard_state.commit), entries


@dataclass(frozen=True)
class InjectedBug:
    """A bug, its location, and the rules that may detect it."""

    name: str
    found_by: frozenset[str]
    raft: Callable[..., Raft] = Raft
    node: type[SimNode] = SimNode
    log: Callable[[Configuration], ModelLog] = ModelLog
    shape: Callable[[random.Random], Setup] = mixed

    def world(self, seed: int) -> World:
        setup = self.shape(random.Random(seed))
        return World(seed, setup, raft_class=self.raft, node_class=self.node, log_class=self.log)


def injected(name: str, *found_by: str, **where: object) -> InjectedBug:
    return replace(InjectedBug(name, frozenset(found_by)), **where)  # type: ignore[arg-type]


BUGS = [
    injected("own count before durable", "COMMITTED_ON_QUORUM", raft=OwnCountBeforeDurable, shape=crashes),
    injected("prior-term commit", "COMMIT_OWN_TERM", raft=PriorTermCommit, shape=churn),
    injected("vote without the log check", "LEADER_COMPLETENESS", raft=VoteWithoutLogCheck, shape=churn),
    injected(
        "acknowledgement before the fence",
        "COMMITTED_ON_QUORUM",
        "M15_LOST_LOG",
        "ELECTION_SAFETY",
        node=AcknowledgeBeforeFence,
    ),
    injected("vote before the fence", "VOTE_ONCE", "ELECTION_SAFETY", node=VoteBeforeFence),
    injected(
        "stale records behind a dropped tail",
        "LOG_MATCHING",
        "TERM_MONOTONIC",
        log=StaleRecordsBehindTail,
        shape=crashes,
    ),
    injected("lost HardState", "VOTE_ONCE", "TERM_MONOTONIC", log=LostHardState, shape=churn),
    injected(
        "change without an own-term commit", "OWN_TERM_BEFORE_CHANGE", raft=ChangeWithoutOwnTermCommit, shape=changes
    ),
    injected("two changes in flight", "ONE_CHANGE_IN_FLIGHT", raft=TwoChangesInFlight, shape=changes),
    injected("reused read context", "LINEARIZABLE_READ", raft=ReusedReadContext, shape=freezes),
    injected("read confirmed by a minority", "LINEARIZABLE_READ", raft=AnyVoterConfirmsItsRead, shape=stranded_pairs),
    injected("read confirmed by a learner", "LINEARIZABLE_READ", raft=LearnerConfirmsItsRead, shape=stranded_pairs),
    injected(
        "read confirmed by the incoming voters",
        "LINEARIZABLE_READ",
        raft=IncomingVotersConfirmReads,
        shape=stranded_pairs,
    ),
    injected("doubled forwarded proposal", "M16_APPLIED_ONCE", "M16_REJECTED", raft=ResentForward),
    injected("doubled forwarded proposal after a reset", "M16_APPLIED_ONCE", raft=ResentForward, shape=resets),
    injected("renumbered forwarded proposal", "M16_APPLIED_ONCE", raft=RenumberedForward, shape=resets),
]
