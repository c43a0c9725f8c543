"""The free space of a file system, and the ballast file that keeps a part of it from other processes (D27)."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import threading
import time
from pathlib import Path
from typing import Final

from raftkv_node.adr.directory_guard import require_directory
from raftkv_node.adr.files import FILE_MODE
from raftkv_node.adr.free_space import Usage, usage_of

BALLAST_FILE: Final = "ballast"
MAX_UNIT_BYTES: Final = 32 << 20
BALLAST_UNITS: Final = 5
"""The ballast exceeds the reserve of a full volume, and the copy of a segment or log buffer that a start makes."""
REGROW_SECONDS: Final = 10.0
"""Time for which the ballast does not grow after a writer has needed its space."""
RESERVE_UNITS: Final = 4
"""Space for the writes in flight, and then for deletions and their compaction. With less, a volume is full."""

_KEEP_SIZE: Final = 1
# `os.posix_fallocate` cannot keep a file's size, and writes to every block where allocation is not supported.
_fallocate: Final = getattr(ctypes.CDLL(None, use_errno=True), "fallocate", None)


def allocate(fd: int, offset: int, size_bytes: int, *, keep_size: bool = False) -> None:
    """Assigns blocks to a range of a file without writing to them. Raises OSError."""
    if _fallocate is None:
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))
    while _fallocate(fd, _KEEP_SIZE if keep_size else 0, ctypes.c_int64(offset), ctypes.c_int64(size_bytes)):
        if (number := ctypes.get_errno()) != errno.EINTR:
            raise OSError(number, os.strerror(number))


def _max_ballast_bytes(usage: Usage, held_bytes: int, unit: int) -> int:
    """Returns the size to which a ballast may grow without making the volume full for another member."""
    free_bytes = usage.free_bytes - usage.reserved_bytes
    quarter_bytes = (free_bytes + held_bytes) // 4
    if free_bytes <= RESERVE_UNITS * unit:
        return quarter_bytes
    return min(quarter_bytes, held_bytes + free_bytes - (RESERVE_UNITS + 1) * unit)


class Volume:
    """The file system of a directory. Thread-safe. Its methods may wait for the disk."""

    def __init__(self, directory: Path, max_request_bytes: int = 0) -> None:
        self.directory = directory
        self._max_request_bytes = max_request_bytes
        self.has_refused_snapshot = False
        """Set when a received snapshot does not fit, and cleared by the reader."""
        self._lock = threading.RLock()
        self._regrow_at = 0.0

    def usage(self) -> Usage:
        """Measures the file system. Raises OSError."""
        return usage_of(self.directory)

    def unit_bytes(self, usage: Usage) -> int:
        """Returns the size of which all margins on this volume are multiples."""
        for_requests = min(4 * self._max_request_bytes, usage.total_bytes // 16)
        return max(min(usage.total_bytes // 32, MAX_UNIT_BYTES), for_requests)

    def ballast_bytes(self) -> int:
        """Returns the space that the ballast occupies. A copy of the file may be sparse."""
        try:
            found = (self.directory / BALLAST_FILE).stat()
        except OSError:
            return 0
        return min(found.st_size, found.st_blocks * 512)

    def make_room(self, size_bytes: int) -> bool:
        """Shrinks the ballast until `size_bytes` are free. Returns False, and keeps the ballast, if it is too small.

        Returns True if the free space is unknown.
        """
        with self._lock, contextlib.suppress(OSError):
            usage = self.usage()
            missing_bytes = size_bytes - usage.free_bytes
            if missing_bytes > 0 and usage.total_bytes:
                if missing_bytes > self.ballast_bytes():
                    return False
                self.release(missing_bytes)
        return True

    def copy_margin_bytes(self) -> int:
        """Returns the space that a copy of the database must leave for the log and the backend. Raises OSError."""
        return self.unit_bytes(self.usage()) // 2

    def release(self, size_bytes: int) -> None:
        """Shrinks the ballast by up to `size_bytes`, and delays its growth."""
        with self._lock:
            self._regrow_at = time.monotonic() + REGROW_SECONDS
            self._resize(max(self.ballast_bytes() - size_bytes, 0))

    def adjust_ballast(self, pending_bytes: int, may_grow: bool) -> None:
        """Resizes the ballast so that `pending_bytes` and one unit are free. Raises OSError.

        Half of a smaller remainder stays in the ballast, because another process may take the free space again.
        The ballast grows in steps, because other members may be creating theirs on the same file system.
        """
        with self._lock:
            usage, held_bytes = self.usage(), self.ballast_bytes()
            unit = self.unit_bytes(usage)
            spare_bytes = usage.free_bytes + held_bytes - pending_bytes
            wanted_bytes = min(max(spare_bytes - unit, spare_bytes // 2, 0), BALLAST_UNITS * unit)
            if wanted_bytes < held_bytes - held_bytes // 16:
                self._resize(wanted_bytes)
            while may_grow and time.monotonic() >= self._regrow_at:
                size_bytes = min(wanted_bytes, held_bytes + unit // 4, _max_ballast_bytes(usage, held_bytes, unit))
                if size_bytes <= held_bytes + unit // 8:
                    break
                self._resize(size_bytes)
                usage, held_bytes = self.measure()
                may_grow = held_bytes >= size_bytes

    def measure(self) -> tuple[Usage, int]:
        """Returns the usage and the ballast's size at the same moment. Raises OSError."""
        with self._lock:
            return self.usage(), self.ballast_bytes()

    def _resize(self, size_bytes: int) -> None:
        """Sets the ballast's size. The file holds no data, so it is never synced and errors are ignored."""
        path, held_bytes = self.directory / BALLAST_FILE, self.ballast_bytes()
        if size_bytes == held_bytes:
            return
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            require_directory(path)
            fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, FILE_MODE)
            stack.callback(os.close, fd)
            os.ftruncate(fd, min(size_bytes, held_bytes))
            try:
                if size_bytes > held_bytes:
                    allocate(fd, held_bytes, size_bytes - held_bytes)
            except OSError:
                self._regrow_at = time.monotonic() + REGROW_SECONDS
                os.ftruncate(fd, held_bytes)  # A failed allocation may have taken all free blocks.
