"""M11: the conditions under which the leader grants a restart ticket."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest
from raftkv_node.pb import admin_pb2
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.progress import ProgressState
from raftkv_node.raft.raft import MemberStatus
from raftkv_node.server.membership.members import desired_settings, encode_settings, settings
from raftkv_node.server.membership.tickets import HOLD_SECONDS, VALID_SECONDS, ObservedState, Tickets, denial

LEADER, SECOND, THIRD, STANDBY = 1, 2, 3, 9
LIVE = MemberStatus(100, 101, ProgressState.REPLICATE, 0, 0, 0, 0, 0)
SILENT = LIVE._replace(answered_ticks_ago=50)
NEVER_HEARD = LIVE._replace(answered_ticks_ago=None, ticks_behind=None)
BEHIND = LIVE._replace(entries_behind=5000)


def configuration(voters: int = 3, ticket: admin_pb2.Ticket | None = None) -> Configuration:
    wanted = admin_pb2.Settings(replicas=voters, max_voters=5, opened=True)
    if ticket is not None:
        wanted.restart.CopyFrom(ticket)
    ids = [*range(1, voters + 1), STANDBY]
    return Configuration(
        voters=frozenset(range(1, voters + 1)),
        standbys=frozenset({STANDBY}),
        members=dict.fromkeys(ids, b""),
        settings=encode_settings(wanted),
    )


STATE = ObservedState(configuration(), LEADER, dict.fromkeys((1, 2, 3, STANDBY), LIVE), 10, {}, 0.0)


def with_states(**states: MemberStatus) -> ObservedState:
    return replace(STATE, states={**STATE.states, **{int(name[1:]): state for name, state in states.items()}})


def test_m11_a_follower_may_restart_while_all_other_voters_are_healthy() -> None:
    assert denial(STATE, SECOND) is None


def test_m11_the_leader_is_denied_a_restart_ticket() -> None:
    assert "is the leader" in str(denial(STATE, LEADER))


@pytest.mark.parametrize("state", [SILENT, NEVER_HEARD, BEHIND])
def test_m11_a_restart_is_denied_while_another_voter_is_unavailable(state: MemberStatus) -> None:
    scene = with_states(m3=state)
    assert "voter 3 is unreachable" in str(denial(scene, SECOND))
    assert denial(scene, THIRD) is None, "the unavailable voter itself may restart"


def test_m11_a_restart_that_would_lose_the_quorum_is_denied() -> None:
    """Two voters: without one of them there is no quorum."""
    two = replace(STATE, configuration=configuration(2))
    assert "no quorum" in str(denial(two, SECOND))


def test_m11_a_standby_may_restart_with_a_voter_down_but_not_during_another_restart() -> None:
    scene = with_states(m3=SILENT)
    assert denial(scene, STANDBY) is None
    held = replace(scene, configuration=configuration(3, admin_pb2.Ticket(member_id=THIRD, generation=4, number=1)))
    assert "has a restart ticket" in str(denial(held, STANDBY))


def test_m11_a_standby_may_not_restart_without_a_quorum_of_responsive_voters() -> None:
    assert "no quorum" in str(denial(replace(STATE, states={LEADER: LIVE, SECOND: SILENT}), STANDBY))


def test_m11_a_restart_is_denied_until_this_leader_has_seen_the_ticket_expire_and_no_change_is_pending() -> None:
    raft = Mock(id=LEADER, term=1, configuration=configuration(3, admin_pb2.Ticket(member_id=SECOND, number=1)))
    raft.status.return_value.members, raft.config.election_ticks = STATE.states, STATE.election_ticks
    tickets = Tickets(raft, changes := Mock(changing=False), dict)
    assert "has a restart ticket" in str(tickets.denial(THIRD, 1000))
    assert tickets.denial(THIRD, 1000 + HOLD_SECONDS) is None
    changes.changing = True
    assert tickets.denial(THIRD, 1000 + HOLD_SECONDS) == "a configuration change is in progress"


def test_m11_a_sole_voter_may_restart() -> None:
    assert denial(replace(STATE, configuration=configuration(1)), LEADER) is None


def test_m11_a_non_member_is_denied_a_restart_ticket() -> None:
    assert "not a member" in str(denial(STATE, 77))


def test_m11_a_ticket_blocks_other_restarts_until_its_member_restarts_and_catches_up() -> None:
    """The ticket is released only when the member has a newer log generation and has also caught up (M12)."""
    held = replace(STATE, configuration=configuration(3, admin_pb2.Ticket(member_id=SECOND, generation=4, number=1)))
    assert "member 2 has a restart ticket" in str(denial(held, THIRD))
    assert denial(held, SECOND) is None, "the holder may repeat its request"
    still_there = replace(held, generations={SECOND: 4})
    assert denial(still_there, THIRD) is not None
    behind = replace(held, generations={SECOND: 5}, states={**held.states, SECOND: BEHIND})
    assert "member 2 has a restart ticket" in str(denial(behind, THIRD))
    assert denial(replace(held, generations={SECOND: 5}), THIRD) is None


def test_m11_an_unused_restart_ticket_expires() -> None:
    assert VALID_SECONDS < HOLD_SECONDS
    held = replace(STATE, configuration=configuration(3, admin_pb2.Ticket(member_id=SECOND, generation=4, number=1)))
    assert denial(replace(held, held_seconds=HOLD_SECONDS - 1), THIRD) is not None
    assert denial(replace(held, held_seconds=HOLD_SECONDS), THIRD) is None
    gone = replace(held, held_seconds=HOLD_SECONDS, states={**held.states, SECOND: SILENT})
    assert "voter 2 is unreachable" in str(denial(gone, THIRD))


def test_m11_the_ticket_of_a_removed_member_blocks_no_restart() -> None:
    ticket = admin_pb2.Ticket(member_id=77, generation=4, number=1)
    assert denial(replace(STATE, configuration=configuration(3, ticket)), SECOND) is None


def test_m11_updating_the_cluster_settings_preserves_the_current_restart_ticket() -> None:
    ticket = admin_pb2.Ticket(member_id=SECOND, generation=4, number=8)
    desired = admin_pb2.Settings(replicas=5, restart=admin_pb2.Ticket(member_id=THIRD, number=99))
    kept = desired_settings(desired, configuration(3, ticket).settings)
    assert (kept.replicas, kept.restart) == (5, ticket)
    assert not desired_settings(desired, b"").HasField("restart")
    assert settings(encode_settings(kept)).restart == ticket
