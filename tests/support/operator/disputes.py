"""Members that hold different data (D22, D31). ``Disk.diverged`` divides a simulated cluster into two groups."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from raftkv_operator.observe.admin_types import Dispute

if TYPE_CHECKING:
    from tests.support.operator.hosts import Disk
    from tests.support.operator.world import World

COPY_TIME = timedelta(seconds=3)


class Disputes:
    """The members' record of a dispute. After a choice, the diverged disks are the rejected ones."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._decided: tuple[str, datetime] | None = None

    def _disks(self) -> dict[str, Disk]:
        """Returns the disks of the newest cluster's members, by name."""
        members = next((raft.members for raft in reversed(self._world.clusters.values())), {})
        disks = (disk for disk in self._world.disks.values() if disk.identity and not disk.awaits_snapshot)
        return {disk.identity.name: disk for disk in disks if disk.identity.member_id in members}

    def current(self) -> Dispute | None:
        disks = self._disks()
        diverged = sorted(name for name, disk in disks.items() if disk.diverged)
        if len(diverged) in (0, len(disks)):
            return None
        if self._decided is None:
            return Dispute("".join(diverged), frozenset(disks))
        return Dispute(self._decided[0], frozenset(disks), frozenset(disks).difference(diverged))

    def keep(self, chosen: Disk) -> None:
        self._decided, group = (self.current().id, self._world.now), chosen.diverged
        for disk in self._disks().values():
            disk.diverged = disk.diverged != group

    def tick(self) -> None:
        """Lets the running rejected members copy the data of a running, intact kept member."""
        if any(disk.diverged for disk in self._world.disks.values()) and self.current() is None:
            for disk in self._disks().values():
                disk.diverged = False  # only this group is left
        if self._decided is None or self._world.now - self._decided[1] < COPY_TIME:
            return
        running = [disk for disk in self._world.running().values() if disk in self._disks().values()]
        source = next((disk for disk in running if not disk.diverged and not disk.integrity.damage), None)
        for disk in running:
            if source is not None and disk.diverged and not disk.integrity.cannot_restart:
                disk.install_snapshot(source)
        if self.current() is None:
            self._decided = None
