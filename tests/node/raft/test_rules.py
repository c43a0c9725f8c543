"""Single rules of the core, each a short story about the one thing that it forbids."""

from __future__ import annotations

import pytest

from tests.support.raft.script import run_script


def seen(story: str) -> list[str]:
    """What a story's commands produce."""
    lines = run_script(story.strip() + "\n----\n").split("\n----\n", 1)[1].strip().splitlines()
    assert not [line for line in lines if "refused" in line], lines
    return lines


def test_m15_follower_commits_only_entries_verified_by_the_append() -> None:
    """The tail behind what an append compares may be an older leader's: that the cluster has committed so many entries
    does not say that it is these."""
    story = """
cluster 1 2 3
send APPEND 2->1 term=1 index=0 log_term=0 commit=1 entries=1,1,1,1
send APPEND 3->1 term=2 index=1 log_term=1 commit=4
run silent
status 1"""
    assert "last 4 durable 4 commit 1 " in seen(story)[-1]
    one_more = story.replace("commit=4", "commit=4 entries=1")
    assert "last 4 durable 4 commit 2 " in seen(one_more)[-1]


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
"""1, 2, 3 are becoming 1, 4, 5, but one side is cut off: the change is in the log and cannot be committed."""

SIDES = pytest.mark.parametrize("lost", [(2, 3), (4, 5)], ids=["without the old voters", "without the new ones"])


@SIDES
def test_m8_read_in_a_joint_configuration_requires_both_quorums(lost: tuple[int, int]) -> None:
    """The old voters alone may elect another leader as long as the change is not committed, and so may the new ones if
    it is: neither can vouch for this leader."""
    story = ENTERING.format(*lost) + "read 1 r\nelapse 3\n"
    assert not [line for line in seen(story) if "may read" in line]
    healed = seen(story + "heal\nelapse 3\nrun quiet")
    assert [line for line in healed if line.startswith("1 may read r")], healed


@SIDES
def test_m8_leader_of_a_joint_configuration_steps_down_if_either_quorum_is_lost(
    lost: tuple[int, int],
) -> None:
    lines = seen(ENTERING.format(*lost) + "elapse 30\nstatus 1")
    assert not lines[-1].startswith("1 is LEADER"), lines


def test_m15_follower_reports_no_log_loss_while_it_persists_a_snapshot() -> None:
    """In disk mode: an append is under way to the disk while a snapshot takes the log's place."""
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
    lines = seen(story)
    assert any(line.startswith("3: SNAPSHOT match 3") for line in lines), "the leader holds the append as acknowledged"
    assert "1->3 HEARTBEAT t1 commit 3 match 3 round 0" in lines
    assert not [line for line in lines if "LOST LOG" in line], lines
    assert "last 4 durable 4 " in seen(story + "\npersist 3\nrun silent\ntick 1\nrun silent\nstatus 3")[-1]
