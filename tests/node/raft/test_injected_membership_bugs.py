"""Raft scripts that show the failure caused by disabling a membership rule."""

from __future__ import annotations

import pytest
from raftkv_node import __version__
from raftkv_node.raft.raft import Raft
from raftkv_node.server.peers.hello import Hello, HelloKind, HelloValidator

from tests.support.raft.script import run_script


def output_of(story: str) -> list[str]:
    """Runs a Raft script and returns its output lines."""
    return run_script(story + "\n----\n").partition("----\n")[2].strip().splitlines()


INTO_A_DEAD_QUORUM = """cluster 1 2 3 learners=4,5
campaign 1
run silent
isolate 4
isolate 5
elapse 30
change 1 voters=1,4,5
run silent
propose 1 a
run silent
elapse 5
status"""


def stuck(lines: list[str]) -> bool:
    """Returns whether the cluster can no longer commit."""
    return not any("LEADER" in line and line.endswith("commit 2 applied 2") for line in lines)


def test_m9_membership_change_is_rejected_if_the_new_quorum_is_unreachable() -> None:
    lines = output_of(INTO_A_DEAD_QUORUM)
    assert "refused DEAD_QUORUM" in lines[0], lines
    assert not stuck(lines), lines


@pytest.mark.interpreted("plants a bug")
def test_m9_disabling_the_reachable_quorum_check_stalls_the_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Raft, "_new_quorum_active", lambda self, voters: True)
    lines = output_of(INTO_A_DEAD_QUORUM)
    assert lines[0].startswith("proposed"), lines
    assert stuck(lines), lines


WIPED = """cluster 1 2 3
campaign 1
run silent
isolate 3
propose 1 x
run silent
crash 2
restart 2 keep=0
isolate 1
heal
isolate 1
elapse 40
status"""


def test_m1_reusing_a_member_id_after_a_wipe_loses_a_committed_entry() -> None:
    """Shows why a member ID is bound to its disk.

    Member 2 acknowledges x, is wiped, and rejoins with its old ID. With member 3, which never had x, it elects a leader
    that lacks x. The peer handshake prevents this by rejecting the new disk.
    """
    lines = output_of(WIPED)
    leader = next(line for line in lines if "LEADER" in line and not line.startswith("1 is") and "last" in line)
    assert "last 2" in leader, "x was entry 2 of term 1; this leader's second entry is its own empty one"
    wiped = Hello(HelloKind.MEMBER, 0xC1, 2, 3, b"new disk" * 2, 1, 1, f"http://b:2380#release={__version__}&level=4")
    known = HelloValidator(0xC1, 3, frozenset(), {2: b"old disk" * 2}, {})
    assert "bootstrapped" in str(known.refusal(wiped))
    planted = HelloValidator(0xC1, 3, frozenset(), {}, {})
    assert planted.refusal(wiped) is None
