"""Measures how much disk mode gains on this machine's disk by zero-filling segments ahead of the records.

    python -m benchmarks.flush_cost [--folder DIR]

Five processes (the size of a benchmark cluster) each write batches to their own segment with the log's code, and sync
each batch. The times cover the write and the sync, over all processes.

Then a single process runs while the counters of the directory's device are read (``/proc/diskstats``). Flushing a
growing file requires a commit of the file system's journal in addition to the data. The counters include the writes of
other processes.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import statistics
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from raftkv_node.adr import Files
from raftkv_node.adr.decision_table import Owner
from raftkv_node.adr.segments import Generation, Segments

PROCESSES = 5
CALLS = 1_500
CALLS_ALONE = 300
BATCH_BYTES = (450, 20_000)
"""The bytes appended by a single put, and by a turn (one iteration of a member's event loop) with many puts."""
AHEAD_BYTES = (0, 64 << 10, 256 << 10, 1 << 20, 4 << 20)
_DISKSTATS = Path("/proc/diskstats")
_WRITES_FIELD, _FLUSHES_FIELD = 7, 18
"""Positions in a line of /proc/diskstats: completed writes and completed flushes (since Linux 5.5)."""

_FORK = multiprocessing.get_context("fork")
_READY = _FORK.Barrier(PROCESSES)
"""The forked processes inherit this barrier and wait at it for each other."""


@dataclass(frozen=True)
class Counted:
    """The operations that a device has completed since boot."""

    writes: int
    flushes: int


def device_counts(directory: Path) -> Counted | None:
    """Returns the counters of a directory's device, or None if the device is not found or does not count flushes."""
    device = directory.stat().st_dev
    wanted = [str(os.major(device)), str(os.minor(device))]
    for line in _DISKSTATS.read_text().splitlines():
        fields = line.split()
        if fields[:2] == wanted and len(fields) > _FLUSHES_FIELD:
            return Counted(int(fields[_WRITES_FIELD]), int(fields[_FLUSHES_FIELD]))
    return None


def append(directory: Path, batch_bytes: int, ahead_bytes: int, calls: int) -> list[float]:
    """Appends batches to a new segment and syncs each. Returns the duration of each in microseconds."""
    batch = b"r" * batch_bytes
    taken = []
    with tempfile.TemporaryDirectory(dir=directory) as made:
        segments = Segments(Files(), Path(made), Owner(1, 1, 1, bytes(16)))
        segments.zero_ahead_bytes = ahead_bytes
        segments.start(Generation(1, bytes(16), bytes(16)), 0)
        for end in range(batch_bytes, batch_bytes * calls + 1, batch_bytes):
            began = time.perf_counter_ns()
            segments.write(batch, end - batch_bytes, 0)
            segments.sync(end)
            taken.append((time.perf_counter_ns() - began) / 1e3)
        segments.close()
    return taken


def _append_together(directory: Path, batch_bytes: int, ahead_bytes: int, calls: int) -> list[float]:
    _READY.wait()
    return append(directory, batch_bytes, ahead_bytes, calls)


def together(directory: Path, batch_bytes: int, ahead_bytes: int, calls: int) -> list[float]:
    """Runs `append` in five processes that start simultaneously. Returns the durations of all of them."""
    with _FORK.Pool(PROCESSES) as pool:
        each = pool.starmap(_append_together, [(directory, batch_bytes, ahead_bytes, calls)] * PROCESSES, chunksize=1)
    return [one for taken in each for one in taken]


def alone(directory: Path, batch_bytes: int, ahead_bytes: int, calls: int) -> tuple[str, str]:
    """Returns the device's writes and flushes per fdatasync of one process, or "-" if it has no such counters."""
    before = device_counts(directory)
    append(directory, batch_bytes, ahead_bytes, calls)
    after = device_counts(directory)
    if before is None or after is None:
        return "-", "-"
    return f"{(after.writes - before.writes) / calls:.2f}", f"{(after.flushes - before.flushes) / calls:.2f}"


def row(directory: Path, batch_bytes: int, ahead_bytes: int, calls: int, calls_alone: int) -> str:
    """Measures one combination of batch size and zero-fill size, and returns its table row."""
    taken = together(directory, batch_bytes, ahead_bytes, calls)
    percentiles = statistics.quantiles(taken, n=100)
    times = [f"{value:,.0f}" for value in (statistics.mean(taken), percentiles[49], percentiles[98])]
    ahead = f"{ahead_bytes >> 10:,} KiB" if ahead_bytes else "none"
    cells = [f"{batch_bytes:,}", ahead, *times, *alone(directory, batch_bytes, ahead_bytes, calls_alone)]
    return f"| {' | '.join(cells)} |"


def main() -> None:
    """Runs the benchmark and prints a Markdown table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--folder", type=Path, help="directory on the disk to measure (default: temporary directory)")
    parser.add_argument("--calls", type=int, default=CALLS, help="number of appends per process")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="flush-cost-", dir=options.folder) as made:
        print("| batch, bytes | zeros ahead | mean, us | p50, us | p99, us | device: writes | device: flushes |")
        print("| ---: | ---: | ---: | ---: | ---: | ---: | ---: |")
        for batch_bytes in BATCH_BYTES:
            for ahead_bytes in AHEAD_BYTES:
                line = row(Path(made), batch_bytes, ahead_bytes, options.calls, min(options.calls, CALLS_ALONE))
                print(line, flush=True)


if __name__ == "__main__":
    main()
