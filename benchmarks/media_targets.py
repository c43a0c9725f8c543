"""The targets for log buffers on a local disk and in memory. Run them with `make bench ROWS=media`.

Clusters have five members. Their data volumes are on the slow file system, where each flush takes 5 ms longer. The fast
disk is the machine's own.
"""

from __future__ import annotations

import tempfile
import threading
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from raftkv_node.bench import workloads

from benchmarks import stages
from benchmarks.clusters import Cluster, EtcdCluster, RaftKVCluster
from benchmarks.load_generator import Result
from benchmarks.slow_disk import SlowDisk
from benchmarks.stages import Figures, Session, Wanted
from benchmarks.target_types import Column, Row, Setup, Stage

_FLUSH_MILLISECONDS = 5
_MEMBERS = 5
_STAGE = "media"
_KEYS = 20_000
_WARM_UP_PUTS = 200
_LOAD_SECONDS = 4.0
_BASELINE_SECONDS = 4.0
_IDLE_DEADLINE_SECONDS = 25.0
# A local disk uses at least 4 KiB of the buffer for each sync, so it needs a larger buffer to absorb a stall.
LOCAL_DISK = ("--adr-medium=local-disk", "--adr-size=256Mi")
MEMORY = ("--adr-medium=memory",)


def on_slow_volumes(disk: SlowDisk) -> Callable[[Cluster, Wanted], Figures]:
    """Returns the stage that measures one client, 100 puts in flight and a stall, all with slow flushes."""

    def measure(cluster: Cluster, wanted: Wanted) -> Figures:
        # Every column runs the same loads before the stall, so that the columns are comparable.
        stages.record_idle_cpus(cluster)
        session = Session(cluster, wanted)
        found: Figures = {}
        with disk.flushes_take(_FLUSH_MILLISECONDS):
            # One client comes first, so that its figure contains no background work from other loads.
            if wanted.any(["one-client"]):
                found["one-client"] = _timed_puts(session, 1, _WARM_UP_PUTS).mean_us / 1e6
            stalls = wanted.any(["stall-p99", "catch-up-p99"])
            if stalls or wanted.any(["puts-100"]):
                session.fill(_KEYS)
                found["puts-100"] = _timed_puts(session, 100, _KEYS // 4).per_second
            if stalls:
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
        timer = threading.Timer(stages.STALL_SECONDS, stall.close)
        timer.start()
        try:
            during = p99_seconds(stages.STALL_SECONDS, 53)
        finally:
            timer.join()
    after = p99_seconds(stages.STALL_SECONDS, 59)
    return {
        "stall-rate": rate,
        "stall-p99-before": before,
        "stall-p99-during": during,
        "stall-p99-after": after,
        "stall-p99": during / before,
        "catch-up-p99": after / before,
    }


def _fast_disk(setup: Setup) -> Path:
    return setup.disk or Path(tempfile.gettempdir())


MEDIA_COLUMNS: dict[str, Column] = {
    "local-slow": Column(
        "RaftKV, log buffer on the fast disk, slow data volume",
        "kernel",
        lambda s: RaftKVCluster(_MEMBERS, s.slow_disk().directory, _fast_disk(s), LOCAL_DISK),
    ),
    "memory-slow": Column(
        "RaftKV, medium memory, slow data volume",
        "process",
        lambda s: RaftKVCluster(_MEMBERS, s.slow_disk().directory, Path("/dev/shm"), MEMORY),
    ),
    "etcd-wal-slow": Column(
        "etcd, --wal-dir on the fast disk, slow data volume",
        "power",
        lambda s: EtcdCluster(_MEMBERS, s.etcd, s.slow_disk().directory, wal_directory=_fast_disk(s)),
    ),
}

MEDIA_STAGES: dict[str, Stage] = {
    _STAGE: Stage(lambda setup: on_slow_volumes(setup.slow_disk()), slow=True),
}


def _rate(name: str, title: str, subject: str, base: str, target: float) -> Row:
    return Row(name, f"puts/s, 100 in flight: {title}", _STAGE, "puts-100", "/s", subject, base, target, True, False)


def _latency(name: str, title: str, subject: str, base: str, target: float) -> Row:
    return Row(name, f"one client's put: {title}", _STAGE, "one-client", "ms", subject, base, target, False, False)


def _stall(name: str, medium: str, subject: str) -> Row:
    title = f"p99 during a 2 s stall of all data volumes at half load, relative to before: {medium}"
    return Row(name, title, _STAGE, "stall-p99", "x", subject, None, 2.0, False, False, beside="etcd-wal-slow")


def _catch_up(name: str, medium: str, subject: str) -> Row:
    title = f"p99 in the 2 s after that stall, relative to before: {medium}"
    return replace(_stall(name, medium, subject), title=title, figure="catch-up-p99", has_target=False)


_FAST_DISK_MODE = "local disk relative to disk mode on the fast disk"
_FAST_LOG = "local disk relative to etcd with --wal-dir on the fast disk"
_SLOW_DISK_MODE = "disk mode relative to etcd, both on the slow volume"
_TMPFS = "memory relative to a tmpfs log buffer"
_EQUAL = "the target is equality, with 10% allowed for noise"

MEDIA_ROWS: list[Row] = [
    replace(_latency("volume-one", _SLOW_DISK_MODE, "disk-slow", "etcd-slow", 1.0), has_target=False),
    replace(_rate("volume-100", _SLOW_DISK_MODE, "disk-slow", "etcd-slow", 1.0), has_target=False),
    _latency("local-one", _FAST_DISK_MODE, "local-slow", "disk", 1.25),
    _rate("local-100", _FAST_DISK_MODE, "local-slow", "disk", 1 / 1.25),
    _rate("local-etcd-100", "local disk relative to etcd on the slow volume", "local-slow", "etcd-slow", 5.0),
    _latency("local-wal-one", _FAST_LOG, "local-slow", "etcd-wal-slow", 0.8),
    replace(_rate("local-wal-100", _FAST_LOG, "local-slow", "etcd-wal-slow", 1.0), has_target=False),
    _stall("local-stall", "local disk", "local-slow"),
    _catch_up("local-catch-up", "local disk", "local-slow"),
    _stall("memory-stall", "memory", "memory-slow"),
    _catch_up("memory-catch-up", "memory", "memory-slow"),
    replace(_latency("memory-one", _TMPFS, "memory-slow", "adr-slow", 1.1), note=_EQUAL),
    replace(_rate("memory-100", _TMPFS, "memory-slow", "adr-slow", 0.9), note=_EQUAL),
]
