"""Restart tickets, which are the leader's permission to restart a member (M11).

A restart by the operator removes a live voter. The operator's observed state may be stale when it acts, so it asks the
leader, which knows which members respond. The leader grants one ticket at a time. It does so only while every other
voter is responsive and caught up, and only if a quorum of live voters remains without the member.

The ticket is part of the replicated settings. It is therefore granted only when a configuration change would be
accepted: an entry of the leader's term is committed, no change is in flight, the decision was based on the committed
configuration, and a quorum responds. Two leaders can never grant two tickets, and a later leader knows the ticket.

A ticket is released when its member has rejoined. Pod readiness does not count for that. The leader must see a later
log generation than the ticket names, and the member must be caught up (M12). An unused ticket expires.

Clocks are never compared between hosts. Each leader counts from when it first sees the ticket, which is never earlier
than the grant. The requester counts from when it sent the request, which is never later.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from raftkv_node.pb import admin_pb2
from raftkv_node.raft.configuration import Configuration, ConfigurationChange
from raftkv_node.raft.quorum import has_majority
from raftkv_node.raft.raft import MemberStatus, Raft
from raftkv_node.raft.types import NO_MEMBER
from raftkv_node.server.membership.configuration_changes import ConfigurationChanges, Done, is_caught_up
from raftkv_node.server.membership.members import encode_settings, settings

VALID_SECONDS = 30
"""Time after the request within which the restart must begin."""
HOLD_SECONDS = 150
"""Time for which a ticket blocks tickets for other members. The margin over `VALID_SECONDS` lets the old process exit,
so it must cover a pod's termination grace period."""


@dataclass(frozen=True, slots=True)
class ObservedState:
    """The leader's observed state, which is the input to a ticket decision."""

    configuration: Configuration
    leader_id: int
    states: Mapping[int, MemberStatus]
    election_ticks: int
    generations: Mapping[int, int]
    """The latest known log generation of each member."""
    held_seconds: float
    """Time for which this leader has known the current ticket."""

    def is_responsive(self, member: int) -> bool:
        """Returns True if `member` has responded within the last election timeout. The leader always counts as such."""
        state = self.states.get(member)
        responded = state is not None and state.answered_ticks_ago is not None
        return responded and state.answered_ticks_ago <= self.election_ticks  # type: ignore[union-attr, operator]

    def has_rejoined(self, member: int) -> bool:
        """Returns True if `member` is responsive and caught up (M12)."""
        return self.is_responsive(member) and is_caught_up(self.states.get(member), self.election_ticks)


def denial(observed: ObservedState, member: int) -> str | None:
    """Returns the reason why `member` cannot get a ticket, or None if it can."""
    configuration = observed.configuration
    if member not in configuration.ids:
        return f"{member:x} is not a member of this cluster"
    taken = _other_ticket(observed, member)
    if taken is not None:
        return taken
    if configuration.voters == {member}:
        return None
    if member == observed.leader_id:
        return f"member {member:x} is the leader: transfer leadership to another voter first"
    others = configuration.voters - {member}
    missing = sorted(voter for voter in others if not observed.has_rejoined(voter))
    if configuration.is_voter(member) and missing:
        shown = ", ".join(f"{voter:x}" for voter in missing)
        return f"voter {shown} is unreachable or has not caught up"
    live = {voter for voter in others if observed.is_responsive(voter)}
    if not has_majority(configuration.voters, live):
        return f"without member {member:x} no quorum of live voters would remain"
    return None


def _other_ticket(observed: ObservedState, member: int) -> str | None:
    """Returns a reason for denial if a member other than `member` holds a ticket that is still in effect, or None."""
    ticket = settings(observed.configuration.settings).restart
    other = ticket.member_id
    if other in (0, member) or other not in observed.configuration.ids or observed.held_seconds >= HOLD_SECONDS:
        return None
    if observed.generations.get(other, 0) > ticket.generation and observed.has_rejoined(other):
        return None
    return f"member {other:x} has a restart ticket and has not rejoined yet"


class Tickets:
    """Grants restart tickets while this member is the leader."""

    def __init__(self, raft: Raft, changes: ConfigurationChanges, generations: Callable[[], Mapping[int, int]]) -> None:
        self._raft = raft
        self._changes = changes
        self._generations = generations
        self._seen = (0, 0)
        self._since = 0.0

    def tick(self, now: float) -> None:
        """Records when this leader first saw the current ticket in the current term."""
        seen = (self._raft.term, settings(self._raft.configuration.settings).restart.number)
        if seen != self._seen:
            self._seen, self._since = seen, now

    def denial(self, member: int, now: float) -> str | None:
        """Returns the reason why `member` cannot get a ticket now, or None. Must be called only on the leader."""
        self.tick(now)
        if self._changes.changing:
            return "a configuration change is in progress"
        return denial(self._observe(now), member)

    def held(self, now: float) -> bool:
        """Returns True if a ticket is in effect, so a restart may be in progress. Must be called only on the leader."""
        self.tick(now)
        return _other_ticket(self._observe(now), NO_MEMBER) is not None

    def _observe(self, now: float) -> ObservedState:
        raft = self._raft
        return ObservedState(
            raft.configuration,
            raft.id,
            raft.status().members,
            raft.config.election_ticks,
            self._generations(),
            now - self._since,
        )

    def grant(self, member: int, decided_at_index: int, now: float, done: Done) -> int:
        """Proposes a ticket for `member` and returns the ticket's number. `done` receives the proposal's outcome."""
        desired = admin_pb2.Settings()
        desired.CopyFrom(settings(self._raft.configuration.settings))
        number = desired.restart.number + 1
        generation = self._generations().get(member, 0)
        desired.restart.CopyFrom(admin_pb2.Ticket(member_id=member, generation=generation, number=number))
        change = ConfigurationChange(settings=encode_settings(desired))
        self._changes.propose(change, decided_at_index, now, done)
        return number
