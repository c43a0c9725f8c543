"""Configuration changes on the leader, with the real Raft core and scripted responses (M8, M9, M12, M14)."""

from __future__ import annotations

import pytest
from raftkv_node.api.errors import NOT_ENOUGH_STARTED_MEMBERS, UNHEALTHY
from raftkv_node.raft.configuration import ConfigurationChange
from raftkv_node.raft.messages import Message, MessageType
from raftkv_node.raft.progress import ProgressState
from raftkv_node.raft.raft import MemberStatus
from raftkv_node.server.membership.configuration_changes import (
    MAX_LAG_ENTRIES,
    STANDBY_AFTER_TIMEOUTS,
    is_caught_up,
)
from raftkv_node.server.membership.roles import Cause

from tests.support.server.fake_leader import ELECTION_TICKS, VOTERS, Leader

PROMOTE_AFTER_TICKS = 30


def status(behind: int, ticks: int | None) -> MemberStatus:
    return MemberStatus(100, 101, ProgressState.REPLICATE, 0, 0, 0, behind, ticks)


@pytest.mark.parametrize(
    ("state", "caught_up"),
    [
        (status(0, 0), True),
        (status(MAX_LAG_ENTRIES, ELECTION_TICKS), True),
        (status(MAX_LAG_ENTRIES + 1, 0), False),
        (status(0, ELECTION_TICKS + 1), False),
        (status(0, None), False),
        (None, False),
    ],
)
def test_m12_a_member_counts_as_caught_up_only_if_it_lags_by_few_entries_and_was_recently_up_to_date(
    state: MemberStatus | None, caught_up: bool
) -> None:
    assert is_caught_up(state, ELECTION_TICKS) is caught_up


def test_m8_a_change_is_rejected_until_the_leader_commits_an_entry_of_its_term() -> None:
    leader = Leader(frozenset({4}))
    leader.raft.campaign()
    for message in leader.raft.ready().messages:
        assert message.type != MessageType.APPEND
    leader.raft.persisted(1)
    leader.raft.step(Message(MessageType.VOTE_RESPONSE, 2, 1, leader.raft.term))
    assert leader.raft.is_leader
    assert not leader.propose(ConfigurationChange(voters=frozenset({1, 2, 4})))
    assert leader.refusals == [UNHEALTHY]
    leader.deliver()
    assert leader.propose(ConfigurationChange(voters=frozenset({1, 2, 4})))


def test_m8_a_voter_replacement_is_one_joint_change_and_blocks_other_changes() -> None:
    leader = Leader(frozenset({4}))
    leader.lead()
    leader.tick()
    assert leader.propose(ConfigurationChange(voters=frozenset({1, 2, 4})))
    assert leader.raft.configuration.joint
    assert leader.raft.configuration.voters_outgoing == VOTERS
    assert leader.changes.changing
    assert not leader.propose(ConfigurationChange(settings=b""))
    assert leader.refusals == [UNHEALTHY]
    leader.deliver()
    assert leader.raft.committed_configuration[1].voters == {1, 2, 4}
    assert not leader.changes.changing


def test_m9_a_change_that_would_leave_no_responsive_quorum_is_rejected() -> None:
    leader = Leader(frozenset({4, 5}))
    leader.lead()
    leader.tick(ELECTION_TICKS)
    leader.silent = {3, 4, 5}
    leader.tick(ELECTION_TICKS + 1)
    dead = ConfigurationChange(voters=frozenset({1, 4, 5}))
    assert not leader.propose(dead)
    assert leader.refusals == [NOT_ENOUGH_STARTED_MEMBERS]
    assert leader.tick(3 * PROMOTE_AFTER_TICKS) == [], "the leader proposes no such change itself"
    assert leader.raft.configuration.voters == VOTERS


def test_m14_an_unresponsive_voter_is_replaced_only_after_the_promotion_delay() -> None:
    leader = Leader(frozenset({4, 5}))
    leader.lead()
    leader.tick(5)
    leader.silent = {3}
    assert leader.tick(PROMOTE_AFTER_TICKS - 1) == []
    assert leader.tick(3) == [Cause.SILENCE]
    configuration = leader.raft.committed_configuration[1]
    assert configuration.voters == {1, 2, 4}
    assert 3 in configuration.standbys
    assert leader.changes.promotions == {Cause.SILENCE: 1}
    leader.silent = {2, 3}
    leader.tick(ELECTION_TICKS)
    assert leader.changes.promotions == {Cause.SILENCE: 1}


def test_m14_a_pause_of_the_leader_does_not_count_toward_the_promotion_delay() -> None:
    """The clock advances by an hour during a single tick."""
    leader = Leader(frozenset({4}))
    leader.lead()
    leader.tick(5)
    assert leader.tick(1, seconds=3600.0) == []
    assert leader.tick(PROMOTE_AFTER_TICKS) == []
    assert leader.raft.configuration.voters == VOTERS


def test_m14_the_promotion_delay_restarts_in_a_new_term() -> None:
    leader = Leader(frozenset({4}))
    leader.lead()
    leader.tick(5)
    leader.silent = {3}
    assert leader.tick(PROMOTE_AFTER_TICKS - 5) == []
    higher = leader.raft.term + 1
    leader.raft.step(Message(MessageType.APPEND_RESPONSE, 2, 1, higher, index=0))
    assert not leader.raft.is_leader
    leader.lead()
    assert leader.tick(PROMOTE_AFTER_TICKS - 5) == []
    assert leader.tick(10) == [Cause.SILENCE]


def test_m7_m13_a_caught_up_learner_becomes_a_standby_if_the_cluster_has_enough_voters() -> None:
    leader = Leader(frozenset({4, 5}))
    leader.lead()
    leader.silent = {5}
    leader.tick(STANDBY_AFTER_TIMEOUTS * ELECTION_TICKS + 2)
    configuration = leader.raft.committed_configuration[1]
    assert (configuration.standbys, configuration.learners) == ({4}, {5}), "a lagging member stays a learner"
    leader.silent = set()
    leader.tick(STANDBY_AFTER_TIMEOUTS * ELECTION_TICKS + 2)
    assert leader.raft.committed_configuration[1].standbys == {4, 5}


def test_m14_a_second_unresponsive_voter_is_replaced_one_promotion_delay_later() -> None:
    """The fault may be on the leader's side, so the second voter gets another full delay to respond."""
    leader = Leader(learners=frozenset({6, 7}), voters=frozenset({1, 2, 3, 4, 5}))
    leader.lead()
    leader.tick(ELECTION_TICKS)
    leader.silent = {4, 5}
    swaps = [number for number in range(4 * PROMOTE_AFTER_TICKS) if Cause.SILENCE in leader.tick()]
    assert len(swaps) == 2 and leader.raft.configuration.voters == {1, 2, 3, 6, 7}
    assert swaps[0] >= PROMOTE_AFTER_TICKS - 1 and swaps[1] - swaps[0] >= PROMOTE_AFTER_TICKS
