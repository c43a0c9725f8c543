"""M5 for a disk that is older than the membership. The first member's disk is copied in each configuration.

The copy may know none of the current members, and may be the only voter of its own configuration. The world's checks
fail if it leads, acknowledges a write that the others lack, or serves an old linearizable read. They also fail if any
other member exits. All waits have their defaults.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import patch

import pytest
from raftkv_node.adr import Refusal, Refused
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft import Configuration, ConfigurationChange
from raftkv_node.server.member.member import Member

from tests.faults.simulation.checks import Violation
from tests.faults.simulation.restorable import RestorableNode
from tests.faults.simulation.scripted import NO_FAULTS, ScriptedWorld
from tests.faults.simulation.setup import Setup

pytestmark = pytest.mark.slow

SECOND = 100
FIRST = 1
CHANGES = {
    "1 learners 2": ConfigurationChange(add_learners={2: b""}),
    "1 learners 23": ConfigurationChange(add_learners={3: b""}),
    "123": ConfigurationChange(voters=frozenset({1, 2, 3})),
    "123 learners 45": ConfigurationChange(add_learners={4: b"", 5: b""}),
    "145": ConfigurationChange(voters=frozenset({1, 4, 5}), remove=frozenset({2, 3})),
    "1 after removals": ConfigurationChange(voters=frozenset({1}), remove=frozenset({4, 5})),
    "1 learners 67": ConfigurationChange(add_learners={6: b"", 7: b""}),
    "167": ConfigurationChange(voters=frozenset({1, 6, 7})),
}
"""The history of the cluster. Each change is named after its result."""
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


def name_of(configuration: Configuration) -> str:
    def digits(members: frozenset[int]) -> str:
        return "".join(map(str, sorted(members)))

    voters = digits(configuration.voters)
    if configuration.joint:
        return f"{voters} outgoing {digits(configuration.voters_outgoing)}"
    if configuration.learners:
        return f"{voters} learners {digits(configuration.learners)}"
    return f"{voters} after removals" if len(configuration.ids) == 1 and configuration.removed else voters


class History(ScriptedWorld):
    """Changes the membership under load, and starts the first member on its copy at the end."""

    proposer = FIRST
    """The member that proposes the changes."""

    def __init__(
        self, copied_in: str, restored_in: str, state: str, silent_after_start: int | None = None, seed: int = 0
    ) -> None:
        """Unless `silent_after_start` is None, the host drops all packets until that long after the member's start."""
        faults = replace(NO_FAULTS, power=0.0)  # A simulated power cut would delete the copy.
        setup = Setup(1, slow_disks=True, faults=faults, clients=2, flush=1, retention_entries=5000, default_waits=True)
        super().__init__(seed, setup, node_class=RestorableNode)
        self._copied_in, self._restored_in, self._state = copied_in, restored_in, state
        self._silent_after_start = silent_after_start
        self._is_copied = False
        self.refusal = ""

    @property
    def first(self) -> Any:
        return self.nodes[FIRST]

    def script(self) -> None:
        self.faulty = False  # Random events would heal the network.
        self._run_for(SECOND)
        for name, change in CHANGES.items():
            self._change(name, change)
            if name == self._restored_in:
                break
        assert self._is_copied
        self.restore()

    def _run_for(self, duration: int) -> None:
        """Copies the disk as soon as it has the chosen configuration."""
        for _ in range(duration):
            self.run_until(self.now + 1)
            node = self.first
            is_due = node.up and node.raft.durable_index >= max(node.raft.configuration_index, 1)
            if is_due and not self._is_copied and name_of(node.raft.configuration) == self._copied_in:
                self._is_copied = True
                if self._state == "running":
                    node.copy_disk()
                else:
                    node.flush()
                    node.stop()
                    self.crash(node, 1)

    def _change(self, name: str, change: ConfigurationChange) -> None:
        for member in change.add_learners:
            self.add_node(member, Configuration())
        for _ in range(30):
            for leader in self.leaders():
                index, committed = leader.raft.committed_configuration
                if name_of(committed) == name:
                    self._run_for(SECOND)
                    self._stop_removed(change)
                    return
                if leader.id != self.proposer:  # Some changes would otherwise remove the leader.
                    self.act(leader, self.transfer_now, leader, self.proposer)
                elif leader.raft.configuration_index == index and not committed.joint:
                    self.act(leader, self.change_now, leader, change, index)
            self._run_for(SECOND // 2)
        pytest.fail(f"no configuration {name}: {self.describe()}")

    def _stop_removed(self, change: ConfigurationChange) -> None:
        for member in change.remove:
            self.gone.add(member)
            self.crash(self.nodes[member])

    def restore(self) -> None:
        self.crash(self.first, 3 * SECOND if self._silent_after_start is not None else 1)
        self.first.restore()
        if self._silent_after_start is not None:
            self.groups = [{FIRST}, self.nodes.keys() - {FIRST}]
            self.run_until(self.now + 3 * SECOND + self._silent_after_start)
            self.groups = []
        self.run_until(self.now + 3 * SECOND)

    def guard(self, node: Any, action: Callable[..., None], *arguments: Any) -> None:
        try:
            super().guard(node, action, *arguments)
        except Violation as violation:
            cause = violation.__cause__
            if not (node.restored and isinstance(cause, Refused) and cause.kind == Refusal.MISMATCH):
                raise
            self.refusal = str(cause)
            self.gone.add(node.id)
            node.crash()

    def liveness(self) -> None:
        """Learners alone cannot serve. Otherwise the others must, and the first member must have exited or rejoined."""
        if self.checks.members[0] - self.gone:
            super().liveness()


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


class SplitHistory(History):
    """The host drops all packets for so long that the copy leads a cluster of its own. No check applies to the copy."""

    own_writes = 0

    def restore(self) -> None:
        self.exempt_restored_members()
        super().restore()

    def exempt_restored_members(self) -> None:
        def check_others(check: Callable[..., None], node: Any, *arguments: Any) -> None:
            if not node.restored:
                check(node, *arguments)

        for name in ("turn", "applied", "was_applied", "store_committed", "promised"):
            setattr(self.checks, name, partial(check_others, getattr(self.checks, name)))
        sent = self.checks.sent
        self.checks.sent = lambda message: None if self.nodes[message.sender].restored else sent(message)

    def call(self, node: Any, requests: list[tuple[int, Any]], client: str = "test") -> None:
        if node.restored:
            self.next_request += 1
            put = rpc_pb2.PutRequest(key=b"lost").SerializeToString()
            self.act(node, node.call, [(Method.PUT, self.next_request, put)])
        else:
            super().call(node, requests, client)

    def watch(self, node: Any) -> None:
        if not node.restored:
            super().watch(node)

    def replied(self, node: Any, call_id: int, message: bytes) -> None:
        if node.restored:
            self.own_writes += 1
        else:
            super().replied(node, call_id, message)

    def failed(self, node: Any, call_id: int, code: int, text: str) -> None:
        if not node.restored:
            super().failed(node, call_id, code, text)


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
