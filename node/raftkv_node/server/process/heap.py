"""What glibc does with memory that is free: kept while the member works, given back when it has come to rest.

By default it gives large blocks back at once, and a third of a large range's time goes into getting the same pages
again, zeroed. Other C libraries are left alone.
"""

from __future__ import annotations

import ctypes
from time import process_time

KEPT_FREE_BYTES = 32 << 20
"""Free memory at the end of a heap that the system does not get back, and the largest block that is taken from a heap
(glibc allows no more)."""
LOOK_SECONDS = 1.0
BUSY_PROCESSORS = 0.1
"""A process that uses more is busy; heartbeats of one at rest take a fifth of that."""
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3


def _glibc() -> ctypes.CDLL | None:
    try:
        library = ctypes.CDLL(None)
    except (OSError, TypeError):
        return None
    return library if hasattr(library, "gnu_get_libc_version") else None


def keep_free_blocks() -> None:
    """What a large answer was made in stays for the next one."""
    library = _glibc()
    if library is not None:
        library.mallopt(_M_MMAP_THRESHOLD, KEPT_FREE_BYTES)
        library.mallopt(_M_TRIM_THRESHOLD, KEPT_FREE_BYTES)


class Trimming:
    """Gives back once after each spell of work. That takes milliseconds, which no client should have to wait for."""

    def __init__(self, now: float) -> None:
        self._library = _glibc()
        self._looked_at, self._used = now, process_time()
        self._worked = True

    def look(self, now: float) -> None:
        """Between two turns."""
        if now - self._looked_at < LOOK_SECONDS or self._library is None:
            return
        busy = process_time() - self._used > BUSY_PROCESSORS * (now - self._looked_at)
        if self._worked and not busy:
            self._library.malloc_trim(0)
        self._worked, self._looked_at, self._used = busy, now, process_time()
