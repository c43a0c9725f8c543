"""The targets for the workload of a large Kubernetes cluster. Each takes minutes, so it runs only when named.

make bench ROWS=million-memory,million-compacts,million-compaction
make bench ROWS=million-restart,million-restart-p99,million-joins,million-joins-p99
make bench ROWS=full-rate,full-compacts,full-disk,full-size,full-quota,full-waits
make bench ROWS=watcher,watcher-full,watchers-behind,watcher-growth
make bench ROWS=pages-500,pages-10000,pages-renewals
make bench ROWS=key-growth,history-growth,member-growth,leader-growth
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from benchmarks import kubernetes_stages
from benchmarks.clusters import ClusterWithStandbys, EtcdCluster, RaftKVCluster
from benchmarks.target_types import WITHOUT_LOG_BUFFERS, Column, Row, Stage, plain

_TMPFS = Path("/dev/shm")
_QUOTA_MIB = 32 << 10
_QUOTA = ("--quota-backend-bytes", str(_QUOTA_MIB << 20))

NODE_COLUMNS: dict[str, Column] = {
    "etcd-room": Column("etcd, quota of 32 GiB", "power", lambda s: EtcdCluster(5, s.etcd, s.disk, _QUOTA)),
    "adr-room": Column(
        "RaftKV, tmpfs log buffer, quota of 32 GiB", "process", lambda s: RaftKVCluster(5, s.disk, _TMPFS, _QUOTA)
    ),
    # Ten minutes of history at the full rate occupy about 15 GB on each member's disk.
    "etcd-3": Column("etcd, three members, quota of 32 GiB", "power", lambda s: EtcdCluster(3, s.etcd, s.disk, _QUOTA)),
    "adr-3": Column(
        "RaftKV, three members, tmpfs log buffer, quota of 32 GiB",
        "process",
        lambda s: RaftKVCluster(3, s.disk, _TMPFS, _QUOTA),
    ),
    "adr-15": Column(
        "RaftKV, five voters and ten standby members, tmpfs log buffer",
        "process",
        lambda s: ClusterWithStandbys(5, 10, s.disk, _TMPFS),
    ),
}

NODE_STAGES: dict[str, Stage] = {
    "million": plain(kubernetes_stages.million, 1),
    "full-rate": plain(kubernetes_stages.full_rate, 1),
    "lease-watchers": plain(kubernetes_stages.lease_watchers, 2),
    "pages": plain(kubernetes_stages.pages, 1),
    "history": plain(kubernetes_stages.history, 1),
    "keys": plain(kubernetes_stages.keys, 1),
    "members": plain(kubernetes_stages.members, 2),
}


def _columns(stage: str) -> tuple[str, str]:
    return ("adr-3", "etcd-3") if stage == "full-rate" else ("adr-room", "etcd-room")


def _ratio_to_etcd(stage: str, name: str, title: str, unit: str, target: float, *, more: bool = False) -> Row:
    return Row(name, title, stage, name, unit, *_columns(stage), target, more, by_default=False)


def _beside_etcd(stage: str, name: str, title: str, unit: str, target: float) -> Row:
    ours, etcd = _columns(stage)
    return Row(name, title, stage, name, unit, ours, None, target, False, by_default=False, beside=etcd)


def _ten_times(stage: str, name: str, what: str) -> Row:
    return Row(
        name, f"growth of CPU per renewal with 10x {what}", stage, name, "x", "adr-room", None, 1.2, False, False
    )


def _with_standbys(name: str, whose: str, figure: str, target: float) -> Row:
    title = f"CPU of {whose} per renewal, five voters with ten standby members relative to none"
    return Row(name, title, "members", figure, "us", "adr-15", "adr", target, False, by_default=False)


_MILLION = "a million leases and a million objects of 1 KB, during renewals"
_FULL = "15 minutes of renewals at the full rate, compacted every 5 minutes"
_LIST = "listing a million leases during renewals"
_P99 = "the same: renewal p99 during the operation, relative to before"

NODE_ROWS: list[Row] = [
    replace(
        _ratio_to_etcd("million", "million-memory", f"{_MILLION}: memory of a member", "MiB", 1.0),
        note=WITHOUT_LOG_BUFFERS,
    ),
    _ratio_to_etcd("million", "million-compacts", "the same: a compaction of a million old versions", "s", 1.0),
    _beside_etcd("million", "million-compaction", _P99, "x", 1.5),
    _ratio_to_etcd("million", "million-restart", "the same: time until a restarted member serves", "s", 1.0),
    _beside_etcd("million", "million-restart-p99", _P99, "x", 1.5),
    _ratio_to_etcd("million", "million-joins", "the same: time until a new member serves", "s", 1.0),
    _beside_etcd("million", "million-joins-p99", _P99, "x", 1.5),
    _ratio_to_etcd("full-rate", "full-rate", f"{_FULL}: renewals/s in the last 5 minutes", "/s", 6.0, more=True),
    _beside_etcd("full-rate", "full-compacts", "the same: compaction time, which must fit the interval", "s", 300),
    _ratio_to_etcd("full-rate", "full-disk", "the same: bytes written to disk per renewal", "B", 1.0),
    _ratio_to_etcd("full-rate", "full-size", "the same: database size per renewal in the history", "B", 1.0),
    _beside_etcd("full-rate", "full-quota", "the same: database size, which must fit the quota", "MiB", _QUOTA_MIB),
    _beside_etcd("full-rate", "full-waits", "the same: how often a log buffer was full", "", 0.0),
    _ratio_to_etcd("lease-watchers", "watcher", "10 watchers of all leases: CPU per event and watcher", "us", 0.5),
    _ratio_to_etcd("lease-watchers", "watcher-full", "the same at the full rate of renewals", "us", 0.5),
    _beside_etcd("lease-watchers", "watchers-behind", "the same at the full rate: delay of the last event", "ms", 100),
    _beside_etcd(
        "lease-watchers", "watcher-growth", "CPU per event and watcher, 100 watchers relative to 10", "x", 1.2
    ),
    _ratio_to_etcd("pages", "pages-500", f"{_LIST}, pages of 500: keys/s", "/s", 1.5, more=True),
    _ratio_to_etcd("pages", "pages-10000", "the same in pages of 10,000: keys/s", "/s", 1.5, more=True),
    _beside_etcd("pages", "pages-renewals", "the same: renewal p99, relative to no listing", "x", 2.0),
    _ten_times("keys", "key-growth", "the leases"),
    _ten_times("history", "history-growth", "the history"),
    _with_standbys("member-growth", "a member", "member-cost", 1.2),
    # The leader sends to fourteen members instead of four.
    _with_standbys("leader-growth", "the leader's busiest thread", "leader-cost", 14 / 4),
]
