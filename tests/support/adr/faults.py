"""A disk that fails, stalls or fills up on demand, and loses data as Linux does.

After a failed sync, the dirty pages are marked clean. A later sync of the same file succeeds without writing them.
`power_cut` reduces each file to the contents that syncs have actually written.
"""

from __future__ import annotations

import errno
import os
import threading
from pathlib import Path

from raftkv_node.adr.files import DirectorySyncFailed, Files, SyncFailed

SECTOR_BYTES = 512
STALL_SECONDS = 30.0


class FaultyDisk(Files):
    """A `Files` implementation with injectable write, sync and unlink failures."""

    def __init__(self) -> None:
        #: The number of upcoming operations of each kind that fail.
        self.failing_syncs = 0
        self.failing_folder_syncs = 0
        self.failing_writes = 0
        self.failing_unlinks = 0
        self.full = False
        self.flowing = threading.Event()
        self.flowing.set()
        self.tries = 0
        #: By inode: the durable contents, and the contents that a failed sync dropped.
        self._disk: dict[int, bytes] = {}
        self._dropped: dict[int, bytes] = {}
        self.synced_again: list[int] = []

    def create(self, path: Path) -> int:
        fd = super().create(path)
        for known in (self._disk, self._dropped):
            known.pop(os.fstat(fd).st_ino, None)
        return fd

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> None:
        if self.full:
            raise OSError(errno.ENOSPC, "No space left on device")
        if self.failing_writes:
            self.failing_writes -= 1
            raise OSError(errno.EIO, "Input/output error")
        super().pwrite(fd, data, offset)

    def unlink(self, path: Path) -> None:
        if self.failing_unlinks:
            self.failing_unlinks -= 1
            raise OSError(errno.EIO, "Input/output error")
        super().unlink(path)

    def fsync(self, fd: int) -> None:
        assert self.flowing.wait(STALL_SECONDS)
        inode = os.fstat(fd).st_ino
        data = os.pread(fd, os.fstat(fd).st_size, 0)
        if self.failing_syncs:
            self.tries += 1
            self.failing_syncs -= 1
            self._dropped[inode] = data
            raise SyncFailed(errno.EIO, "Input/output error")
        dropped, old = self._dropped.get(inode), self._disk.get(inode, b"")
        if dropped is not None:
            self.synced_again.append(inode)
        written = bytearray()
        for at in range(0, len(data), SECTOR_BYTES):
            sector = data[at : at + SECTOR_BYTES]
            lost = dropped is not None and dropped[at : at + SECTOR_BYTES] == sector
            written += old[at : at + SECTOR_BYTES].ljust(len(sector), b"\0")[: len(sector)] if lost else sector
        self._disk[inode] = bytes(written)

    fdatasync = fsync

    def sync_folder(self, path: Path) -> None:
        if self.failing_folder_syncs:
            self.failing_folder_syncs -= 1
            raise DirectorySyncFailed(errno.EIO, "Input/output error")
        super().sync_folder(path)

    def power_cut(self, folder: Path) -> None:
        """Resets every file under `folder` to its durable contents. Directory entries are never lost."""
        for path in sorted(folder.rglob("*")):
            if path.is_file():
                path.write_bytes(self._disk.get(path.stat().st_ino, b""))
