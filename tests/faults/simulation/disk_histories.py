"""Scripted runs that change the membership, and restore a disk from an earlier configuration (M5)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
from raftkv_node.adr.errors import Refusal, Refused
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.configuration import Configuration, ConfigurationChange

from tests.faults.simulation.checks import Violation
from tests.faults.simulation.restorable import RestorableNode
from tests.faults.simulation.scripted import NO_FAULTS, ScriptedWorld
from tests.faults.simulation.setup import Setup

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
