"""Keeps a process from writing to a data directory that was deleted, emptied, moved or replaced (D32).

Many threads create files by path, and that path may now lead to an empty directory or to restored data. A periodic
check would come too late, so `Files` asks this module before it creates or deletes a name.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterable
from pathlib import Path
from typing import Final

_GUARDS: Final[set[DirectoryGuard]] = set()


class DirectoryGone(OSError):
    """A write was refused, because its path no longer leads to the member's data directory."""


def leads_to(path: Path, file: os.stat_result) -> bool:
    """Returns whether `path` is still the name of an open file. Raises OSError if that cannot be determined."""
    try:
        return os.path.samestat(path.stat(), file)
    except (FileNotFoundError, NotADirectoryError):
        return False


class DirectoryGuard:
    """Recognizes a data directory by its *anchors*. It is gone once none of them has its name. Thread-safe."""

    def __init__(self, data_dir: Path, segment_dir: Path) -> None:
        self.directories = (data_dir, segment_dir)
        self._lock = threading.Lock()
        self._anchors: dict[Path, tuple[int, os.stat_result]] = {}
        """The descriptors keep the inode numbers from being reused."""
        _GUARDS.add(self)

    def hold(self, anchors: Iterable[Path]) -> None:
        """Opens the files that now have these names."""
        for path in anchors:
            with self._lock, contextlib.suppress(OSError):
                fd = os.open(path, os.O_PATH)
                previous, self._anchors[path] = self._anchors.get(path), (fd, os.fstat(fd))
                if previous is not None:
                    os.close(previous[0])

    def renamed(self, target: Path) -> None:
        self.hold([path for path in list(self._anchors) if path.is_relative_to(target)])

    def recognizes(self, directory: Path) -> bool:
        """Returns whether `directory` contains an anchor. Raises OSError."""
        with self._lock:
            return not self._anchors or any(
                leads_to(directory / path.relative_to(self.directories[0]), status)
                for path, (_, status) in self._anchors.items()
            )

    @property
    def is_gone(self) -> bool:
        return not self.recognizes(self.directories[0])

    def close(self) -> None:
        _GUARDS.discard(self)
        with self._lock:
            while self._anchors:
                os.close(self._anchors.popitem()[1][0])


def require_directory(path: Path) -> None:
    """Raises `DirectoryGone` if `path` belongs to a member whose data directory is gone."""
    for guard in list(_GUARDS):
        if any(map(path.is_relative_to, guard.directories)) and guard.is_gone:
            raise DirectoryGone(f"the data directory {guard.directories[0]} was deleted, emptied or moved")


def record_rename(target: Path) -> None:
    """Adopts the anchors that this process has just replaced."""
    for guard in list(_GUARDS):
        guard.renamed(target)
