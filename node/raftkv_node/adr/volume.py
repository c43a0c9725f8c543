"""The free space of a file system, and the ballast file that keeps a part of it from other processes (D27)."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import threading
import time
from pathlib import Path
from typing import Final, NamedTuple

from raftkv_node.adr.files import FILE_MODE

BALLAST_FILE: Final = "ballast"
MAX_UNIT_BYTES: Final = 32 << 20
BALLAST_UNITS: Final = 5
"""The ballast exceeds the reserve of a full volume, and the copy of a segment or log buffer that a start makes."""
REGROW_SECONDS: Final = 10.0
"""Time for which the ballast does not grow after a writer has needed its space."""
EXT4_INTERNAL_BYTES: Final = 16 << 20
"""ext4 counts up to this much, or 2% of its size, as free although not even root can use it."""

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


class Usage(NamedTuple):
    """The space of a file system. `total_bytes` is 0 if the file system does not report its size."""

    total_bytes: int
    free_bytes: int
    root_bytes: int = 0
    """Further space that this process may use because it runs as root."""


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
        found = os.statvfs(self.directory)
        total_bytes = found.f_blocks * found.f_frsize
        root_bytes = (found.f_bfree - found.f_bavail) * found.f_frsize - min(total_bytes // 40, EXT4_INTERNAL_BYTES)
        return Usage(total_bytes, found.f_bavail * found.f_frsize, 0 if os.geteuid() else max(root_bytes, 0))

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
            missing_bytes = size_bytes - usage.free_bytes - usage.root_bytes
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
        """
        with self._lock:
            usage, held_bytes = self.usage(), self.ballast_bytes()
            unit = self.unit_bytes(usage)
            spare_bytes = usage.free_bytes + held_bytes - pending_bytes
            wanted_bytes = min(max(spare_bytes - unit, spare_bytes // 2, 0), BALLAST_UNITS * unit)
            grows = may_grow and wanted_bytes > held_bytes + unit // 8 and time.monotonic() >= self._regrow_at
            if grows or wanted_bytes < held_bytes - held_bytes // 16:
                self._resize(wanted_bytes)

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
            fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, FILE_MODE)
            stack.callback(os.close, fd)
            os.ftruncate(fd, min(size_bytes, held_bytes))
            try:
                if size_bytes > held_bytes:
                    allocate(fd, held_bytes, size_bytes - held_bytes)
            except OSError:
                self._regrow_at = time.monotonic() + REGROW_SECONDS
                os.ftruncate(fd, held_bytes)  # A failed allocation may have taken all free blocks.
