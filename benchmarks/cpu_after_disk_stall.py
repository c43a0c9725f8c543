"""Shows which threads use and wait for the CPUs when a stall of all disks ends.

    python -m benchmarks.cpu_after_disk_stall [--rounds 3]

The load is that of the row `stall-p99` (`targets.py`). The log buffers are on tmpfs, and all other data is on a disk
that stalls. The kernel counts each thread's run time and run-queue wait time (proc(5), `schedstat`). Both are sampled
twenty times a second and reported in CPUs, where 1.00 is one fully used CPU. The wait time can exceed the machine's
number of CPUs. The output ends with the slowest put that completed in each tenth of a second.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import sys
import threading
import time
from bisect import bisect_left
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

from benchmarks.clusters import Cluster, interrupt_on_sigterm
from benchmarks.slow_disk import NoSlowDisk, SlowDisk
from benchmarks.stages import STALL_SECONDS, Stalled, Wanted, run_through_stall
from benchmarks.target_types import Setup
from benchmarks.targets import COLUMNS
from tests.support.server.processes import NodeProcess

_SAMPLE_SECONDS = 0.05
_SPANS = {
    "before": (-STALL_SECONDS - 1.1, -STALL_SECONDS - 0.2),
    "stalled": (-1.5, -0.1),
    "0-100 ms": (0.0, 0.1),
    "100-300": (0.1, 0.3),
    "300-600": (0.3, 0.6),
    "600-1000": (0.6, 1.0),
}
"""The columns: seconds since the end of the stall."""
_KINDS = {"raftkv": "turn", "engine-io": "engine", "adr-drain": "adr-drain", "store-backend": "store-backend"}
"""Display names of a member's threads, keyed by their kernel names."""
_SHOWN_TENTHS = 10
_TICKS = os.sysconf("SC_CLK_TCK")
_IDLE, _IOWAIT, _STEAL = 3, 4, 7
"""Fields of /proc/stat."""


@dataclass
class Sample:
    """A sample of the cumulative times, in seconds, by kind of thread."""

    at: float
    ran: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    waited: dict[str, float] = field(default_factory=lambda: defaultdict(float))

    def add(self, pid: int, kinds: dict[str, str], other: str) -> None:
        """Adds the threads of a process."""
        for task in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):  # the thread may have exited
                kind = kinds.get((task / "comm").read_text().strip(), other)
                ran, waited, _ = (task / "schedstat").read_text().split()
                self.ran[kind] += int(ran) / 1e9
                self.waited[kind] += int(waited) / 1e9

    def add_machine(self) -> None:
        """Adds the remaining CPU time: kernel threads, interrupts, and the disk's process, with transient threads."""
        fields = [int(ticks) for ticks in Path("/proc/stat").read_text().splitlines()[0].split()[1:9]]
        busy = sum(fields) - fields[_IDLE] - fields[_IOWAIT] - fields[_STEAL]
        self.ran["disk and kernel"] = busy / _TICKS - sum(self.ran.values())
        self.ran["stolen by other machines"] = fields[_STEAL] / _TICKS


class Watcher:
    """Takes samples on a background thread."""

    def __init__(self, cluster: Cluster) -> None:
        self._members, self._leader = cluster.members, cluster.leader()
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self.samples: list[Sample] = []

    def __enter__(self) -> Watcher:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._ended.wait(_SAMPLE_SECONDS):
            self.samples.append(self._take_sample())

    def _take_sample(self) -> Sample:
        sample = Sample(time.monotonic())
        for member in self._members:
            assert member.process is not None
            sample.add(member.process.pid, self._kinds(member), "members' other threads")
        sample.add(os.getpid(), {}, "load generator")
        sample.add_machine()
        return sample

    def _kinds(self, member: NodeProcess) -> dict[str, str]:
        role = "leader" if member is self._leader else "followers"
        return {name: f"{kind}, {role}" for name, kind in _KINDS.items()}

    def between(self, since: float, until: float) -> tuple[Sample, Sample]:
        """Returns the first sample after each of two times.

        Raises:
            RuntimeError: if no sample was taken between them.
        """
        moments = [sample.at for sample in self.samples]
        first, last = (min(bisect_left(moments, at), len(moments) - 1) for at in (since, until))
        if last <= first:
            raise RuntimeError(f"no sample was taken between {since} and {until}")
        return self.samples[first], self.samples[last]


Table = dict[str, dict[str, tuple[float, float]]]
"""The CPUs used and the CPUs waited for, by kind of thread and time span."""


def table(watcher: Watcher, ended_at: float) -> Table:
    """Returns the table of one run."""
    found: Table = defaultdict(dict)
    for span, (since, until) in _SPANS.items():
        before, after = watcher.between(ended_at + since, ended_at + until)
        seconds = after.at - before.at
        for kind in after.ran:
            ran, waited = after.ran[kind] - before.ran[kind], after.waited[kind] - before.waited[kind]
            found[kind][span] = (ran / seconds, waited / seconds)
    return found


def show(tables: list[Table]) -> None:
    """Prints the medians over the runs, and their sums."""
    print("| CPUs used (waited for) | " + " | ".join(_SPANS) + " |")
    print("| --- |" + " ---: |" * len(_SPANS))
    sums = {span: [0.0, 0.0] for span in _SPANS}
    for kind in tables[0]:
        cells = []
        for span in _SPANS:
            ran, waited = (statistics.median(one[kind][span][which] for one in tables) for which in (0, 1))
            cells.append(f"{ran:.2f} ({waited:.2f})" if waited else f"{ran:.2f}")
            sums[span][0] += ran
            sums[span][1] += waited
        print(f"| {kind} | " + " | ".join(cells) + " |")
    print("| total | " + " | ".join(f"{ran:.2f} ({waited:.2f})" for ran, waited in sums.values()) + " |")


def show_latency(seen: Stalled) -> None:
    """Prints the latencies of one run."""
    ratio = seen.during.p99_us / seen.before.p99_us
    print(f"{seen.rate:,.0f} puts/s: p99 {seen.before.p99_us / 1e3:.1f} -> {seen.during.p99_us / 1e3:.1f} ms, ", end="")
    print(f"{ratio:.2f}x; slowest {seen.before.max_us / 1e3:.1f} -> {seen.during.max_us / 1e3:.1f} ms")
    tenths = [one for one in seen.during.outcome.intervals if one.calls]
    print("  median/p99/slowest of each tenth of a second, ms: ", end="")
    print(", ".join(f"{one.at_seconds:.1f}s {one.p50_ms:.0f}/{one.p99_ms:.0f}/{one.max_ms:.0f}" for one in tenths))


def main() -> int:
    """Runs the benchmark and prints the results."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    interrupt_on_sigterm()
    tables: list[Table] = []
    try:
        for _ in range(options.rounds):
            with SlowDisk(None) as disk, COLUMNS["adr-slow"].make(Setup(Path(), None, disk)) as cluster:
                with Watcher(cluster) as watcher:
                    seen = run_through_stall(cluster, Wanted(frozenset()), disk)
                tables.append(table(watcher, seen.ended_at))
                show_latency(seen)
    except NoSlowDisk as error:
        print(f"cannot mount the slow disk: {error}", file=sys.stderr)
        return 2
    show(tables)
    return 0


if __name__ == "__main__":
    sys.exit(main())
