"""Clusters on failing hardware, with an operator that replaces lost members. The long soaks use this world.

`HardwareWorld` adds these faults to those of `MemberWorld`: permanently lost log buffers, pods that start on a host
without their log buffer, bit rot, failing and stalling disks, and clock jumps. The expected outcomes are derived
without the decision table:

- A member whose manifest was *dirty* when it died does not start without its log buffer
  (NO_VOTE_TWICE_AFTER_RING_LOSS). It reports the buffer as absent, and starts on the buffer's host.
- A member exits for a disk error only if that same error is the cause and `faulty_disk.py` allows the exit.
- A member with bit rot either refuses to start as corrupt, or has all durable data because the damaged bytes were not
  needed. Every start checks this (ACKNOWLEDGED_IMPLIES_DURABLE).
- No other start is refused.

A member that permanently refuses to start is lost. The operator adds a member with a new ID, the leader transfers the
lost member's vote to it, and the old ID is removed. Losses never exceed what every active configuration tolerates.
"""

from __future__ import annotations

import random
from typing import Any

from raftkv_node.adr.errors import LogError, Refusal, Refused
from raftkv_node.raft.configuration import Configuration, ConfigurationChange
from raftkv_node.server.member.failure import Failure

from tests.faults.simulation.checks import Violation
from tests.faults.simulation.cluster import MemberWorld
from tests.faults.simulation.hardware import HardwareNode, Loss
from tests.faults.simulation.node import Timing
from tests.faults.simulation.setup import Faults, Setup
from tests.support.adr.invariants import NO_VOTE_TWICE_AFTER_RING_LOSS

REPAIR_EVERY = 80
CORRUPTION_REFUSALS = {
    "records": (Refusal.CORRUPT,),
    "ring": (Refusal.CORRUPT,),
    "header": (Refusal.CORRUPT, Refusal.ABSENT),
}
"""The allowed refusals for each kind of damage. A ring without a header (the other copy was torn) counts as missing."""


