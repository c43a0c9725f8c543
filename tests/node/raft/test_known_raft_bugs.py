"""Regression tests for bugs in other Raft implementations, named by upstream issue number.

docs/internals/testing.md lists the bugs. Key-value store bugs are in `tests/node/store/test_known_bugs.py`. The
scenarios use the format of `script.py`.
"""

from __future__ import annotations

from tests.support.raft.script import run_script


def output_of(story: str) -> list[str]:
    """Runs a Raft script and returns its output lines."""
    transcript = run_script(story.strip() + "\n----\n")
    return transcript.split("\n----\n", 1)[1].strip().splitlines()


def test_etcd_14370_a_single_member_acknowledges_only_what_is_durable() -> None:
    """A cluster of one counted its own entry before it was saved, and lost acknowledged writes in a crash."""
    begin = "cluster 1\ncampaign 1\nrun silent\nasync 1\npropose 1 a\nrun quiet\n"
    assert "1 applies 1/2=a" not in output_of(begin)
    assert "1 applies 1/2=a" in output_of(begin + "persist 1\nrun quiet")
    after = output_of(begin + "crash 1\nrestart 1\ncampaign 1\nrun quiet\nstatus 1")
    assert "last 1 durable 1 commit 1" in after[-1] and "1 applies 1/2=a" not in after, (
        "the lost entry was never acknowledged"
    )


def test_raft_397_read_index_response_from_a_previous_leader_is_ignored() -> None:
    """A reused context let a response from before a leader change confirm a read after it (#20418)."""
    story = """
cluster 1 2 3
campaign 1
run silent
read 3 r
process 3
deliver 3->1
process 1
deliver 1->2
process 2
deliver 2->1
process 1
hold READ_INDEX_RESPONSE
drop 1->3
transfer 1 2
run silent
propose 2 newer
run silent
read 3 r
process 3
release
deliver 1->3
process 3
"""
    lines = output_of(story)
    assert not [line for line in lines if line.startswith("3 may read r")], "the stale response serves no read"
    rest = output_of(story + "run quiet")
    served = [line for line in rest if line.startswith("3 may read r")]
    assert served == ["3 may read r at 3"], rest


def test_raft_397_stale_heartbeat_response_does_not_confirm_a_later_read() -> None:
    """Within one term, the response for an earlier read arrives again after a later read has started."""
    begin = "cluster 1 2 3\nisolate 3\ncampaign 1\nrun silent\n"
    first = begin + "read 1 a\nprocess 1\ndeliver 1->2\nprocess 2\nhold 2->1\nrelease\nrun quiet\n"
    assert "1 may read a at 1" in output_of(first)
    second = first + "read 1 b\nprocess 1\ndrop 1->\nrelease\nrun quiet\n"
    assert not [line for line in output_of(second) if "may read b" in line]
    assert "1 may read b at 1" in output_of(second + "elapse 2")


def test_raft_397_duplicate_read_index_response_does_not_serve_a_later_read() -> None:
    """A follower forwards reads. The leader's response arrives again while a later read waits."""
    first = "cluster 1 2 3\ncampaign 1\nrun silent\nread 3 a\nprocess 3\ndeliver 3->1\nprocess 1\ndeliver 1->2\n"
    first += "process 2\ndeliver 2->1\nprocess 1\nhold READ_INDEX_RESPONSE\nrelease\nrun quiet\n"
    assert "3 may read a at 1" in output_of(first)
    second = first + "isolate 3\npropose 1 x\nrun silent\nheal\nread 3 b\nprocess 3\ndrop 3->1\nrelease\nrun quiet\n"
    assert not [line for line in output_of(second) if "may read b" in line], "it would not see x"


def test_raft_80_second_membership_change_is_rejected_while_one_is_in_flight() -> None:
    """The majorities of two concurrent membership changes may not intersect."""
    lines = output_of("cluster 1 2 3\nnode 4\nnode 5\ncampaign 1\nrun silent\nchange 1 add=4\nchange 1 add=5")
    assert lines[0].startswith("proposed") and "refused CHANGE_IN_FLIGHT" in lines[1], lines


def test_raft_83_removed_leader_steps_down() -> None:
    """A leader that had removed itself remained leader. It must step down when its removal is committed."""
    lines = output_of("cluster 1 2 3\ncampaign 1\nrun silent\nchange 1 remove=1\nrun quiet\nelapse 40\nstatus")
    assert any(line.startswith("1 is FOLLOWER") for line in lines), lines
    final = lines[-3:]
    assert not final[0].startswith("1 is LEADER")
    assert sum(line.split(" of ")[0].endswith("LEADER") for line in final[1:]) == 1


def test_thesis_4_2_3_removed_member_cannot_disrupt_the_leader() -> None:
    """A member removed during a partition keeps campaigning. The others grant no vote and keep their leader."""
    lines = output_of(
        "cluster 1 2 3\ncampaign 1\nrun silent\nisolate 3\nchange 1 remove=3\nrun silent\ntick 3 times=40\nheal"
        "\nelapse 60\nstatus"
    )
    assert "1 is LEADER of term 1" in lines[-3] and "term 1" in lines[-2], lines


def test_etcd_15247_leader_without_a_quorum_steps_down() -> None:
    """A leader with a stalled disk kept acting as leader. An isolated leader must step down and confirm no read."""
    lines = output_of(
        "cluster 1 2 3\ncampaign 1\nrun silent\nisolate 1\nread 1 r\ntick 1 times=25\nrun quiet\nstatus 1"
    )
    assert not [line for line in lines if "may read" in line]
    assert any("read r failed" in line for line in lines)
    assert lines[-1].startswith("1 is FOLLOWER") or lines[-1].startswith("1 is PRE_CANDIDATE"), lines
