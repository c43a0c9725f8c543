"""Deletes files under running members. No member is killed before it has saved them, because that may lose data.

`FILES_ARE_SAVED`: a member with a working volume saves them in time. Later crashes test the copies.
"""

from __future__ import annotations

import shutil
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING
from unittest.mock import patch

from raftkv_node.server.integrity.deletions import file_saver
from raftkv_node.server.integrity.deletions.deleted_files import SEGMENT_CLOSED

from tests.faults.simulation.combined.calls import SECOND

if TYPE_CHECKING:
    from tests.faults.simulation.combined.node import CombinedNode
    from tests.faults.simulation.combined.world import CombinedWorld

PATTERNS = ("data/wal", "**/*.seg", "pmem/*/*", "**/*.ring")
ANCHORS = ("data/backend/data.mdb", "data/identity")
"""A member that loses both considers its directory emptied, so each member only ever loses one of them."""
SAVE_SECONDS = 60
CRASH_CHANCE = 0.5


class DeletionFault:
    """Tracks the members whose files are missing."""

    def __init__(self, world: CombinedWorld) -> None:
        self._world = world
        self.pending: dict[int, int] = {}
        """The time at which each of these members lost its files, or last had a reason not to save them."""

    def inject(self, node: CombinedNode) -> None:
        self.delete(node, self._world.rng.sample([*PATTERNS, ANCHORS[(node.id + self._world.seed) % 2]], 3))

    def delete(self, node: CombinedNode, patterns: list[str]) -> None:
        root = node.place.folder
        self._world.note(f"{node.id} loses {', '.join(patterns)}")
        self.pending[node.id] = self._world.now
        for pattern in patterns:
            for path in list(root.glob(pattern)):
                shutil.rmtree(path) if path.is_dir() else path.unlink()
                if path.name != "identity":  # That file is not written through the disk model.
                    _forget(node, path.relative_to(root))

    def save_before_restart(self, node: CombinedNode) -> None:
        """Saves the files without the event loop, as `lifecycle` does."""
        files = node.node.integrity.deleted_files

        def fail(_seconds: float) -> None:
            self._world.checks.require("FILES_ARE_SAVED", False, f"{node.id}: {files.describe()}")

        if files.needs_saving_after_failure():
            node.make_durable(node.member.log)
            with patch.multiple(
                file_saver, QUIET_SECONDS=0, time=SimpleNamespace(monotonic=self._world.seconds, sleep=fail)
            ):
                files.save_after_failure()
        self.pending.pop(node.id, None)

    def each_second(self) -> None:
        world = self._world
        for member, since in list(self.pending.items()):
            node = world.nodes[member]
            files = node.node.integrity.deleted_files
            world.disturb()
            if node.is_stalled or node.is_full or world.asleep.get(member, 0) > world.now:
                self.pending[member] = world.now
            elif files.describe() or any(files._find_missing()):
                in_time = world.now < since + SAVE_SECONDS * SECOND
                if not in_time and SEGMENT_CLOSED in files.describe() and world.has_removed(member):
                    del self.pending[member]  # Its last entries never commit, and it needs its files no longer (D32).
                else:
                    world.checks.require("FILES_ARE_SAVED", in_time, f"{member}: {files.describe()}")
            else:
                del self.pending[member]
                world.coverage.ran("deleted files", files.metric_values()["raftkv_file_deletions_total"] > 0)
                if world.faulty and world.rng.random() < CRASH_CHANCE:
                    world.crash(node)


def _forget(node: CombinedNode, path: Path) -> None:
    """Makes the deletion durable in the disk model."""
    for names in (node.place.disk.current, node.place.disk.certain):
        for name in [name for name in names if Path(name).is_relative_to(path)]:
            del names[name]
