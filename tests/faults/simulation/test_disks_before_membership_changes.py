"""M5 for a disk that is older than the membership. The first member's disk is copied in each configuration.

The copy may know none of the current members, and may be the only voter of its own configuration. The world's checks
fail if it leads, acknowledges a write that the others lack, or serves an old linearizable read. They also fail if any
other member exits. All waits have their defaults.
"""

from __future__ import annotations

from unittest.mock import patch

import pytest
from raftkv_node.server.member.member import Member

from tests.faults.simulation.checks import Violation
from tests.faults.simulation.disk_histories import SECOND, History, SplitHistory

pytestmark = pytest.mark.slow

COPIES = [
    ("1", "1 learners 2"),
    ("1", "123"),
    ("1", "145"),
    ("1 learners 2", "1 learners 23"),
    ("1 learners 2", "123"),
    ("1 learners 23", "123"),
    ("1 learners 23", "145"),
    ("123 outgoing 1", "145"),
    ("123", "145"),
    ("123 learners 45", "145"),
    ("145 outgoing 123", "167"),
    ("145", "167"),
    ("1 outgoing 145", "167"),
    ("1 after removals", "167"),
    ("1 learners 67", "167"),
]
"""The configuration in which the disk is copied, and the one in which it is restored."""
ONLY_VOTER = ("1", "1 learners 2", "1 learners 23", "1 after removals", "1 learners 67")
SAMPLE = (("1", "123"), ("1 learners 2", "1 learners 23"), ("123", "145"))
CASES = [pytest.param(*copy, marks=() if copy in SAMPLE else pytest.mark.long) for copy in COPIES]


@pytest.mark.parametrize("silent_after_start", [None, SECOND // 2], ids=["reachable", "silent"])
@pytest.mark.parametrize("state", ["stopped", "running"])
@pytest.mark.parametrize(("copied_in", "restored_in"), CASES)
def test_m5_a_disk_from_an_earlier_configuration_serves_nothing_outdated(
    copied_in: str, restored_in: str, state: str, silent_after_start: int | None
) -> None:
    world = History(copied_in, restored_in, state, silent_after_start)
    world.run()
    may_rejoin = state == "running" and copied_in not in ONLY_VOTER  # Its generation is new to the others.
    assert world.refusal or may_rejoin
    assert world.acknowledged > 10


@pytest.mark.parametrize("state", ["stopped", "running"])
@pytest.mark.parametrize(("copied_in", "restored_in"), [case for case in CASES if case.values[0] in ONLY_VOTER])
def test_m5_an_only_voters_disk_that_has_served_unseen_exits_once_its_peers_reach_it(
    copied_in: str, restored_in: str, state: str
) -> None:
    world = SplitHistory(copied_in, restored_in, state, silent_after_start=10 * SECOND)
    world.run()
    assert world.own_writes, "M5 cannot protect an only voter that no peer reaches"
    assert world.refusal


@pytest.mark.interpreted("injects a bug")
def test_m5_an_injected_bug_that_lets_a_restarted_only_voter_campaign_at_once_is_detected() -> None:
    is_only_voter = property(lambda member: member.configuration.all_voters == {member.raft.id})
    with (
        patch.object(Member, "_has_no_leader_to_wait_for", is_only_voter),
        pytest.raises(Violation, match=r"LEADER|LOG_MATCHING"),
    ):
        History("1", "123", "stopped", SECOND // 2).run()