class HardwareWorld(MemberWorld):
    """A `MemberWorld` with hardware faults and an operator that replaces lost members."""

    def __init__(self, seed: int, setup: Setup, **classes: Any) -> None:
        super().__init__(seed, setup, **{"node_class": HardwareNode, **classes})

    def hardware_node(self, node: Any) -> HardwareNode:
        assert isinstance(node, HardwareNode)
        return node

    def _run(self) -> None:
        self.at(REPAIR_EVERY, self.repair)
        super()._run()

    # -- starts and ends -----------------------------------------------------------------------------------------------

    def start(self, node: Any) -> None:
        hard = self.hardware_node(node)
        ringless = not node.up and node.id not in self.gone and hard.loss is Loss.RING
        if ringless:
            hard.was_dirty = hard.needs_its_ring
        super().start(node)
        if ringless and not hard.was_dirty:
            # The member did not need the old log buffer, and is creating a new one.
            self.checks.count("started without a ring that was not needed")
            hard.loss = Loss.NOTHING

    def guard(self, node: Any, action: Any, *arguments: Any) -> None:
        """Accepts an expected refusal to start, and treats an unexpected one as a violation."""
        hard = self.hardware_node(node)
        try:
            super().guard(node, action, *arguments)
        except Violation as violation:
            cause = violation.__cause__
            if isinstance(cause, Refused) and not hard.up:
                self.refused(hard, cause, violation)
            else:
                self.ended(hard, violation)
        else:
            if hard.up and hard.loss is not Loss.NOTHING:
                self.record_start(hard)
            if hard.up:
                hard.home = hard.host
                hard.half_moved_to = ""
            elif hard.host != hard.home:
                hard.half_moved_to = hard.host

    def ended(self, node: HardwareNode, violation: Violation) -> None:
        """Checks that a member's exit was caused by an injected disk error that allows an exit."""
        cause = violation.__cause__
        error = node.errors.injected_cause(cause)
        if error is None or not isinstance(cause, LogError | Failure | OSError):
            raise violation
        detail = f"{node.id} ends by what it must survive: {error}: {cause}"
        self.checks.require("DISK_ERROR_SURVIVED", node.errors.may_exit(error), detail)
        self.note(f"{node.id} ends after a disk error: {cause}")
        self.checks.count(f"ended by a disk error ({error.phase.name.lower()})")
        self.crash(node, self.rng.randint(20, 200))

    def record_start(self, node: HardwareNode) -> None:
        """Records a successful start. Recovery has read all required data, so any bit rot was harmless."""
        if node.loss is Loss.RING:
            self.checks.require(
                NO_VOTE_TWICE_AFTER_RING_LOSS,
                not node.was_dirty,
                f"{node.id} came up without the ring that it had promised on",
            )
        elif node.loss is Loss.OLD_DISK:
            raise Violation("M5_OLD_DISK", f"{node.id} came up with an old disk beside its ring")
        else:
            self.checks.count("came up with rot that did not matter")
            node.loss = Loss.NOTHING

    def refused(self, node: HardwareNode, refusal: Refused, violation: Violation) -> None:
        kind = refusal.kind
        if node.loss is Loss.RING and kind is Refusal.ABSENT and node.was_dirty:
            self.lost(node, "rings lost")
        elif node.loss is Loss.ROT and kind in CORRUPTION_REFUSALS[node.rotten]:
            self.lost(node, "corrupt records refused" if node.rotten == "records" else "corrupt rings refused")
        elif node.loss is Loss.OLD_DISK and kind is Refusal.MISMATCH:
            self.lost(node, "restored disks refused")
        elif kind is Refusal.ABSENT and node.loss is not Loss.RING and node.other_host:
            self.checks.count("moved pods refused")
            node.home, node.half_moved_to = node.other_host, ""
            node.move(node.home)
            self.crash(node)
        else:
            raise violation

    def lost(self, node: HardwareNode, what: str) -> None:
        """Marks a member as permanently lost, so that the operator replaces it."""
        self.checks.count(what)
        self.note(f"{node.id} is lost: {what}")
        node.crash()
        self.gone.add(node.id)

    # -- faults --------------------------------------------------------------------------------------------------------

    def faults(self) -> None:
        faults = self.setup.faults
        for kind in ("ring_loss", "rot", "restore", "move", "stop", "stall", "full", "broken", "clock"):
            if self.fault_occurs(kind, getattr(faults, kind)):
                getattr(self, f"fault_{kind}")(self.hardware_node(self.nodes[self.rng.choice(sorted(self.nodes))]))
        if self.setup.zones and self.fault_occurs("zone_gone", faults.zone_gone):
            self.fault_zone_gone()
        super().faults()

    def fault_zone_gone(self) -> None:
        zone = self.zone_of(self.rng.choice(sorted(self.nodes)))
        if "zones lost for good" not in self.checks.counts and self.tolerates_loss_of(*self.in_zone(zone)):
            self.checks.count("zones lost for good")
            self.lose_zone(zone, for_good=True)

    def fault_ring_loss(self, node: HardwareNode) -> None:
        if not node.disk_mode and self.tolerates_loss_of(node.id):
            self.end(node)
            node.lose_ring()
            self.checks.ringless.add(node.id)
            self.note(f"{node.id} loses its ring")

    def fault_rot(self, node: HardwareNode) -> None:
        if self.tolerates_loss_of(node.id):
            self.end(node)
            if node.rot():
                self.note(f"{node.id} has a bit that flipped")

    def fault_restore(self, node: HardwareNode) -> None:
        """A snapshot is taken of a member's volume; or the volume is restored from it."""
        if node.disk_mode or node.id in self.gone or node.host != node.home or node.loss is not Loss.NOTHING:
            return
        if node.copy is None:
            stops = node.clean_stops
            self.end(node, well=True)
            if node.clean_stops > stops:
                node.copy_disk(self.folder / f"copy-{node.id}")
        elif node.up and node.advanced_since_copy and self.tolerates_loss_of(node.id):
            self.end(node)
            node.restore_disk()
            self.note(f"{node.id} gets an old disk back")
            self.checks.count("disks restored")

    def fault_move(self, node: HardwareNode) -> None:
        if node.id in self.gone or node.loss is not Loss.NOTHING or node.disk_mode:
            return
        self.end(node, well=self.rng.random() < 0.5)
        node.move("b" if node.host == "a" else "a")
        self.note(f"{node.id} moves to host {node.host}")

    def fault_stop(self, node: HardwareNode) -> None:
        self.end(node, well=True)

    def fault_stall(self, node: HardwareNode) -> None:
        node.stalled_until = self.now + self.rng.randint(100, 800)
        self.checks.count("disk stalls")

    def fault_full(self, node: HardwareNode) -> None:
        node.full_until = self.now + self.rng.randint(50, 400)
        self.note(f"{node.id} has no room on its disk until {node.full_until}")
        self.checks.count("full disks")

    def fault_broken(self, node: HardwareNode) -> None:
        node.broken_until = self.now + self.rng.randint(10, 60)
        self.note(f"the disk of {node.id} fails until {node.broken_until}")
        self.checks.count("broken disks")

    def fault_clock(self, node: HardwareNode) -> None:
        # Forward only: members look at the monotonic clock alone, which no kernel sets back.
        node.clock_offset += self.rng.choice((0.5, 5.0, 60.0, 3600.0))
        self.checks.count("clock jumps")

    def end(self, node: HardwareNode, well: bool = False) -> None:
        """Stops the process and schedules its restart."""
        if node.id in self.gone:
            return
        if well and node.up and self.asleep.get(node.id, 0) <= self.now:
            stops = node.clean_stops
            self.guard(node, node.stop_cleanly)
            if node.clean_stops > stops:
                self.checks.count("stopped well")
                self.at(self.rng.randint(5, self.setup.faults.restart), self.start, node)
        elif node.up:
            self.crash(node)

    def tolerates_loss_of(self, *members: int) -> bool:
        """Whether every configuration that any member knows keeps a quorum of undamaged members."""
        broken = self.gone | {n.id for n in map(self.hardware_node, self.nodes.values()) if n.loss is not Loss.NOTHING}
        if broken.issuperset(members):
            return False
        broken |= set(members)
        for node in self.nodes.values():
            if node.id in self.gone or not hasattr(node, "member"):
                continue
            for _, configuration in node.raft._configurations:
                for voters in (configuration.voters, configuration.voters_outgoing):
                    if voters and len(voters - broken) < len(voters) // 2 + 1:
                        return False
        return True

    # -- the operator --------------------------------------------------------------------------------------------------

    def repair(self) -> None:
        """Adds a replacement for each lost member, and removes lost members that are no longer voters."""
        self.at(REPAIR_EVERY, self.repair)
        for node in self.leaders():
            index, configuration = node.raft.committed_configuration
            if node.raft.configuration_index != index or configuration.joint:
                continue
            change = self.repair_of(configuration)
            if change is not None:
                self.act(node, self.change_now, node, change, index)

    def repair_of(self, configuration: Configuration) -> ConfigurationChange | None:
        living = configuration.ids - self.gone
        if len(living) < self.setup.members:
            member, self.next_id = self.next_id, self.next_id + 1
            self.add_node(member, Configuration())
            return ConfigurationChange(add_learners={member: self.attributes_of(member)})
        useless = sorted((configuration.ids & self.gone) - configuration.voters)
        return ConfigurationChange(remove=frozenset(useless[:1])) if useless else None

    def settled(self) -> bool:
        """Also requires that lost members have been replaced, so that none of them is a voter."""
        if not super().settled():
            return False
        return not self.leaders()[0].raft.configuration.voters & self.gone


