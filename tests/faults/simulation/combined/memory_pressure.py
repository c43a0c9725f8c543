"""Lets the few keys of a run fill the memory limit, by counting the index many times.

`MEMORY_ALARM`: once the members have settled, NOSPACE is active if the voters with room are no majority, and no member
reports full memory as its cause otherwise.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING
from unittest.mock import patch

from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.quorum import has_majority
from raftkv_node.store.mvcc import index_memory
from raftkv_node.store.mvcc.state import Mvcc

from tests.faults.simulation.combined.calls import SECOND

if TYPE_CHECKING:
    from tests.faults.simulation.combined.node import CombinedNode
    from tests.faults.simulation.combined.world import CombinedWorld

MEMORY_ALARM = "memory alarm"
SNAPSHOT_RESTART = "restart to install a snapshot"
REACTION_TIMEOUTS = 5
"""Election timeouts within which the alarm follows the members' states. A lost proposal is repeated meanwhile."""


class MemoryPressure:
    """The weighted index of a run, and the members that it has filled."""

    def __init__(self, world: CombinedWorld) -> None:
        self._world = world
        self._full: set[int] = set()
        self._ever_full: set[int] = set()
        self._changed_at = 0
        self.may_have_filled_quorum = False
        """Whether full memory explains NOSPACE."""

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        estimate = index_memory.estimate

        def weighted(mvcc: Mvcc) -> index_memory.IndexMemory:
            return index_memory.IndexMemory(*(self._world.features.index_weight * size for size in estimate(mvcc)))

        with patch.object(index_memory, "estimate", weighted):
            yield

    def used_bytes(self) -> int:
        """Returns the resident memory of the member that is running."""
        node = self._world.starting
        is_weighted = self._world.features.index_weight > 1 and hasattr(node, "member")
        return node.used_bytes + (node.member.memory_alarm.index.used_bytes if is_weighted else 0)

    def after_turn(self, node: CombinedNode) -> None:
        is_full = node.member.memory_alarm.is_full
        if is_full != (node.id in self._full):
            self._full ^= {node.id}
            self._ever_full.add(node.id)
            self._changed_at = self._world.now
        if node.member.quota.memory_full and node.raft.is_leader:
            voters = node.member.configuration.voters
            self.may_have_filled_quorum |= not has_majority(voters, voters - self._ever_full)

    def each_second(self) -> None:
        world = self._world
        has_reacted = world.now >= self._changed_at + SECOND + REACTION_TIMEOUTS * world.election_timeout
        is_healthy = all(node.up and not (node.is_stalled or node.is_full) for node in world.nodes.values())
        world.coverage.ran(MEMORY_ALARM, any(node.member.quota.memory_full for node in world.leaders()))
        if not (has_reacted and is_healthy and world.is_settled and not world.groups):
            return
        for leader in world.leaders():
            member = leader.member
            voters = member.configuration.voters
            if has_majority(voters, voters - self._full):
                world.checks.require("MEMORY_ALARM", not member.quota.memory_full, f"only {self._full} are full")
            elif member.space.gate is None:  # A full volume may hold the proposal back.
                is_active = member.store.alarms.is_active(rpc_pb2.NOSPACE)
                world.checks.require("MEMORY_ALARM", is_active, f"no alarm, although {self._full} are full")
