"""Backs the node's in-memory index and value cache with transparent huge pages.

These are hash tables that span hundreds of megabytes. Each lookup misses the CPU caches and, with 4 KiB pages, the TLB
too. With a million keys, that took a quarter of the time of a put (docs/internals/performance.md). The interpreter
allocates memory in blocks that the kernel would not back with huge pages by itself. A thread therefore scans the
process's anonymous memory periodically. It asks the kernel to collapse each aligned 2 MiB region that is already nearly
resident, which increases the region's memory use by at most a ninth.

A collapse takes up to a few milliseconds. During that time the process can neither map other memory nor access the
region. Regions are therefore collapsed one at a time, with pauses that limit the work to a twentieth of a CPU. The
limit is a hundredth while the process is busy, because the delay to the event loop shows in the 99th percentile of put
latency (docs/internals/performance.md). The thread runs at normal priority, because the event loop may have to wait for
it.

The system call ignores the system's huge page setting, so this module checks it and obeys ``never`` in `ENABLED`.
"""

from __future__ import annotations

import ctypes
import errno
import os
from collections.abc import Iterator
from pathlib import Path
from time import perf_counter, process_time, sleep

from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.heap import BUSY_CPUS
from raftkv_node.server.runtime.log import Logger
from raftkv_node.util.threads import side_job

ENABLED = Path("/sys/kernel/mm/transparent_hugepage/enabled")
HUGE_BYTES = 2 << 20
PAGE_BYTES = 4 << 10
PRESENT_PAGES = 460
"""Minimum number of a region's 512 pages that must be resident. A collapse makes all of them resident."""
INTERVAL_SECONDS = 5.0
PAUSE_RATIO = 19.0
"""Length of the pause after a collapse, as a multiple of the time that the collapse took."""
BUSY_PAUSE_RATIO = 99.0
"""Replaces `PAUSE_RATIO` while the process is busy."""
MIN_PAUSE_SECONDS = 0.01
MAX_COLLAPSES = 1000
"""Maximum number of collapses in one pass, which is about 2 GiB."""
RESCAN_PASSES = 12
"""Number of passes after which all memory is rescanned. A collapsed region may have been freed and allocated again."""
MAX_FAILURES = 8
"""Number of failed collapses, with no success at all, after which the kernel is assumed not to support them."""
_MADV_COLLAPSE = 25
_ENTRY_BYTES = 8
_OUT_OF_MEMORY = (errno.ENOMEM, errno.EBUSY)


class Unsupported(Exception):
    """Raised when the kernel does not support collapsing memory into huge pages on this host."""


