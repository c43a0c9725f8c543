"""A simulated member whose disk is replaced with an older copy (M5)."""

from __future__ import annotations

import shutil

from raftkv_node.adr.open_state import Recovered

from tests.faults.simulation.log_model import Durable, DurableLogModel
from tests.faults.simulation.member import MemberNode


class Believing(DurableLogModel):
    """The log model for a restored disk, which accepts any recovered contents."""

    def __init__(self, former: DurableLogModel) -> None:
        super().__init__()
        self._former = former

    def holds(self, index: int, term: int) -> bool:
        """Counts entries that were durable before the disk was lost, because no quorum outlives its disks."""
        return super().holds(index, term) or self._former.holds(index, term)

    def has_kept(self, index: int, term: int) -> bool:
        """Also counts those entries for commits. The leader's own flush may finish after the disk is lost."""
        return super().has_kept(index, term) or self._former.has_kept(index, term)

    def recovered(self, found: Recovered) -> None:
        entries = [(one.term, one.payload) for one in found.entries]
        membership = (0, 0, b"") if found.configuration is None else tuple(found.configuration)
        self.durable = Durable(tuple(found.hard_state), entries, membership)
        self.pending.clear()


class RestorableNode(MemberNode):
    """A member whose disk can be copied and restored."""

    restored = False

    def stop(self) -> None:
        """Stops the member cleanly and copies its disk."""
        self.member.close(clean=True)
        self._open = []
        self.copy_disk()

    def copy_disk(self) -> None:
        shutil.copytree(self.place.folder / "data", self.place.folder / "copy")

    def restore(self) -> None:
        """Replaces the stopped member's disk with the copy."""
        shutil.rmtree(self.place.folder / "data")
        (self.place.folder / "copy").rename(self.place.folder / "data")
        self.place.disk = self.place.as_synced()
        self.place._uncertain = {}
        self.log = Believing(self.log)
        self.committed_index = 0
        self.restored = True
