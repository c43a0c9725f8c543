"""The targets for log buffers on a local disk and in memory. Run them with `make bench ROWS=media`.

Clusters have five members. Their data volumes are on the slow file system, where each flush takes 5 ms longer. The fast
disk is the machine's own.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from benchmarks import stages
from benchmarks.clusters import Cluster, EtcdCluster, Member, RaftKVCluster
from benchmarks.slow_disk import SlowDisk
from benchmarks.stages import Figures, Wanted
from benchmarks.target_types import Column, Row, Setup, Stage

_FLUSH_MILLISECONDS = 5
_MEMBERS = 5
# A local disk uses at least 4 KiB of the buffer for each sync, so it needs a larger buffer to absorb a stall.
LOCAL_DISK = ("--adr-medium=local-disk", "--adr-size=256Mi")
MEMORY = ("--adr-medium=memory",)


class EtcdWithFastLog(EtcdCluster):
    """An etcd cluster with its data directories in ``data_volume`` and its write-ahead logs in ``fast_disk``."""

    def __init__(self, size: int, binaries: Path, data_volume: Path, fast_disk: Path) -> None:
        super().__init__(size, binaries, data_volume)
        self._logs = tempfile.TemporaryDirectory(prefix="etcd-wal-", dir=fast_disk)

    def _command(self, member: Member) -> list[str]:
        return [*super()._command(member), "--wal-dir", f"{self._logs.name}/{member.name}"]

    def _clean(self) -> None:
        super()._clean()
        self._logs.cleanup()


def stall_of_slow_volumes(disk: SlowDisk) -> Callable[[Cluster, Wanted], Figures]:
    """Returns the stage `stages.stall` for data volumes that are already slow before they stall."""

    def measure(cluster: Cluster, wanted: Wanted) -> Figures:
        with disk.flushes_take(_FLUSH_MILLISECONDS):
            return stages.stall(disk)(cluster, wanted)

    return measure


def _fast_disk(setup: Setup) -> Path:
    return setup.disk or Path(tempfile.gettempdir())


MEDIA_COLUMNS: dict[str, Column] = {
    "local-slow": Column(
        "RaftKV, log buffer on the fast disk, slow data volume",
        "kernel",
        lambda s: RaftKVCluster(_MEMBERS, s.slow_disk().folder, _fast_disk(s), LOCAL_DISK),
    ),
    "memory-slow": Column(
        "RaftKV, medium memory, slow data volume",
        "process",
        lambda s: RaftKVCluster(_MEMBERS, s.slow_disk().folder, Path("/dev/shm"), MEMORY),
    ),
    "etcd-wal-slow": Column(
        "etcd, --wal-dir on the fast disk, slow data volume",
        "power",
        lambda s: EtcdWithFastLog(_MEMBERS, s.etcd, s.slow_disk().folder, _fast_disk(s)),
    ),
}

MEDIA_STAGES: dict[str, Stage] = {
    "stall-5ms": Stage(lambda setup: stall_of_slow_volumes(setup.slow_disk()), slow=True),
}


def _rate(name: str, title: str, subject: str, base: str, target: float) -> Row:
    return Row(
        name, f"puts/s, 100 in flight: {title}", "slow-5ms", "puts-100", "/s", subject, base, target, True, False
    )


def _latency(name: str, title: str, subject: str, base: str, target: float) -> Row:
    return Row(name, f"one client's put: {title}", "slow-5ms", "one-client", "ms", subject, base, target, False, False)


def _stall(name: str, medium: str, subject: str) -> Row:
    title = f"p99 with a 2 s stall of all data volumes at half load, over p99 before: {medium}"
    return Row(name, title, "stall-5ms", "stall-p99", "x", subject, None, 2.0, False, False, beside="etcd-wal-slow")


_FAST_DISK_MODE = "local disk over disk mode on the fast disk"
_FAST_LOG = "local disk over etcd with --wal-dir on the fast disk"
_TMPFS = "memory over a buffer on tmpfs"
_EQUAL = "the target is equality, with 10% allowed for noise"

MEDIA_ROWS: list[Row] = [
    _latency("local-one", _FAST_DISK_MODE, "local-slow", "disk", 1.25),
    _rate("local-100", _FAST_DISK_MODE, "local-slow", "disk", 1 / 1.25),
    _rate("local-etcd-100", "local disk over etcd on the slow volume", "local-slow", "etcd-slow", 5.0),
    replace(_latency("local-wal-one", _FAST_LOG, "local-slow", "etcd-wal-slow", 1.0), has_target=False),
    replace(_rate("local-wal-100", _FAST_LOG, "local-slow", "etcd-wal-slow", 1.0), has_target=False),
    _stall("local-stall", "local disk", "local-slow"),
    _stall("memory-stall", "memory", "memory-slow"),
    replace(_latency("memory-one", _TMPFS, "memory-slow", "adr-slow", 1.1), note=_EQUAL),
    replace(_rate("memory-100", _TMPFS, "memory-slow", "adr-slow", 0.9), note=_EQUAL),
]
