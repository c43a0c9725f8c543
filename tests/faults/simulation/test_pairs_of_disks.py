"""M5 for two disks that form a quorum of their old configuration.

Both disks are copied while their members run, and are restored after the voters have changed. No check applies to the
pair while it runs alone. The other members are checked at every step, and so is the final state of every survivor.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

import pytest
from raftkv_node.raft.configuration import ConfigurationChange
from raftkv_node.raft.forks import Forks
from raftkv_node.server.peers.admission import Admission

from tests.faults.simulation.checks import Violation
from tests.faults.simulation.disk_histories import SECOND, SplitHistory

pytestmark = pytest.mark.slow

PAIR = (1, 2)


def learners(*members: int) -> ConfigurationChange:
    return ConfigurationChange(add_learners=dict.fromkeys(members, b""))


def voters(*members: int, remove: tuple[int, ...] = ()) -> ConfigurationChange:
    return ConfigurationChange(voters=frozenset(members), remove=frozenset(remove))


TWO = {"1 learners 2": learners(2), "12": voters(1, 2)}
THREE = {"1 learners 23": learners(2, 3), "123": voters(1, 2, 3)}
LEARNERS = {"123 learners 45": learners(4, 5)}
FIVE = {"12345": voters(1, 2, 3, 4, 5)}
HISTORIES = {
    "two to three": (TWO, {"12 learners 3": learners(3), "123": voters(1, 2, 3)}),
    "three to five": (THREE, LEARNERS | FIVE),
    "promotion": (THREE | LEARNERS, FIVE),
    "replacement": (THREE, LEARNERS | {"1245": voters(1, 2, 4, 5, remove=(3,))}),
    "demotion": (THREE | LEARNERS, {"1345 learners 2": voters(1, 3, 4, 5)}),
}
"""The changes before and after the copy. Each change is named after its result."""


@dataclass(frozen=True)
class Fork:
    """The course of both histories after the copy."""

    apart_seconds: int = 14
    """Duration of the partition. A pair out of three voters first waits for `--newest-disk-patience`."""
    lead_seconds: int = 0
    """Duration of the cluster's load before its voters change. It determines which log is longer."""
    has_equal_terms: bool = False
    """Whether the cluster holds an election right after the copy, as the pair will."""
    elections: int = 0
    """Additional elections of the pair."""
    changes_settings: bool = False
    """Whether the pair commits a configuration of its own at the end."""


FORKS = {
    "longer": Fork(apart_seconds=20),
    "later configuration": Fork(apart_seconds=40, changes_settings=True),
    "shorter": Fork(lead_seconds=15),
    "higher term": Fork(lead_seconds=15, elections=4),
    "equal terms": Fork(lead_seconds=15, has_equal_terms=True),
}
SAMPLE = (
    *(("three to five", fork) for fork in ("equal terms", "higher term", "later configuration")),
    ("two to three", "shorter"),
    ("demotion", "later configuration"),
)


