"""Makes one member's data differ, checks that the dispute protects all copies, and chooses the data to keep.

The difference is a mark that clients cannot read, so all other checks stay in force. `DISPUTE_KEEPS_DATA`: once all
members have stored the dispute, no member's mark changes, except to the chosen one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from unittest.mock import Mock

from raftkv_node.pb import admin_pb2

from tests.support.store.divergence import mark_of, set_mark

if TYPE_CHECKING:
    from tests.faults.simulation.combined.node import CombinedNode
    from tests.faults.simulation.combined.world import CombinedWorld

ALL_DISK_FAULTS = "dispute with damage and deleted files"
CHOICE_CHANCE = 0.03
"""Probability per second that a person decides an open dispute while the faults continue."""


class DisputeFault:
    """At most one divergence per run."""

    def __init__(self, world: CombinedWorld) -> None:
        self._world = world
        self.was_injected = False
        self._protected: dict[int, bytes] = {}
        self._chosen: bytes | None = None

    def _members(self) -> list[CombinedNode]:
        return [node for node in self._world.nodes.values() if node.up and not self._world.has_removed(node.id)]

    def _marks(self) -> dict[int, bytes]:
        return {node.id: mark_of(node.member.store.backend) for node in self._members()}

    @property
    def is_active(self) -> bool:
        return self.was_injected and (
            len(set(self._marks().values())) > 1 or any(node.member.dispute.is_open for node in self._members())
        )

    def inject(self, node: CombinedNode) -> None:
        if not self.was_injected and node.damaged_file is not node.member.store.backend.database.damage:
            self.was_injected = True
            self._world.note(f"{node.id} holds different data")
            set_mark(node.member.store.backend, b"diverged")

    def each_second(self) -> None:
        world, members, marks = self._world, self._members(), self._marks()
        for member, mark in marks.items():
            is_kept = mark in (self._protected.get(member, mark), self._chosen)
            world.checks.require("DISPUTE_KEEPS_DATA", is_kept, f"the data of {member} was overwritten")
        if not self.is_active:
            return
        world.disturb()  # A member that nobody may supply cannot serve.
        is_damaged = any(node.repair or (node.up and node.member.store.backend.damage) for node in world.nodes.values())
        world.coverage.ran(ALL_DISK_FAULTS, bool(is_damaged and world.deletions.pending))
        if self._chosen is not None:
            self._protected |= {member: mark for member, mark in marks.items() if member in self._protected}
        elif len(members) == len(world.nodes) and all(self._has_stored(node, marks) for node in members):
            self._protected = marks
            world.coverage.ran("dispute")
        if not world.faulty or world.rng.random() < CHOICE_CHANCE:
            self._choose(marks)

    def _has_stored(self, node: CombinedNode, marks: dict[int, bytes]) -> bool:
        dispute = node.member.dispute
        is_exact = all(len({marks.get(member) for member in group}) == 1 for group in dispute.groups().values())
        is_idle = not node.member.snapshot_receiver.in_progress
        return dispute.is_open and dispute.is_stored and is_exact and is_idle

    def _choose(self, marks: dict[int, bytes]) -> None:
        """Keeps the leader's data, which has every committed entry. Blocked repairs may leave no leader."""
        world = self._world
        newest = sorted(self._members(), key=lambda node: node.raft.commit_index)[-1:]
        is_blocked = not world.faulty and any(node.repair for node in world.nodes.values())
        for node in world.leaders() or (newest if is_blocked else []):
            dispute = node.member.dispute
            if node.id in marks and dispute.is_open and not dispute.is_decided:
                if self._chosen not in (None, marks[node.id]):
                    self._protected = {}
                self._chosen = marks[node.id]
                self._world.note(f"the data of {node.id} is chosen")
                request = admin_pb2.ResolveDisputeRequest(dispute_id=dispute.id, member_id=node.id)
                self._world.act(node, node.node.integrity.resolve_dispute, Mock(), request)

    def require_choice(self, node: CombinedNode) -> None:
        self._world.checks.require("DISPUTE_KEEPS_DATA", self._chosen is not None, f"{node.id} discards its data")
