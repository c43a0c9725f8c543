"""Tunes glibc's allocator to keep free memory while the member is busy, and to release it when the member is idle.

By default glibc releases large blocks immediately. A third of the time of a large range request is then spent on
getting the same pages back, zeroed. Other C libraries are not tuned.
"""

from __future__ import annotations

import ctypes
from time import process_time

KEPT_FREE_BYTES = 32 << 20
"""Amount of free memory at the top of a heap that is not returned to the system. It is also the largest block that is
allocated from a heap, and the maximum that glibc allows for that."""
CHECK_INTERVAL_SECONDS = 1.0
BUSY_CPUS = 0.1
"""CPU usage, in cores, above which the process counts as busy. An idle member's heartbeats use a fifth of this."""
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3


def _glibc() -> ctypes.CDLL | None:
    try:
        library = ctypes.CDLL(None)
    except (OSError, TypeError):
        return None
    return library if hasattr(library, "gnu_get_libc_version") else None


def keep_free_blocks(kept_bytes: int = KEPT_FREE_BYTES) -> None:
    """Configures glibc to keep the memory of a large response for reuse by the next one."""
    library = _glibc()
    if library is not None:
        library.mallopt(_M_MMAP_THRESHOLD, kept_bytes)
        library.mallopt(_M_TRIM_THRESHOLD, kept_bytes)


def release_free_memory() -> None:
    """Returns the free pages of all heaps to the system. That takes milliseconds."""
    library = _glibc()
    if library is not None:
        library.malloc_trim(0)


class HeapTrimmer:
    """Returns free memory to the system once after each busy period.

    Trimming takes milliseconds, so it is done only when the process is idle and no client has to wait for it.
    """

    def __init__(self, now: float) -> None:
        self._checked_at, self._cpu_seconds = now, process_time()
        self._was_busy = True

    def tick(self, now: float) -> None:
        """Trims the heap if the process has become idle. Called between turns."""
        if now - self._checked_at < CHECK_INTERVAL_SECONDS:
            return
        busy = process_time() - self._cpu_seconds > BUSY_CPUS * (now - self._checked_at)
        if self._was_busy and not busy:
            release_free_memory()
        self._was_busy, self._checked_at, self._cpu_seconds = busy, now, process_time()