class PairHistory(SplitHistory):
    """Restores the disks of `PAIR` behind a partition, and heals it."""

    def __init__(self, history: str, fork: Fork, seed: int = 0) -> None:
        super().__init__("", "", "running", seed=seed)
        self._before, self._after = HISTORIES[history]
        self._fork = fork

    def script(self) -> None:
        self.faulty = False
        self._run_for(SECOND)
        for name, change in self._before.items():
            self._change(name, change)
        pair: list[Any] = [self.nodes[member] for member in PAIR]
        for node in pair:
            node.copy_disk()
        if self._fork.has_equal_terms:
            self._hold_election()
        self._run_for(self._fork.lead_seconds * SECOND)
        for name, change in self._after.items():
            self._change(name, change)
        self.exempt_restored_members()
        self.groups = [set(PAIR), self.nodes.keys() - set(PAIR)]
        for node in pair:
            self.crash(node, 1)
            node.restore()
        self._run_for(self._fork.apart_seconds * SECOND)
        for _ in range(self._fork.elections):
            self._hold_election()
        if self._fork.changes_settings:
            self._change_settings()
            self._report_to_current_members()
        self.groups = []
        self._run_for(5 * SECOND)

    def _leader_of_pair(self) -> Any:
        (leader,) = (node for node in self.leaders() if node.id in PAIR)
        return leader

    def _change_settings(self) -> None:
        leader = self._leader_of_pair()
        change = ConfigurationChange(settings=self.desired_settings(promote_after_milliseconds=1234))
        self.act(leader, self.change_now, leader, change, leader.raft.configuration_index)
        self._run_for(SECOND)
        assert leader.raft.committed_configuration[0] > self.nodes[3].raft.configuration_index

    def _report_to_current_members(self) -> None:
        """Delivers the pair's reports before it can exit. Both ends of a real connection send theirs at once."""
        for sender in PAIR:
            report = self.nodes[sender].member.admission.encode_generations()
            for node in self.nodes.values():
                if node.up and not node.restored:
                    self.starting = node
                    self.act(node, node.member.admission.handle_generations, sender, report)

    def _hold_election(self) -> None:
        """Transfers leadership within the pair."""
        leader = self._leader_of_pair()
        self.act(leader, self.transfer_now, leader, sum(PAIR) - leader.id)
        self._run_for(SECOND // 2)

    def call(self, node: Any, requests: list[tuple[int, Any]], client: str = "test") -> None:
        """Spares the pair after the partition, because it could forward an unrecorded write to the real leader."""
        if self.groups or not node.restored:
            super().call(node, requests, client)

    def contradicted(self, node: Any, sender: int, detail: str) -> None:
        if not (node.restored or sender in PAIR):
            super().contradicted(node, sender, detail)

    def liveness(self) -> None:
        current = self.checks.members[0]
        if 2 * len(current - self.gone) > len(current):
            super().liveness()

    def check_history(self) -> None:
        """Does nothing if the pair was half of the voters, because no quorum may then have kept every write."""
        if len(self.checks.members[0]) > 2 * len(PAIR):
            super().check_history()


def cases() -> list[Any]:
    return [
        pytest.param(history, fork, seed, marks=() if (history, fork) in SAMPLE and not seed else pytest.mark.long)
        for history in HISTORIES
        for fork in FORKS
        for seed in range(2)
    ]


@pytest.mark.parametrize(("history", "fork", "seed"), cases())
def test_m5_a_pair_of_outdated_disks_that_has_served_exits_once_a_current_member_reaches_it(
    history: str, fork: str, seed: int
) -> None:
    world = PairHistory(history, FORKS[fork], seed)
    world.run()
    assert world.own_writes, "M5 cannot protect a quorum that no current member reaches"
    assert world.gone >= set(PAIR)


class LaggingHistory(PairHistory):
    """The voters change while one member is cut off, or down."""

    def __init__(self, lagging: int, is_down: bool) -> None:
        super().__init__("three to five", Fork())
        self._lagging, self._is_down = lagging, is_down

    def script(self) -> None:
        self.faulty = False
        self._run_for(SECOND)
        for name, change in self._before.items():
            self._change(name, change)
        self.proposer = 3
        self.groups = [{self._lagging}, {1, 2, 3, 4, 5} - {self._lagging}]
        if self._is_down:
            self.crash(self.nodes[self._lagging], 2 * SECOND)
        for name, change in self._after.items():
            self._change(name, change)
        assert self.nodes[self._lagging].raft.configuration.voters == {1, 2, 3}
        self.groups = []


@pytest.mark.parametrize("is_down", [False, True], ids=["cut off", "restarted"])
@pytest.mark.parametrize("lagging", PAIR, ids=["leader", "follower"])
def test_m5_a_member_that_has_only_missed_a_change_of_voters_catches_up(lagging: int, is_down: bool) -> None:
    world = LaggingHistory(lagging, is_down)
    world.run()
    assert not world.gone
    assert world.nodes[lagging].raft.configuration.voters == {1, 2, 3, 4, 5}


@pytest.mark.interpreted("injects a bug")
@pytest.mark.parametrize(
    ("owner", "check", "fork"),
    [(Admission, "_lacks_voters_of", "higher term"), (Forks, "_differs_from", "equal terms")],
    ids=["no report counts", "entries are not compared"],
)
def test_m5_an_injected_bug_that_overlooks_a_forked_pair_is_detected(owner: type, check: str, fork: str) -> None:
    with patch.object(owner, check, lambda *_: False), pytest.raises(Violation, match=r"LIVENESS|STATE_MACHINE_SAFETY"):
        PairHistory("three to five", FORKS[fork]).run()