# -- shapes of runs ----------------------------------------------------------------------------------------------------


def losses(rng: random.Random) -> Setup:
    """Lost log buffers, bit rot and cluster-wide power cuts, with automatic promotion and member replacement."""
    faults = Faults(
        lose=rng.choice((0.0, 0.03)), double=0.0, late=rng.choice((0.0, 0.05)), partition=rng.choice((0.0, 0.2)),
        crash=0.0015, sleep=0.05, change=0.0, transfer=0.05, power=0.6, blackout=0.25, restart=80, fault_every=60,
        ring_loss=0.35, rot=0.15, restore=0.15, move=0.1, stop=0.1, stall=0.1, clock=0.1,
        disk_error=rng.choice((0.0, 0.01)), one_way=rng.choice((0.0, 0.2)), full=0.03,
    )  # fmt: skip
    return Setup(
        rng.choice((5, 5, 6, 7)), False, faults=faults, clients=4, duration=4000, promote_after=2.0,
        max_voters=rng.choice((3, 5)), drain=0.15,
    )  # fmt: skip


def failing_disks(rng: random.Random) -> Setup:
    """Disks fail and stall under load, with and without a ring."""
    faults = Faults(
        lose=0.0, double=rng.choice((0.0, 0.1)), late=0.0, partition=0.1, crash=0.001, sleep=0.0, change=0.0, power=0.6,
        blackout=0.15, restart=60, fault_every=60, stop=0.1, stall=0.2, disk_error=0.02, full=0.2, broken=0.2,
        fragile=20.0,
    )  # fmt: skip
    return Setup(
        rng.choice((1, 3, 3)), rng.random() < 0.4, faults=faults, clients=10, duration=2500, flush=80, drain=0.3
    )


def zones(rng: random.Random) -> Setup:
    """Fifteen members over three zones, few of which vote: zones lose their power, and one is lost for good."""
    faults = Faults(
        lose=rng.choice((0.0, 0.02)), double=0.02, late=0.03, crash=0.0003, partition=0.15, one_way=0.15, sleep=0.1,
        change=0.0, transfer=0.1, power=0.6, blackout=0.1, restart=120, fault_every=90, zone_loss=0.25, zone_gone=0.15,
        ring_loss=0.1, rot=0.03, move=0.05, stop=0.05, stall=0.05, full=0.02, clock=0.05, disk_error=0.002,
    )  # fmt: skip
    return Setup(
        15, False, faults=faults, clients=3, duration=2500, zones=3, promote_after=1.0, drain=0.15,
        max_voters=rng.choice((5, 5, 7)), timing=Timing(election_ticks=10, heartbeat_ticks=1),
    )  # fmt: skip
