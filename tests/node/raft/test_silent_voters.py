"""`Raft.has_silent_voter`, which decides when a log buffer in memory is drained eagerly."""

from __future__ import annotations

from tests.support.raft.script import World

TICKS = 3


def reporting(*commands: str) -> set[int]:
    """Returns the members that report a silent voter after the commands."""
    world = World()
    for command in commands:
        world.execute(command)
    return {member for member, node in world.nodes.items() if node.raft.has_silent_voter(TICKS)}


ELECTED = ("cluster 1 2 3", "campaign 1", "run silent")


def test_every_member_reports_an_unresponsive_voter_while_there_is_no_leader() -> None:
    assert reporting("cluster 1 2 3") == {1, 2, 3}


def test_no_member_reports_an_unresponsive_voter_in_a_healthy_cluster() -> None:
    assert reporting(*ELECTED, "elapse 20") == set()


def test_the_leader_and_an_isolated_voter_report_lost_contact_until_the_partition_heals() -> None:
    assert reporting(*ELECTED, "isolate 3", "elapse 1") == set()
    assert reporting(*ELECTED, "isolate 3", "elapse 4") == {1, 3}
    assert reporting(*ELECTED, "isolate 3", "elapse 4", "heal", "elapse 2") == set()


def test_the_leader_does_not_report_an_isolated_learner_as_an_unresponsive_voter() -> None:
    assert reporting(*ELECTED, "node 4", "change 1 add=4", "run silent", "isolate 4", "elapse 4") == {4}
