"""Measures the microseconds per batch append, with a log buffer and in disk mode.

    .venv/bin/python -m benchmarks.log_append [--folder DIR]

A batch holds the 300-byte records and the hard state of one turn. With a log buffer, the time runs until `append`
returns (one fence). In disk mode, it runs until the covering fdatasync completes. The buffer drains to the given
directory in the background.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import threading
import time
from pathlib import Path

from raftkv_node.adr import Identity, Level, Log, LogOptions, RingFull, entry, hard_state

PAYLOAD_BYTES = 300
BATCHES = (1, 30, 300)
SECONDS = 2.0


def measure(directory: Path, adr_path: Path | None, size: int) -> str:
    """Appends batches of `size` for a while, and returns one line of results."""
    with tempfile.TemporaryDirectory(dir=directory) as data:
        log, _ = Log.open(
            LogOptions(
                data_dir=Path(data),
                adr_path=adr_path,
                identity=Identity(1, 1, 1, bytes(16)),
                minimum_durability=Level.PROCESS,
            )
        )
        durable = threading.Event()
        log.on_durable = lambda lsn: durable.set()
        payload = bytes(PAYLOAD_BYTES)
        index, waits, taken = 0, 0, []
        end = time.perf_counter() + SECONDS
        while time.perf_counter() < end:
            batch = [entry(1, index + n, 0, payload) for n in range(1, size + 1)]
            batch.append(hard_state(1, 1, index))
            began = time.perf_counter_ns()
            try:
                durable.clear()
                lsn = log.append(batch)
                while log.durable_lsn < lsn:
                    durable.wait(1)
                    durable.clear()
            except RingFull:
                waits += 1
                time.sleep(0.001)
                continue
            taken.append((time.perf_counter_ns() - began) / 1000)
            index += size
        log.release(index)
        log.retire()
    taken.sort()
    p99 = taken[int(len(taken) * 0.99)]
    return (
        f"{size:4d} records: median {statistics.median(taken):8.1f} us, 99% {p99:8.1f} us, "
        f"{statistics.median(taken) / size:6.2f} us/record, {index / SECONDS:10,.0f} records/s"
        + (f", {waits} waits for the drain" if waits else "")
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--folder", type=Path, default=Path(tempfile.gettempdir()), help="directory for the segments")
    parser.add_argument("--ring", type=Path, default=Path("/dev/shm"), help="directory for the log buffer")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.ring) as ring:
        print(f"log buffer in {options.ring}, drained to {options.folder}")
        for size in BATCHES:
            print("  " + measure(options.folder, Path(ring), size))
    print(f"disk mode in {options.folder}")
    for size in BATCHES:
        print("  " + measure(options.folder, None, size))


if __name__ == "__main__":
    main()
