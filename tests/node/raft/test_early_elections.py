"""Ordered pre-votes after a leader's exit, silence or stall and at a start, and members that are stopping."""

from __future__ import annotations

import itertools

import pytest
from raftkv_node.raft.types import Role

from tests.support.raft.script import World


def run(world: World, *commands: str) -> None:
    for command in (*commands, "run silent"):
        world.execute(command)
    assert not [line for line in world.lines if line.startswith("INVARIANT")]


def led_by_first(voters: int, options: str = "") -> World:
    world = World()
    run(world, f"cluster {' '.join(map(str, range(1, voters + 1)))} {options}", "campaign 1")
    return world


def disconnect(world: World, *followers: int) -> None:
    """Each follower notices the closed connections only after the previous one's messages have been handled."""
    for follower in followers:
        world.nodes[follower].raft.leader_disconnected()
        run(world)


def views(world: World) -> set[tuple[int, int]]:
    """Returns the (term, leader) of each original follower."""
    return {(node.raft.term, node.raft.leader_id) for member, node in world.nodes.items() if member != 1}


@pytest.mark.parametrize("voters", [3, 5])
def test_the_first_voter_replaces_an_exited_leader_without_a_tick_in_any_order(voters: int) -> None:
    for order in itertools.permutations(range(2, voters + 1)):
        world = led_by_first(voters)
        run(world, "isolate 1")
        for follower in order:
            if world.nodes[follower].raft.leader_id == 1:
                disconnect(world, follower)
        assert views(world) == {(2, 2)}


@pytest.mark.parametrize(("voters", "ticks"), [(3, 0), (5, 2)])
def test_the_next_voter_takes_over_if_the_first_lacks_an_entry(voters: int, ticks: int) -> None:
    world = led_by_first(voters)
    run(world, "isolate 2", "propose 1 x")
    run(world, "heal", "isolate 1")
    disconnect(world, *range(2, voters + 1))
    run(world, f"elapse {ticks}")
    assert views(world) == {(2, 3)}


@pytest.mark.parametrize("state", ["storage_stalled", "stopping"])
def test_a_voter_that_cannot_take_over_votes_early_but_does_not_campaign(state: str) -> None:
    world = led_by_first(3)
    setattr(world.nodes[2].raft, state, True)
    run(world, "isolate 1")
    disconnect(world, 2, 3)
    run(world, "elapse 2")
    assert views(world) == {(2, 3)}


@pytest.mark.parametrize(("voters", "alarmed"), [(2, (2,)), (3, (2,)), (3, (3,)), (5, (2, 3))])
def test_a_false_alarm_of_a_minority_changes_no_term_role_or_leader(voters: int, alarmed: tuple[int, ...]) -> None:
    world = led_by_first(voters)
    disconnect(world, *alarmed)
    for _ in range(5):
        run(world, *(f"tick {follower}" for follower in alarmed))
        assert views(world) == {(1, 1)}
        assert all(world.nodes[follower].raft.role is Role.FOLLOWER for follower in alarmed)


def test_false_alarms_with_a_heartbeat_between_them_do_not_add_up() -> None:
    world = led_by_first(3)
    for follower in (2, 3, 2):
        disconnect(world, follower)
        run(world, "elapse 1")
    assert views(world) == {(1, 1)}


def test_simultaneous_early_pre_votes_do_not_split_the_vote() -> None:
    world = led_by_first(3)
    run(world, "isolate 1", "lose PRE_VOTE")
    disconnect(world, 2, 3)
    run(world, "elapse 3", "heal", "isolate 1", "elapse 1")
    assert views(world) == {(2, 2)}


@pytest.mark.parametrize(("options", "alarmed"), [("pre_vote=off", (2, 3)), ("", (2,)), ("", (3,))])
def test_the_timeout_applies_without_pre_votes_or_beside_a_voter_that_keeps_waiting(options, alarmed) -> None:
    """A member of an earlier release keeps waiting. Without any alarm, member 2 is elected after 12 ticks."""
    world = led_by_first(3, options)
    run(world, "isolate 1")
    disconnect(world, *alarmed)
    run(world, "elapse 9")
    assert views(world) == {(1, 1)}
    run(world, "elapse 3")
    assert views(world) in ({(2, 2)}, {(2, 3)})


def test_a_stopping_member_campaigns_neither_on_request_nor_after_the_timeout() -> None:
    world = led_by_first(3)
    world.nodes[2].raft.stopping = world.nodes[3].raft.stopping = True
    run(world, "transfer 1 2")
    run(world, "isolate 1", "elapse 30", "campaign 3")
    assert views(world) == {(1, 1)}


@pytest.mark.parametrize("voters", [3, 5])
def test_a_silent_leader_is_replaced_in_one_term_when_its_lease_ends_in_any_order(voters: int) -> None:
    for order in itertools.permutations(range(2, voters + 1)):
        world = led_by_first(voters)
        for follower in order:
            world.nodes[follower].raft._election_timeout = 10  # The worst draw, which would split the vote.
        run(world, "isolate 1", *(f"tick {follower} times=9" for follower in order))
        assert views(world) == {(1, 1)}
        for follower in order:
            run(world, f"tick {follower}")
        assert views(world) == {(2, 2)}


def test_a_leader_that_is_heard_in_the_last_tick_of_its_lease_stays() -> None:
    world = led_by_first(3)
    for _ in range(5):
        run(world, "tick 2 3 times=9")
        run(world, "tick 1")
    assert views(world) == {(1, 1)}


def restart(world: World, *members: int) -> None:
    for member in members:
        run(world, f"crash {member}", f"restart {member}")
        world.nodes[member].raft.seek_leader()


@pytest.mark.parametrize("voters", [2, 3, 5])
def test_restarted_voters_elect_a_leader_at_their_first_tick(voters: int) -> None:
    world = led_by_first(voters)
    restart(world, *world.nodes)
    run(world, "elapse 1")
    assert views(world) == {(2, 1)}


def test_a_restarted_voter_with_a_shorter_log_prompts_a_waiting_pre_candidate() -> None:
    world = led_by_first(3)
    run(world, "isolate 2", "propose 1 x")
    run(world, "crash 1", "crash 2", "heal", "tick 3 times=20")
    assert world.nodes[3].raft.role is Role.PRE_CANDIDATE
    run(world, "restart 2")
    world.nodes[2].raft.seek_leader()
    run(world, "tick 2 times=2")
    assert world.nodes[3].raft.is_leader


def test_a_restarted_follower_does_not_disturb_a_healthy_leader() -> None:
    world = led_by_first(3)
    restart(world, 2)
    run(world, "tick 2 times=5")
    run(world, "elapse 30")
    assert views(world) == {(1, 1)}


def test_m5_a_restarted_only_voter_does_not_start_early() -> None:
    world = led_by_first(1)
    restart(world, 1)
    run(world, "elapse 9")
    assert not world.nodes[1].raft.is_leader


@pytest.mark.parametrize(("voters", "stalled"), [(3, (1, 2)), (3, (2, 3)), (5, (1, 2, 3)), (5, (3, 4, 5))])
def test_a_majority_of_stalled_disks_causes_no_election(voters: int, stalled: tuple[int, ...]) -> None:
    world = led_by_first(voters)
    world.nodes[1].raft.commits_stalled = True
    for member in stalled:
        world.nodes[member].raft.storage_stalled = True
    run(world, "elapse 100")
    assert views(world) == {(1, 1)}
