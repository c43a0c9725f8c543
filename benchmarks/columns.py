"""The kinds of clusters that the benchmark targets compare. They use TLS and authentication (`security.py`)."""

from __future__ import annotations

import tempfile
from pathlib import Path

from benchmarks.clusters import Cluster, EtcdCluster, RaftKVCluster
from benchmarks.etcd_binary import etcd_version
from benchmarks.target_types import Column, Setup

_TMPFS = Path("/dev/shm")
# A local disk uses at least 4 KiB of the buffer for each sync, so it needs a larger buffer to absorb a stall.
_LOCAL_DISK = ("--adr-medium=local-disk", "--adr-size=256Mi")
_KUBEADM = ("--watch-progress-notify-interval=5s", "--snapshot-count=10000")


def _fast_disk(setup: Setup) -> Path:
    return setup.disk or Path(tempfile.gettempdir())


def _etcd_like_kubeadm(setup: Setup) -> Cluster:
    is_experimental = etcd_version(setup.etcd).startswith(("3.4.", "3.5."))
    flags = tuple(flag.replace("--watch", "--experimental-watch") for flag in _KUBEADM) if is_experimental else _KUBEADM
    return EtcdCluster(3, setup.etcd, setup.disk, flags, login="certificate")


def _of_size(size: int) -> dict[str, Column]:
    """Returns the columns whose members have only the regular disk, apart from log buffers on tmpfs."""
    members = "one member" if size == 1 else f"{size} members"

    def baseline(setup: Setup) -> Cluster:
        return RaftKVCluster(size, setup.disk, login="password", binary=setup.baseline)

    return {
        f"etcd-{size}": Column(
            f"etcd, {members}", "power", lambda s: EtcdCluster(size, s.etcd, s.disk, login="password")
        ),
        f"disk-{size}": Column(
            f"RaftKV, {members}, disk mode", "power", lambda s: RaftKVCluster(size, s.disk, login="password")
        ),
        f"adr-{size}": Column(
            f"RaftKV, {members}, tmpfs log buffer",
            "process",
            lambda s: RaftKVCluster(size, s.disk, _TMPFS, login="password"),
        ),
        f"baseline-{size}": Column(f"baseline build, {members}, disk mode", "power", baseline),
    }


COLUMNS: dict[str, Column] = {
    **_of_size(1),
    **_of_size(3),
    **_of_size(5),
    "etcd-certificate": Column(
        "etcd, 3 members, client certificates", "power", lambda s: EtcdCluster(3, s.etcd, s.disk, login="certificate")
    ),
    "disk-certificate": Column(
        "RaftKV, 3 members, disk mode, client certificates",
        "power",
        lambda s: RaftKVCluster(3, s.disk, login="certificate"),
    ),
    "baseline-certificate": Column(
        "baseline build, 3 members, disk mode, client certificates",
        "power",
        lambda s: RaftKVCluster(3, s.disk, login="certificate", binary=s.baseline),
    ),
    "etcd-kubeadm": Column("etcd, 3 members, kubeadm's flags", "power", _etcd_like_kubeadm),
    "disk-kubeadm": Column(
        "RaftKV, 3 members, disk mode, kubeadm's flags",
        "power",
        lambda s: RaftKVCluster(3, s.disk, extra=_KUBEADM, login="certificate"),
    ),
    "baseline-kubeadm": Column(
        "baseline build, 3 members, disk mode, kubeadm's flags",
        "power",
        lambda s: RaftKVCluster(3, s.disk, extra=_KUBEADM, login="certificate", binary=s.baseline),
    ),
    "etcd-slow": Column(
        "etcd, slow data volume", "power", lambda s: EtcdCluster(5, s.etcd, s.slow_disk().directory, login="password")
    ),
    "etcd-wal-slow": Column(
        "etcd, --wal-dir on the fast disk, slow data volume",
        "power",
        lambda s: EtcdCluster(5, s.etcd, s.slow_disk().directory, login="password", wal_directory=_fast_disk(s)),
    ),
    "disk-slow": Column(
        "RaftKV, disk mode, slow data volume",
        "power",
        lambda s: RaftKVCluster(
            5, s.slow_disk().directory, extra=("--minimum-durability", "process"), login="password"
        ),
    ),
    "local-slow": Column(
        "RaftKV, log buffer on the fast disk, slow data volume",
        "kernel",
        lambda s: RaftKVCluster(5, s.slow_disk().directory, _fast_disk(s), _LOCAL_DISK, login="password"),
    ),
    "memory-slow": Column(
        "RaftKV, log buffer in memory, slow data volume",
        "process",
        lambda s: RaftKVCluster(5, s.slow_disk().directory, _TMPFS, ("--adr-medium=memory",), login="password"),
    ),
}
