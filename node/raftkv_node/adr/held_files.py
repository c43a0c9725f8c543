"""Keeps files and directories open, so that a running log can notice their deletion and save them again (D32)."""

from __future__ import annotations

import contextlib
import os
import resource
from pathlib import Path

from raftkv_node.adr.directory_guard import leads_to
from raftkv_node.adr.files import Files, make_directory

#: Number of the newest segments that stay open even if the database has their entries.
MIN_HELD_SEGMENTS = 8
#: The segments may use one in this many file descriptors. Each start adds a segment, so nothing else bounds them.
DESCRIPTORS_PER_HELD_SEGMENT = 32


def max_held_segments() -> int:
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return max(MIN_HELD_SEGMENTS, limit // DESCRIPTORS_PER_HELD_SEGMENT)


def name_taken(path: Path) -> OSError:
    return OSError(f"another file has replaced {path}: move it away, or kill this member to discard the member's own")


class HeldDirectory:
    """An open directory."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._open()

    def _open(self) -> None:
        self._fd = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self._status = os.fstat(self._fd)
        self.open_path = Path(f"/proc/self/fd/{self._fd}")
        """A path that follows the directory wherever it is moved."""
        self._location = self.open_path.readlink()

    @property
    def moved_to(self) -> Path | None:
        """The new location of a moved directory. Reading it does not wait for the disk."""
        current = self.open_path.readlink()
        return None if current == self._location or current.name.endswith(" (deleted)") else current

    @property
    def is_missing(self) -> bool:
        return not leads_to(self.path, self._status)

    def create_again(self, files: Files) -> None:
        """Creates a deleted directory of the log and its parents on their former file system. Raises OSError.

        A moved directory is not created, because a later start could use either of the two.
        """
        path = self.path.resolve()
        absent = [directory for directory in (path, *path.parents) if not directory.exists()]
        if (absent[-1].parent if absent else path).stat().st_dev != self._status.st_dev:
            raise OSError(f"the volume of {self.path} is no longer mounted there: mount it again")
        current = str(self.open_path.readlink())
        if not current.endswith(" (deleted)"):
            raise OSError(f"{self.path} is now at {current}: move it back")
        for directory in reversed(absent or [path]):
            make_directory(files, directory)

    def reopen(self) -> None:
        previous = self._fd
        self._open()
        os.close(previous)

    def close(self) -> None:
        os.close(self._fd)


class HeldSegments:
    """Descriptors of the newest segment files. One thread changes them, and any thread may call `is_missing`."""

    def __init__(self) -> None:
        self.is_enabled = False
        self._held: dict[Path, tuple[int, os.stat_result]] = {}

    def hold(self, path: Path, fd: int) -> None:
        """Keeps the file `fd` open, which has just become the segment at `path`."""
        if not self.is_enabled:
            return
        self.drop(path)
        with contextlib.suppress(OSError):  # A lack of descriptors must not fail the log.
            self._held[path] = (os.dup(fd), os.fstat(fd))
        if len(self._held) > max_held_segments():
            self.drop(min(self._held))

    @property
    def has_older_segments(self) -> bool:
        """Whether more than the newest `MIN_HELD_SEGMENTS` are open."""
        return len(self._held) > MIN_HELD_SEGMENTS

    def descriptor(self, path: Path) -> int | None:
        return self._held[path][0] if path in self._held else None

    def is_missing(self, path: Path) -> bool:
        held = self._held.get(path)
        return not (path.exists() if held is None else leads_to(path, held[1]))

    def drop(self, path: Path) -> None:
        if (held := self._held.pop(path, None)) is not None:
            os.close(held[0])

    def close(self) -> None:
        for path in list(self._held):
            self.drop(path)
