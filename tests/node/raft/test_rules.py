"""Individual safety rules of the Raft core, each tested with a short script."""

from __future__ import annotations

import pytest

from tests.support.raft.script import run_script


def output_of(story: str) -> list[str]:
    """Runs a Raft script and returns its output lines."""
    lines = run_script(story.strip() + "\n----\n").split("\n----\n", 1)[1].strip().splitlines()
    assert not [line for line in lines if "refused" in line], lines
    return lines


def test_m15_follower_commits_only_entries_known_to_match_the_log_of_the_leader() -> None:
    """Entries after the verified prefix may be from an older leader, so the commit index must not cover them."""
    story = """
cluster 1 2 3
send APPEND 2->1 term=1 index=0 log_term=0 commit=1 entries=1,1,1,1
send APPEND 3->1 term=2 index=1 log_term=1 commit=4
run silent
status 1"""
    assert "last 4 durable 4 commit 1 " in output_of(story)[-1]
    one_more = story.replace("commit=4", "commit=4 entries=1")
    assert "last 4 durable 4 commit 2 " in output_of(one_more)[-1]


ENTERING = """
cluster 1 2 3
node 4
node 5
campaign 1
run silent
change 1 add=4,5
run silent
elapse 5
change 1 voters=1,4,5
isolate {0} {1}
run silent
"""
"""Voters 1, 2, 3 change to 1, 4, 5 while one side is isolated. The change is in the log but cannot be committed."""

SIDES = pytest.mark.parametrize("lost", [(2, 3), (4, 5)], ids=["without the old voters", "without the new ones"])


@SIDES
def test_m8_read_in_a_joint_configuration_requires_both_quorums(lost: tuple[int, int]) -> None:
    """Neither voter set can confirm the leader alone.

    The old voters can elect another leader until the change is committed. The new voters can do so afterwards.
    """
    story = ENTERING.format(*lost) + "read 1 r\nelapse 3\n"
    assert not [line for line in output_of(story) if "may read" in line]
    healed = output_of(story + "heal\nelapse 3\nrun quiet")
    assert [line for line in healed if line.startswith("1 may read r")], healed


@SIDES
def test_m8_leader_of_a_joint_configuration_steps_down_if_either_quorum_is_lost(
    lost: tuple[int, int],
) -> None:
    lines = output_of(ENTERING.format(*lost) + "elapse 30\nstatus 1")
    assert not lines[-1].startswith("1 is LEADER"), lines


def test_m15_follower_does_not_mistake_a_snapshot_still_being_persisted_for_lost_log_entries() -> None:
    """In disk mode, an append is still being written when a snapshot replaces the log."""
    story = """
cluster 1 2 3
campaign 1
run silent
isolate 3
propose 1 a b c
run silent
discard 1 4
heal
tick 1
run silent
async 3
send APPEND 1->3 term=1 index=1 log_term=1 commit=1 entries=1,1
run silent
snapshot 1 3
run silent
persist 3 count=1
run silent
tick 1
run silent
progress 1
tick 1
run"""
    lines = output_of(story)
    assert any(line.startswith("3: SNAPSHOT match 3") for line in lines), "the leader recorded the acknowledgement"
    assert "1->3 HEARTBEAT t1 commit 3 match 3 round 0" in lines
    assert not [line for line in lines if "LOST LOG" in line], lines
    assert "last 4 durable 4 " in output_of(story + "\npersist 3\nrun silent\ntick 1\nrun silent\nstatus 3")[-1]