def anonymous_ranges(maps: str) -> Iterator[tuple[int, int]]:
    """Yields the huge-page-aligned ranges of private, writable, anonymous memory in the text of ``/proc/self/maps``."""
    for line in maps.splitlines():
        span, mode, _, _, inode, *name = line.split(maxsplit=5)
        if mode[:2] != "rw" or mode[3] != "p" or inode != "0" or (name and name[0] != "[heap]"):
            continue
        start, end = (int(bound, 16) for bound in span.split("-"))
        start, end = -(-start // HUGE_BYTES) * HUGE_BYTES, end // HUGE_BYTES * HUGE_BYTES
        if start < end:
            yield start, end


def present_pages(entries: bytes) -> int:
    """Counts the resident pages in entries from ``/proc/self/pagemap``. Bit 63 of an entry marks a resident page."""
    flags = entries[_ENTRY_BYTES - 1 :: _ENTRY_BYTES]
    return sum(flags.count(bytes((flag,))) for flag in set(flags) if flag & 0x80)


def huge_bytes(smaps: str) -> int:
    """Returns the size of anonymous huge pages, in bytes, from the text of ``/proc/self/smaps_rollup``."""
    line = next((line for line in smaps.splitlines() if line.startswith("AnonHugePages:")), "AnonHugePages: 0")
    return int(line.split()[1]) << 10


def is_enabled() -> bool:
    """Returns True if the system's transparent huge page setting can be read and is not ``never``."""
    try:
        return "[never]" not in ENABLED.read_text()
    except OSError:
        return False


class HugePages:
    """Collapses memory into huge pages in periodic passes. ``start`` runs them on a thread until the process exits."""

    def __init__(self, logger: Logger, metrics: Metrics) -> None:
        self._logger = logger
        self._metrics = metrics
        self._madvise = ctypes.CDLL(None, use_errno=True).madvise
        self._collapsed: set[int] = set()
        self._passes = self._failures = 0
        self._has_succeeded = False
        """Whether any collapse has succeeded."""

    def start(self) -> None:
        """Starts the background thread if the system has 4 KiB pages and transparent huge pages."""
        if os.sysconf("SC_PAGE_SIZE") == PAGE_BYTES and ENABLED.exists():
            side_job("huge-pages", self._run).start()

    def _run(self) -> None:
        while True:
            sleep(INTERVAL_SECONDS)
            try:
                if self.run_pass():
                    self._metrics.huge_page_bytes = huge_bytes(Path("/proc/self/smaps_rollup").read_text())
            except (Unsupported, OSError) as error:
                self._logger.info("huge pages are unavailable, using normal pages", reason=str(error))
                return

    def run_pass(self) -> int:
        """Collapses the eligible regions and returns their number.

        Raises `Unsupported` or `OSError` if collapsing is not possible on this host.
        """
        self._passes += 1
        if self._passes % RESCAN_PASSES == 0:
            self._collapsed.clear()
        if not is_enabled():
            return 0
        collapsed = 0
        for address in self._nearly_full():
            started_at = perf_counter()
            failed = self._madvise(ctypes.c_void_p(address), ctypes.c_size_t(HUGE_BYTES), _MADV_COLLAPSE) != 0
            seconds = perf_counter() - started_at
            self._metrics.collapse_seconds += seconds
            if not failed:
                self._collapsed.add(address)
                self._has_succeeded = True
                collapsed += 1
            elif not self._should_continue(ctypes.get_errno()):
                break
            if collapsed >= MAX_COLLAPSES:
                break
            self._pause(seconds)
        return collapsed

    def _pause(self, seconds: float) -> None:
        """Sleeps after a collapse that lasted `seconds` seconds, and sleeps longer if the process is busy."""
        pause, cpu_seconds = max(MIN_PAUSE_SECONDS, PAUSE_RATIO * seconds), process_time()
        sleep(pause)
        if process_time() - cpu_seconds > BUSY_CPUS * pause:
            sleep((BUSY_PAUSE_RATIO - PAUSE_RATIO) * seconds)

    def _should_continue(self, error: int) -> bool:
        """Returns True if the pass should continue with other regions after a collapse has failed with `error`.

        One region can fail because it was unmapped, is shared, is in use or is used in a way that forbids a collapse.
        The pass ends if the system or the cgroup has no memory to spare. Raises `Unsupported` after `MAX_FAILURES`
        failures without any success.
        """
        if error in _OUT_OF_MEMORY:
            return False
        if error != errno.EAGAIN:
            self._failures += 1
        if self._failures >= MAX_FAILURES and not self._has_succeeded:
            raise Unsupported(os.strerror(error))
        return True

    def _nearly_full(self) -> Iterator[int]:
        """Yields the addresses of the nearly resident regions that have not been collapsed yet."""
        maps = Path("/proc/self/maps").read_text()
        size = HUGE_BYTES // PAGE_BYTES * _ENTRY_BYTES
        with Path("/proc/self/pagemap").open("rb", buffering=0) as pagemap:
            for start, end in anonymous_ranges(maps):
                for address in range(start, end, HUGE_BYTES):
                    if address in self._collapsed:
                        continue
                    entries = os.pread(pagemap.fileno(), size, address // PAGE_BYTES * _ENTRY_BYTES)
                    if present_pages(entries) >= PRESENT_PAGES:
                        yield address
