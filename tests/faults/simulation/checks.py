"""Cluster-wide invariants, checked at every step.

Their names are those of the enum `Invariant` and of the contracts' rules. Unlike a member, the checks see every
log, every disk and every vote that was sent.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.messages import Message, MessageType
from raftkv_node.raft.quorum import has_majority
from raftkv_node.raft.ready import Ready
from raftkv_node.raft.types import Entry, EntryType, Role
from raftkv_node.server.runtime.faults import Fatal

from tests.faults.simulation.node import SimNode
from tests.support.adr.invariants import NO_VOTE_TWICE_AFTER_RING_LOSS


class Violation(Fatal):
    """A rule does not hold."""

    def __init__(self, rule: str, detail: str) -> None:
        super().__init__(f"{rule}: {detail}")
        self.rule = rule


class Seen(NamedTuple):
    """An observed entry and the term of its predecessor. By induction, they identify the log up to that entry."""

    previous_term: int
    type: int
    data: bytes


class Marks(NamedTuple):
    """A member's progress when it was last checked."""

    incarnation: int = 0
    commit: int = 0
    term: int = 0
    applied: int = 0


class Checks:
    """Records the whole run and checks its invariants."""

    def __init__(self) -> None:
        self.leaders: dict[int, int] = {}
        self.votes: dict[tuple[int, int], int] = {}
        self.entries: dict[tuple[int, int], Seen] = {}
        self.committed: list[int] = [0]  # term by index
        self.committed_in: list[int] = [0]  # term of the leader that committed it, by index
        self.chains: dict[int, int] = {}
        self.requests: dict[str, int] = {}
        self.rejected: set[str] = set()
        self.marks: dict[int, Marks] = {}
        self.ringless: set[int] = set()
        """Members that have lost a ring."""
        self.counts: dict[str, int] = {}
        self.steps = 0

    def count(self, what: str, times: int = 1) -> None:
        """Counts an event for the report."""
        self.counts[what] = self.counts.get(what, 0) + times

    def require(self, rule: str, condition: bool, detail: str) -> None:
        if not condition:
            raise Violation(rule, detail)

    # -- a turn's output -------------------------------------------------------------------------------------

    def turn(self, node: SimNode, ready: Ready, nodes: dict[int, SimNode]) -> None:
        """Checks a member after its turn."""
        self.steps += 1
        raft = node.raft
        self.entries_match(node, ready.entries)
        if raft.role == Role.LEADER:
            self.leader(node)
            self.changes_follow_own_term(node, ready.entries)
        self.committed_entries(node, nodes)
        self.monotonic(node)

    def leader(self, node: SimNode) -> None:
        """At most one leader in a term, and it has every entry that was committed in earlier terms."""
        raft = node.raft
        known = self.leaders.get(raft.term)
        if known is None:
            self.leaders[raft.term] = node.id
            for index in range(raft.window_base_index, len(self.committed)):
                if index and self.committed_in[index] < raft.term:
                    has = raft.term_at(index) == self.committed[index]
                    detail = f"leader {node.id} of term {raft.term} has {raft.term_at(index)} at {index}, committed is "
                    self.require("LEADER_COMPLETENESS", has, f"{detail}{self.committed[index]}")
        else:
            self.require("ELECTION_SAFETY", known == node.id, f"term {raft.term}: {known} and {node.id}")

    def entries_match(self, node: SimNode, entries: Iterable[Entry]) -> None:
        """Entries with the same term and index are identical and follow identical logs."""
        for entry in entries:
            previous = node.raft.term_at(entry.index - 1)
            seen = Seen(previous, entry.type, entry.data)
            known = self.entries.setdefault((entry.term, entry.index), seen)
            if known != seen:
                raise Violation("LOG_MATCHING", f"({entry.term},{entry.index}): {known} and {seen} at {node.id}")

    def changes_follow_own_term(self, node: SimNode, entries: Iterable[Entry]) -> None:
        """M8: a leader appends a configuration only after an entry of its own term is committed."""
        raft = node.raft
        for entry in entries:
            if entry.type == EntryType.CONFIG and entry.term == raft.term:
                committed = min(raft.commit_index, len(self.committed) - 1)
                own = committed and (raft.term_at(raft.commit_index) == raft.term)
                detail = f"leader {node.id} of term {raft.term} appends at {entry.index}, commit {raft.commit_index}"
                self.require("OWN_TERM_BEFORE_CHANGE", bool(own), detail)

    def committed_entries(self, node: SimNode, nodes: dict[int, SimNode]) -> None:
        """Members agree on committed entries, and an entry that a leader commits is durable on a quorum."""
        raft = node.raft
        for index in range(
            max(raft.window_base_index + 1, self.marks.get(node.id, Marks()).commit), raft.commit_index + 1
        ):
            term = raft.term_at(index)
            if index < len(self.committed):
                detail = f"index {index}: term {self.committed[index]} was committed, {node.id} has {term}"
                self.require("COMMITTED_IMMUTABLE", self.committed[index] == term, detail)
                continue
            self.require("COMMIT_MONOTONIC", index == len(self.committed), f"{node.id} commits {index} out of order")
            self.on_quorum(node, nodes, index, term)
            own = raft.role != Role.LEADER or raft.term_at(raft.commit_index) == raft.term
            self.require("COMMIT_OWN_TERM", own, f"leader {node.id} of term {raft.term} commits up to term {term}")
            self.committed.append(term)
            self.committed_in.append(raft.term)

    def on_quorum(self, node: SimNode, nodes: dict[int, SimNode], index: int, term: int) -> None:
        """D4: an entry that is committed is durable on a majority of the voters it was committed by."""
        holders = {member for member, its in nodes.items() if its.log.has_kept(index, term)}
        configuration = node.raft.configuration
        held = has_majority(configuration.voters, holders) and has_majority(configuration.voters_outgoing, holders)
        if not held and index > 1:
            # the configuration may have changed with this very turn: it was committed under the one before
            before = node.raft.committed_configuration[1]
            held = self.held_by(before, holders)
        self.require("COMMITTED_ON_QUORUM", held, f"index {index} of term {term} is durable on {sorted(holders)} only")

    @staticmethod
    def held_by(configuration: Configuration, holders: set[int]) -> bool:
        """Whether a quorum of a configuration holds an entry."""
        return has_majority(configuration.voters, holders) and has_majority(configuration.voters_outgoing, holders)

    def monotonic(self, node: SimNode) -> None:
        """Within an incarnation, term, commit index and applied index never decrease and stay correctly ordered."""
        raft = node.raft
        now = Marks(node.incarnation, raft.commit_index, raft.term, raft.applied_index)
        before = self.marks.get(node.id, Marks())
        if before.incarnation == node.incarnation:
            self.require("TERM_MONOTONIC", now.term >= before.term, f"{node.id}: {before.term} to {now.term}")
            self.require("COMMIT_MONOTONIC", now.commit >= before.commit, f"{node.id}: {before.commit} to {now.commit}")
            detail = f"{node.id}: {before.applied} to {now.applied}"
            self.require("APPLIED_MONOTONIC", now.applied >= before.applied, detail)
        detail = f"{node.id} has applied {now.applied}, committed {now.commit}, its log ends at {raft.last_index}"
        self.require("INDEXES_IN_ORDER", now.applied <= now.commit <= raft.last_index, detail)
        self.marks[node.id] = now

    def started(self, node: SimNode) -> None:
        """Rechecks all committed entries of a member after its recovery."""
        self.marks.pop(node.id, None)

    # -- messages --------------------------------------------------------------------------------------------

    def sent(self, message: Message) -> None:
        """A member votes at most once per term, even across crashes."""
        if message.type == MessageType.VOTE:
            self.vote(message.sender, message.term, message.sender)
        elif message.type == MessageType.VOTE_RESPONSE and not message.reject:
            self.vote(message.sender, message.term, message.to)

    def vote(self, voter: int, term: int, candidate: int) -> None:
        known = self.votes.setdefault((voter, term), candidate)
        rule = NO_VOTE_TWICE_AFTER_RING_LOSS if voter in self.ringless else "VOTE_ONCE"
        self.require(rule, known == candidate, f"{voter} in term {term}: {known} and {candidate}")

    # -- what is applied -------------------------------------------------------------------------------------

    def applied(self, node: SimNode, entries: Iterable[Entry]) -> None:
        """Every member applies the same entries; every request once, and never one that was refused."""
        for entry in entries:
            known = self.chains.setdefault(entry.index, entry.term)
            self.require("STATE_MACHINE_SAFETY", known == entry.term, f"index {entry.index} at {node.id}")
            if entry.type or not entry.data:
                continue
            for request in entry.data.decode().split("|"):
                first = self.requests.setdefault(request, entry.index)
                self.require("M16_APPLIED_ONCE", first == entry.index, f"{request} at {first} and {entry.index}")
                self.require("M16_REJECTED", request not in self.rejected, f"{request} was refused, but is applied")
