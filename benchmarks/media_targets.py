"""The targets for log buffers on a local disk and in memory. Run them with `make bench ROWS=media`.

Clusters have five members. Their data volumes are on the slow file system, where each flush takes 5 ms longer. The fast
disk is the machine's own.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import ExitStack

from raftkv_node.bench import workloads

from benchmarks import stages
from benchmarks.clusters import Cluster
from benchmarks.load_generator import Result
from benchmarks.slow_disk import SlowDisk
from benchmarks.stages import Figures, Session, Wanted
from benchmarks.target_types import Row, Stage

_FLUSH_MILLISECONDS = 5
_STAGE = "media"
_KEYS = 20_000
_WARM_UP_PUTS = 200
_LOAD_SECONDS = 4.0
_BASELINE_SECONDS = 4.0
_IDLE_DEADLINE_SECONDS = 25.0
_STALL_SECONDS = 2.0


def on_slow_volumes(disk: SlowDisk) -> Callable[[Cluster, Wanted], Figures]:
    """Returns the stage that measures one client, 100 puts in flight and a stall, all with slow flushes."""

    def measure(cluster: Cluster, wanted: Wanted) -> Figures:
        # Every column runs the same loads before the stall, so that the columns are comparable.
        stages.record_idle_cpus(cluster)
        session = Session(cluster, wanted)
        found: Figures = {}
        with disk.flushes_take(_FLUSH_MILLISECONDS):
            # One client comes first, so that its figure contains no background work from other loads.
            found["one-client"] = _timed_puts(session, 1, _WARM_UP_PUTS).mean_us / 1e6
            session.fill(_KEYS)
            found["puts-100"] = _timed_puts(session, 100, _KEYS // 4).per_second
            if wanted.any(["before", "during", "after"]):
                # Background work from the preceding puts would inflate the baseline.
                if not stages.wait_until_idle(cluster, _IDLE_DEADLINE_SECONDS):
                    wanted.notes.append("the members were still busy when the stall's baseline was measured")
                found |= through_stall(session, disk, found["puts-100"] / 2)
        return found

    return measure


def _timed_puts(session: Session, in_flight: int, warm_up_puts: int) -> Result:
    """Runs puts for about `_LOAD_SECONDS`. With a fixed number of puts, the fastest clusters would hardly drain."""
    estimate = session.puts(in_flight, warm_up_puts, seed=11).per_second
    return session.puts(in_flight, int(estimate * _LOAD_SECONDS), seed=13)


def through_stall(session: Session, disk: SlowDisk, rate: float) -> Figures:
    """Measures the p99 of an open loop before, during and after a stall of all data volumes.

    Each period is a separate load, so that puts outside the stall do not dilute its percentile.
    """

    def p99_seconds(seconds: float, seed: int) -> float:
        calls = int(rate * seconds / session.wanted.scale)
        return session.load(workloads.put(), 1000, calls, seed=seed, rate=rate).p99_us / 1e6

    before = p99_seconds(_BASELINE_SECONDS, 47)
    with ExitStack() as stall:
        stall.enter_context(disk.stalled())
        # A timer ends the stall, because etcd's puts may wait for that.
        timer = threading.Timer(_STALL_SECONDS, stall.close)
        timer.start()
        try:
            during = p99_seconds(_STALL_SECONDS, 53)
        finally:
            timer.join()
    return {"before": before, "during": during, "after": p99_seconds(_STALL_SECONDS, 59)}


MEDIA_STAGES: dict[str, Stage] = {
    _STAGE: Stage(lambda setup: on_slow_volumes(setup.slow_disk()), slow=True),
}

_FIGURES = {
    "one-client": ("one client's put", "ms"),
    "puts-100": ("puts/s, 100 in flight", "/s"),
    "during": ("p99 at half load during a 2 s stall of all data volumes", "ms"),
    "before": ("p99 before that stall", "ms"),
    "after": ("p99 in the 2 s after that stall", "ms"),
}


def _rows(medium: str, base: str, *targets: float | None) -> list[Row]:
    """Returns a row for each target, in the order of `_FIGURES`."""
    return [
        Row(f"{medium}-{figure}", f"{medium}: {title}", _STAGE, figure, unit, f"{medium}-slow", base, target)
        for (figure, (title, unit)), target in zip(_FIGURES.items(), targets, strict=False)
    ]


MEDIA_ROWS: list[Row] = [
    *_rows("disk", "etcd-slow", 1.2, 2.5),
    *_rows("local", "etcd-wal-slow", 0.95, 3.3, 0.1, None, None),
    *_rows("memory", "etcd-wal-slow", 0.45, 5.0, 0.1, None, None),
]
