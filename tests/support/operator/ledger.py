"""Numbers each acknowledged write in the simulated world, and tracks which disks hold it."""

from __future__ import annotations

from raftkv_operator.observe.interfaces import CLAIMS

from tests.support.operator.hosts import Disk
from tests.support.operator.world import Raft, World, quorum

DAMAGED_WRITE = 1
"""The write whose record fails its checksum on a damaged disk."""
DISPUTED_WRITE = 2
"""The write that the wrong side of a dispute lacks."""


class Ledger:
    """A client writes once per tick. Members receive later writes from the log, and earlier ones by a snapshot."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.last_write = DISPUTED_WRITE
        self.snapshot = self.acknowledged
        """The writes with which the first member of the next cluster starts."""
        self._log_starts: dict[int, int] = {}

    @property
    def acknowledged(self) -> frozenset[int]:
        return frozenset(range(1, self.last_write + 1))

    def disks(self) -> list[Disk]:
        """Returns the disks with data that still exist, on a claim or on a retained volume."""
        world = self._world
        claims = (*world.of(CLAIMS), *world.deletions.released.values())
        disks = (world.disks.get(claim["metadata"]["uid"]) for claim in claims)
        return [disk for disk in disks if disk is not None and disk.identity is not None and disk.last_write]

    def held(self) -> frozenset[int]:
        """Returns the writes that any existing disk holds."""
        return frozenset().union(*(disk.writes for disk in self.disks()))

    def replicate(self, raft: Raft) -> None:
        running = self._world.running().values()
        disks = [disk for disk in running if disk.identity and disk.identity.member_id in raft.members]
        start = self._log_starts.setdefault(raft.cluster_id, self.last_write)
        for disk in (disk for disk in disks if not disk.last_write):
            disk.awaits_snapshot = len(raft.members) > 1
            if not disk.awaits_snapshot:
                disk.writes, disk.last_write = self.snapshot, start
            elif raft.leader and (source := self._snapshot_source(raft, disks)):
                disk.install_snapshot(source)
        if raft.settings.opened and raft.leader and len(self._world.live_voters(raft)) >= quorum(raft):
            self.last_write += 1
            for disk in (disk for disk in disks if disk.last_write):
                disk.writes = disk.writes.union(range(max(start, disk.last_write) + 1, self.last_write + 1))
                disk.last_write = self.last_write

    def _snapshot_source(self, raft: Raft, disks: list[Disk]) -> Disk | None:
        """Returns the leader, or a member to which it hands over."""
        sources = [disk for disk in disks if disk.last_write and not disk.integrity.damage]
        dispute = self._world.disputes.current()
        if dispute is not None:
            sources = [disk for disk in sources if disk.identity.name in dispute.kept]
        return max(sources, key=lambda disk: disk.identity.member_id == raft.leader, default=None)
