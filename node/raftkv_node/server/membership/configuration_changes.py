"""Proposes and tracks configuration changes on the leader, including the role changes that the leader initiates.

A change completes when its configuration is committed and, for a change of voters, is no longer joint. It fails if
another leader's entry replaces it, or if this member loses leadership.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from raftkv_node.api.errors import LEADER_CHANGED, NO_LEADER, NOT_ENOUGH_STARTED_MEMBERS, TIMEOUT, UNHEALTHY
from raftkv_node.raft.configuration import Configuration, ConfigurationChange
from raftkv_node.raft.errors import (
    ChangeRefusedError,
    ConfigurationError,
    NotLeaderError,
    ProposalError,
    ProposalReason,
)
from raftkv_node.raft.raft import MemberStatus, Raft
from raftkv_node.raft.types import ProposalRef
from raftkv_node.server.membership.members import attributes, role_settings, zones
from raftkv_node.server.membership.roles import (
    Candidate,
    Cause,
    RoleChange,
    RoleSettings,
    desired_voters,
    surplus_learners,
)
from raftkv_node.store.errors import FAILED_PRECONDITION, TOO_MANY_REQUESTS, EtcdError

ABORTED: Final = 10
FOREVER: Final = 1 << 62
MAX_LAG_ENTRIES: Final = 100
"""Maximum lag in entries for a member to count as caught up. Its lag in time must be small too (M12)."""
STANDBY_AFTER_TIMEOUTS: Final = 2
"""Number of election timeouts without a configuration change before a learner with no vacancy becomes a standby. While
members are added one after another, those additions then do not have to wait for this change."""

Done = Callable[[EtcdError | None, int], None]
"""Callback that receives either None and the index of the committed configuration, or the error."""


@dataclass(slots=True)
class _Waiting:
    ref: ProposalRef
    deadline: float
    done: Done


def refusal(error: ProposalError | ConfigurationError) -> EtcdError:
    """Converts a rejected proposal into a client error, with etcd's text where etcd has an equivalent."""
    if isinstance(error, ConfigurationError):
        return EtcdError(FAILED_PRECONDITION, f"etcdserver: {error}")
    if isinstance(error, NotLeaderError):
        return LEADER_CHANGED if error.leader_id else NO_LEADER
    match error.reason:
        case ProposalReason.STALE_CONFIGURATION:
            return EtcdError(ABORTED, f"raftkv: {error.detail}")
        case ProposalReason.DEAD_QUORUM:
            return NOT_ENOUGH_STARTED_MEMBERS
        case ProposalReason.UNCOMMITTED_LIMIT:
            return TOO_MANY_REQUESTS
        case ProposalReason.INVALID_CHANGE:
            return EtcdError(FAILED_PRECONDITION, f"raftkv: {error.detail}")
        case ProposalReason.TRANSFERRING:
            return LEADER_CHANGED
        case _:
            return UNHEALTHY


def is_caught_up(status: MemberStatus | None, election_ticks: int) -> bool:
    """Returns True if a member is few entries behind and was fully up to date within the last election timeout
    (M12)."""
    return (
        status is not None
        and status.entries_behind <= MAX_LAG_ENTRIES
        and status.ticks_behind is not None
        and status.ticks_behind <= election_ticks
    )


