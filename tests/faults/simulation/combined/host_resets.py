"""Resets all connections of one member, as a restart of its sidecar does. Every process keeps running.

`RESET_KEEPS_LEADER`: such a reset causes no election, unless another fault excuses it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.faults.simulation.combined.node import CombinedNode
    from tests.faults.simulation.combined.world import CombinedWorld

HOST_RESET = "reset of all connections of a leader"
WATCH_TIMEOUTS = 2
"""Election timeouts after a reset in which an election counts as its result."""


class HostResets:
    """The resets of one run."""

    def __init__(self, world: CombinedWorld) -> None:
        self._world = world

    def inject(self) -> None:
        """Resets the connections of a member. The leader is the most likely target."""
        world = self._world
        running = [node for node in world.nodes.values() if node.up]
        if world.faulty and running:
            self.reset_and_check(world.rng.choice([*running, *world.leaders() * len(running)]))

    def reset_recovered_leader(self) -> None:
        """Checks a reset after all other faults have ended. They excuse an election after most earlier resets."""
        world = self._world
        for leader in world.leaders():
            if world.linked(leader.id):
                self.reset_and_check(leader)
                world.run_until(world.now + WATCH_TIMEOUTS * world.election_timeout)

    def reset(self, node: CombinedNode) -> None:
        world = self._world
        for other in sorted(world.linked(node.id)):
            world.reset_connections(node, world.nodes[other])

    def reset_and_check(self, node: CombinedNode) -> None:
        world = self._world
        # A stalled or full volume can cause a leadership transfer long after the fault has begun.
        has_volume_fault = any(one.is_stalled or one.is_full for one in world.nodes.values())
        is_calm = world.is_settled and not has_volume_fault and world.lacks_space_until < world.now
        leaders = world.leaders() if is_calm else []
        with world.brief_fault(WATCH_TIMEOUTS):  # A longer excuse would hide the effects of a stalled volume.
            self.reset(node)
        for leader in leaders:
            world.coverage.ran(HOST_RESET, leader is node)
            delay = WATCH_TIMEOUTS * world.election_timeout
            world.at(delay, self._require_leader, leader, leader.raft.term, len(world.trace))

    def _require_leader(self, leader: CombinedNode, term: int, trace_lines: int) -> None:
        world = self._world
        if len(world.trace) == trace_lines:  # Each further line is another fault.
            stays = leader.raft.is_leader and leader.raft.term == term
            world.checks.require("RESET_KEEPS_LEADER", stays, f"{leader.id} led term {term}: {world.describe()}")