class ConfigurationChanges:
    """Tracks configuration changes until they are committed, and makes the leader's role decisions."""

    def __init__(self, raft: Raft, tick_seconds: float, timeout_seconds: float) -> None:
        self._raft = raft
        self._tick_seconds = tick_seconds
        self._timeout = timeout_seconds
        self._waiting: list[_Waiting] = []
        self._tick = 0
        """Number of ticks as the leader. All times below are in these ticks, so a leader whose process was paused does
        not conclude that the other members were unresponsive during the pause."""
        self._term = 0
        self._leading_since = 0
        self._last_replacement = -FOREVER
        self._last_unstable = 0
        """The last tick at which this leader was elected, the voters changed, or a voter was unresponsive."""
        self._index = 0
        self._index_since = 0
        self.promotions: dict[Cause, int] = {}
        """Number of voter changes that this member has initiated as the leader, by cause."""

    @property
    def changing(self) -> bool:
        """Whether the log has an uncommitted configuration, or the current configuration is joint."""
        raft = self._raft
        return raft.configuration_index > raft.committed_configuration[0] or raft.configuration.joint

    def propose(self, change: ConfigurationChange, decided_at_index: int, now: float, done: Done) -> bool:
        """Proposes a change, and returns True if it was appended to the log.

        ``done`` is called immediately if the change is rejected, and otherwise later with its outcome.
        """
        try:
            ref = self._raft.propose_configuration(change, decided_at_index)
        except (ProposalError, ChangeRefusedError) as error:
            done(refusal(error), 0)
            return False
        self._waiting.append(_Waiting(ref, now + self._timeout, done))
        return True

    def settle(self, now: float) -> None:
        """Calls back the changes that were committed, were lost or have timed out."""
        if not self._waiting:
            return
        raft = self._raft
        waiting, self._waiting = self._waiting, []
        for item in waiting:
            index, committed = raft.committed_configuration
            if index >= item.ref.index and not committed.joint:
                term = raft.term_at(item.ref.index)
                item.done(None if term in (-1, item.ref.term) else LEADER_CHANGED, index)
            elif raft.term != item.ref.term or not raft.is_leader:
                item.done(LEADER_CHANGED, 0)
            elif now >= item.deadline:
                item.done(TIMEOUT, 0)
            else:
                self._waiting.append(item)

    def abandon(self, error: EtcdError) -> None:
        """Fails all pending changes with `error`."""
        waiting, self._waiting = self._waiting, []
        for item in waiting:
            item.done(error, 0)

    # -- roles --------------------------------------------------------------------------------------------------------

    def adjust_roles(self, now: float, done: Done) -> RoleChange | None:
        """Proposes the desired voters if they differ from the current ones. Called on each tick of the leader.

        Returns the proposed change, or None. If no voter change is due, learners for which there is no vacancy become
        standbys.
        """
        raft = self._raft
        if not raft.is_leader:
            return None
        configuration = raft.configuration
        states = raft.status().members
        self._count_tick()
        desired = role_settings(configuration.settings)
        candidates = self._candidates(configuration, states)
        if any(item.voter and not item.active for item in candidates):
            self._last_unstable = self._tick
        if self.changing or self._waiting:
            return None
        change = desired_voters(
            desired, candidates, raft.id, self._since(self._last_replacement), self._since(self._last_unstable)
        ) or self._manual_promotion(configuration, states)
        if change is None:
            self._demote_surplus_learners(desired, candidates, now)
            return None
        proposal = ConfigurationChange(voters=change.voters, demote_to_standby=desired.replicas > 0)
        if not self.propose(proposal, raft.configuration_index, now, self._counted(change, done)):
            return None
        if change.cause in (Cause.SILENCE, Cause.SPREAD):
            self._last_replacement = self._tick
        return change

    def _count_tick(self) -> None:
        """Counts one tick. The timers restart in a new term, so unresponsiveness is measured from the election."""
        raft = self._raft
        self._tick += 1
        if raft.term != self._term:
            self._term = raft.term
            self._leading_since = self._last_unstable = self._tick
        if raft.configuration_index != self._index:
            self._index = raft.configuration_index
            self._index_since = self._tick

    def _since(self, tick: int) -> float:
        """Returns the number of seconds since `tick`."""
        return (self._tick - tick) * self._tick_seconds

    def _counted(self, change: RoleChange, done: Done) -> Done:
        """Wraps `done` so that the change is counted once it is committed."""

        def settled(error: EtcdError | None, index: int) -> None:
            if error is None:
                self.promotions[change.cause] = self.promotions.get(change.cause, 0) + 1
                self._last_unstable = self._tick
            done(error, index)

        return settled

    def _demote_surplus_learners(self, desired: RoleSettings, candidates: Sequence[Candidate], now: float) -> None:
        """Turns surplus learners into standbys once the configuration has been stable for a while."""
        raft = self._raft
        if self._tick - self._index_since < STANDBY_AFTER_TIMEOUTS * raft.config.election_ticks:
            return
        surplus = surplus_learners(desired, candidates)
        if surplus:
            self.propose(ConfigurationChange(standbys=surplus), raft.configuration_index, now, ignore_outcome)

    def _manual_promotion(self, configuration: Configuration, states: Mapping[int, MemberStatus]) -> RoleChange | None:
        """Returns a change that promotes one caught-up learner that was manually added as a voter, or None."""
        ticks = self._raft.config.election_ticks
        ready = [
            item
            for item in sorted(configuration.learners)
            if attributes(configuration.members[item]).voter_wished and is_caught_up(states.get(item), ticks)
        ]
        return RoleChange(configuration.voters | {ready[0]}, Cause.VACANCY) if ready else None

    def _candidates(self, configuration: Configuration, states: Mapping[int, MemberStatus]) -> list[Candidate]:
        raft = self._raft
        zone_of = zones(configuration)
        candidates = []
        for item in sorted(configuration.ids):
            status = states.get(item)
            silent = self._tick - self._leading_since
            if status is not None and status.answered_ticks_ago is not None:
                silent = status.answered_ticks_ago
            candidates.append(
                Candidate(
                    member_id=item,
                    number=attributes(configuration.members[item]).number,
                    voter=configuration.is_voter(item),
                    caught_up=is_caught_up(status, raft.config.election_ticks),
                    silent_seconds=silent * self._tick_seconds,
                    active=silent <= raft.config.election_ticks,
                    zone=zone_of[item],
                    entries_behind=status.entries_behind if status is not None else 0,
                    standby=item in configuration.standbys,
                )
            )
        return candidates


def ignore_outcome(_error: EtcdError | None, _index: int) -> None:
    """Ignores the outcome of a change. Used for changes that are proposed again if they are still needed."""
