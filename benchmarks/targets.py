"""The benchmark targets: the figures and kinds of clusters that are compared, and the required results.

Add new rows and kinds of clusters (for example, with a given flush delay) here, and their stages in ``stages.py``. The
runner needs no change.
"""

from __future__ import annotations

from dataclasses import replace
from fnmatch import fnmatch
from pathlib import Path

from benchmarks import stages
from benchmarks.backup_targets import BACKUP_GROUPS, BACKUP_STAGES
from benchmarks.clusters import EtcdCluster, RaftKVCluster
from benchmarks.fairness_targets import FAIRNESS_COLUMNS, FAIRNESS_GROUPS, FAIRNESS_STAGES
from benchmarks.kubernetes_targets import NODE_COLUMNS, NODE_ROWS, NODE_STAGES
from benchmarks.large_database_targets import LARGE_COLUMNS, LARGE_ROWS, LARGE_STAGES
from benchmarks.media_targets import MEDIA_COLUMNS, MEDIA_ROWS, MEDIA_STAGES
from benchmarks.request_targets import GO_ROWS, GO_STAGES, ORDINARY_ROWS, REQUEST_COLUMNS, REQUEST_ROWS, REQUEST_STAGES
from benchmarks.restarts.targets import RESTART_GROUPS, RESTART_STAGES
from benchmarks.sizing_targets import SIZING_GROUPS, SIZING_STAGES
from benchmarks.store_targets import STORE_GROUPS, STORE_STAGES
from benchmarks.target_types import WITHOUT_LOG_BUFFERS, Column, Row, Stage
from benchmarks.target_types import plain as _plain

_TMPFS = Path("/dev/shm")
_NO_FSYNC = ("--unsafe-no-fsync",)
_FIVE = 5


COLUMNS: dict[str, Column] = {
    "etcd": Column("etcd", "power", lambda s: EtcdCluster(_FIVE, s.etcd, s.disk)),
    "adr": Column("RaftKV, tmpfs log buffer", "process", lambda s: RaftKVCluster(_FIVE, s.disk, _TMPFS)),
    "adr-large": Column(
        "RaftKV, tmpfs log buffer, quota of 8 GiB",
        "process",
        lambda s: RaftKVCluster(_FIVE, s.disk, _TMPFS, ("--quota-backend-bytes", str(8 << 30))),
    ),
    "disk": Column("RaftKV, disk mode", "power", lambda s: RaftKVCluster(_FIVE, s.disk)),
    "etcd-nofsync": Column("etcd, no fsync, tmpfs", "nothing", lambda s: EtcdCluster(_FIVE, s.etcd, _TMPFS, _NO_FSYNC)),
    "etcd-tls": Column("etcd, TLS", "power", lambda s: EtcdCluster(_FIVE, s.etcd, s.disk, tls=True)),
    "etcd-tls-nofsync": Column(
        "etcd, no fsync, tmpfs, TLS", "nothing", lambda s: EtcdCluster(_FIVE, s.etcd, _TMPFS, _NO_FSYNC, tls=True)
    ),
    "adr-tls": Column(
        "RaftKV, tmpfs log buffer, TLS", "process", lambda s: RaftKVCluster(_FIVE, s.disk, _TMPFS, tls=True)
    ),
    "etcd-slow": Column("etcd, slow disk", "power", lambda s: EtcdCluster(_FIVE, s.etcd, s.slow_disk().directory)),
    "adr-slow": Column(
        "RaftKV, tmpfs log buffer, slow disk",
        "process",
        lambda s: RaftKVCluster(_FIVE, s.slow_disk().directory, _TMPFS),
    ),
    "disk-slow": Column(
        "RaftKV, disk mode, slow disk",
        "power",
        lambda s: RaftKVCluster(_FIVE, s.slow_disk().directory, extra=("--minimum-durability", "process")),
    ),
    "etcd-1": Column("etcd, one member", "power", lambda s: EtcdCluster(1, s.etcd, s.disk)),
    "etcd-1-nofsync": Column(
        "etcd, one member, no fsync, tmpfs", "nothing", lambda s: EtcdCluster(1, s.etcd, _TMPFS, _NO_FSYNC)
    ),
    "adr-1": Column("RaftKV, one member, tmpfs log buffer", "process", lambda s: RaftKVCluster(1, s.disk, _TMPFS)),
    "disk-1": Column("RaftKV, one member, disk mode", "power", lambda s: RaftKVCluster(1, s.disk)),
    "adr-small": Column(
        "RaftKV, three members, tmpfs log buffer", "process", lambda s: RaftKVCluster(3, s.disk, _TMPFS)
    ),
    "baseline": Column(
        "baseline build, tmpfs log buffer", "process", lambda s: RaftKVCluster(_FIVE, s.disk, _TMPFS, binary=s.baseline)
    ),
    "baseline-1": Column(
        "baseline build, one member, tmpfs log buffer",
        "process",
        lambda s: RaftKVCluster(1, s.disk, _TMPFS, binary=s.baseline),
    ),
    **NODE_COLUMNS,
    **MEDIA_COLUMNS,
    **LARGE_COLUMNS,
    **REQUEST_COLUMNS,
    **FAIRNESS_COLUMNS,
}


STAGES: dict[str, Stage] = {
    "writes": _plain(stages.writes),
    "renewals": _plain(stages.renewals),
    "leases": _plain(stages.leases),
    "slow-5ms": Stage(lambda setup: stages.slow_flushes(setup.slow_disk(), 5), rounds=2, slow=True),
    "stall": Stage(lambda setup: stages.stall(setup.slow_disk()), rounds=2, slow=True),
    "large-range": _plain(stages.large_range, 2),
    "range-stream": _plain(stages.range_stream, 1),
    "watch-latency": _plain(stages.watch_latency, 2),
    "watch-events": _plain(stages.watch_events, 2),
    "memory-100000": _plain(stages.memory(100_000)),
    "memory-1000000": _plain(stages.memory(1_000_000), 1),
    "restart": _plain(stages.restart),
    "cpu-growth": _plain(stages.cpu_growth(10_000, 100_000, 1_000_000), 1),
    "cpu-growth-5m": _plain(stages.cpu_growth(10_000, 5_000_000), 1),
    "check-perf-l": Stage(lambda setup: stages.check_perf(setup.etcd / "etcdctl", "l"), rounds=1),
    "check-perf-xl": Stage(lambda setup: stages.check_perf(setup.etcd / "etcdctl", "xl"), rounds=1),
    "paced": _plain(stages.paced, 1),
    "ring-recovery": Stage(alone=lambda setup, *_: stages.log_buffer_recovery(setup.disk, _TMPFS), rounds=3),
    "memory-300000": _plain(stages.memory(300_000), 1),
    **NODE_STAGES,
    **MEDIA_STAGES,
    **LARGE_STAGES,
    **REQUEST_STAGES,
    **GO_STAGES,
    **BACKUP_STAGES,
    **FAIRNESS_STAGES,
    **STORE_STAGES,
    **RESTART_STAGES,
    **SIZING_STAGES,
}

FEATURE_GROUPS = BACKUP_GROUPS | FAIRNESS_GROUPS | STORE_GROUPS | RESTART_GROUPS | SIZING_GROUPS
"""The groups of rows that each measure one feature."""


_L = "linearizable"
_RENEWALS = "renewals/s (compare-and-put on the last seen revision)"
_PACED = "the 8,000 puts/s of check perf --load=l, sent at a steady rate"


def _rate(name: str, title: str, figure: str, subject: str, base: str, target: float, *, stage: str = "writes") -> Row:
    return Row(name, title, stage, figure, "/s", subject, base, target, True)


def _time(name: str, title: str, figure: str, subject: str, base: str, target: float, *, stage: str = "writes") -> Row:
    return Row(name, title, stage, figure, "ms", subject, base, target, False)


def _growth(name: str, keys: str, stage: str, column: str = "adr") -> Row:
    title, figure = f"CPU per put with {keys} keys, relative to 10,000", f"cpu-growth-{keys.replace(',', '')}"
    return Row(name, title, stage, figure, "x", column, None, 1.5, False, by_default=False)


def _idle(name: str, title: str) -> Row:
    return Row(name, title, "memory-100000", name, "MiB", "disk", "etcd", 1.0, False, has_target=False)


def _stall(name: str, title: str, figure: str, unit: str, target: float) -> Row:
    return Row(name, title, "stall", figure, unit, "adr-slow", None, target, False, beside="etcd-slow")


def _paced(
    name: str, title: str, figure: str, unit: str, target: float, subject: str = "adr", *, more_is_better: bool = False
) -> Row:
    """Returns a row for a criterion of ``etcdctl check perf``: 90% of the rate, or a limit on latency or deviation."""
    return Row(name, title, "paced", figure, unit, subject, None, target, more_is_better, beside="etcd")


_ROWS: list[Row] = [
    _rate("puts-1000", "puts/s, 1,000 in flight", "puts-1000", "adr", "etcd", 7.0),
    _rate("puts-1000-nofsync", "the same, relative to etcd without fsync", "puts-1000", "adr", "etcd-nofsync", 2.5),
    _rate("puts-100", "puts/s, 100 in flight", "puts-100", "adr", "etcd", 7.0),
    _rate("puts-100-nofsync", "the same, relative to etcd without fsync", "puts-100", "adr", "etcd-nofsync", 3.5),
    _time("one-client", "one client, mean put latency", "one-client", "adr", "etcd", 0.35),
    _time("one-client-nofsync", "the same, relative to etcd without fsync", "one-client", "adr", "etcd-nofsync", 0.4),
    _rate("disk-1000", "disk mode, puts/s, 1,000 in flight", "puts-1000", "disk", "etcd", 5.0),
    _rate("disk-100", "disk mode, puts/s, 100 in flight", "puts-100", "disk", "etcd", 5.0),
    _rate("slow-100", "5 ms flush, puts/s, 100 in flight", "puts-100", "adr-slow", "etcd-slow", 6.0, stage="slow-5ms"),
    _time("slow-one", "5 ms flush, one client", "one-client", "adr-slow", "etcd-slow", 0.08, stage="slow-5ms"),
    _rate(
        "slow-ring-100",
        "5 ms flush, puts/s, log buffer relative to disk mode",
        "puts-100",
        "adr-slow",
        "disk-slow",
        2.5,
        stage="slow-5ms",
    ),
    _time(
        "slow-ring-one",
        "5 ms flush, one client, log buffer relative to disk mode",
        "one-client",
        "adr-slow",
        "disk-slow",
        0.1,
        stage="slow-5ms",
    ),
    _rate(
        "slow-disk-100",
        "5 ms flush, puts/s, disk mode relative to etcd",
        "puts-100",
        "disk-slow",
        "etcd-slow",
        2.0,
        stage="slow-5ms",
    ),
    _time(
        "slow-disk-one",
        "5 ms flush, one client, disk mode relative to etcd",
        "one-client",
        "disk-slow",
        "etcd-slow",
        1.0,
        stage="slow-5ms",
    ),
    _stall("stall-p99", "all disks stall for 2 s at half load: p99 relative to before", "stall-p99", "x", 1.5),
    _stall("stall-slowest", "the same: slowest put", "stall-slowest", "ms", 50.0),
    _stall("stall-elections", "the same: leader changes", "stall-elections", "", 0.0),
    _rate("tls-1000", "TLS and client certificates, puts/s, 1,000 in flight", "puts-1000", "adr-tls", "etcd-tls", 2.0),
    _rate("tls-100", "TLS and client certificates, puts/s, 100 in flight", "puts-100", "adr-tls", "etcd-tls", 2.0),
    Row("cpu", "CPU per put, all members, 1,000 in flight", "writes", "cpu", "us", "adr", "etcd", 0.45, False),
    _rate("renewals-1000", f"{_RENEWALS}, 1,000 in flight", "renewals-1000", "adr", "etcd", 6.0, stage="renewals"),
    Row(
        "renewal-leader",
        "the same: CPU of the leader's busiest thread per renewal",
        *("renewals", "renewal-leader", "us", "adr", None, 10.0, False),
    ),
    Row(
        "renewal-follower",
        "the same: CPU of a follower per renewal",
        *("renewals", "renewal-follower", "us", "adr", None, 6.0, False),
        beside="etcd",
    ),
    Row(
        "renewal-refused",
        "the same: CPU of all members per failed renewal, relative to a successful renewal",
        *("renewals", "renewal-refused", "x", "adr", None, 1.0, False),
    ),
    _rate("renewals-100", f"{_RENEWALS}, 100 in flight", "renewals-100", "adr", "etcd", 6.0, stage="renewals"),
    _rate(
        "disk-renewals-1000",
        "disk mode, renewals/s, 1,000 in flight",
        "renewals-1000",
        "disk",
        "etcd",
        4.5,
        stage="renewals",
    ),
    _rate(
        "disk-renewals-100",
        "disk mode, renewals/s, 100 in flight",
        "renewals-100",
        "disk",
        "etcd",
        4.5,
        stage="renewals",
    ),
    _rate("one-member", "one member, puts/s, 1,000 in flight", "puts-1000", "adr-1", "etcd-1", 1.5),
    _rate("reads-l", f"{_L} single-key reads/s, 1,000 in flight", "reads-l", "adr", "etcd", 1.3),
    _rate("reads-s", "serializable single-key reads/s, 1,000 in flight", "reads-s", "adr", "etcd", 1.3),
    _rate("mixed", f"1 put to 9 {_L} reads, calls/s, 1,000 in flight", "mixed", "adr", "etcd", 2.0),
    _rate("grants-1000", "leases granted/s, 1,000 in flight", "grants-1000", "adr", "etcd", 2.0, stage="leases"),
    _rate("grants-100", "leases granted/s, 100 in flight", "grants-100", "adr", "etcd", 2.0, stage="leases"),
    _rate("keep-alives-1000", "keep-alives/s, 1,000 in flight", "keep-alives-1000", "adr", "etcd", 1.0, stage="leases"),
    _rate("keep-alives-100", "keep-alives/s, 100 in flight", "keep-alives-100", "adr", "etcd", 1.0, stage="leases"),
    _time("range-10000", "a Range of 10,000 keys of 1 KiB", "range-10000", "adr", "etcd", 1.0, stage="large-range"),
    _time(
        "range-stream",
        "RangeStream of 100,000 keys of 1 KiB, relative to etcd's Range",
        "range-stream",
        "adr",
        "etcd",
        1.0,
        stage="range-stream",
    ),
    Row(
        "range-stream-memory",
        "the same: growth of the member's memory",
        *("range-stream", "range-stream-memory", "MiB", "adr", None, 32.0, False),
        beside="etcd",
    ),
    _time("watch-p50", "put to event, 1,000 watchers, p50", "watch-p50", "adr", "etcd", 1.0, stage="watch-latency"),
    _time("watch-p99", "put to event, 1,000 watchers, p99", "watch-p99", "adr", "etcd", 1.0, stage="watch-latency"),
    _rate("watch-events", "events/s, 10,000 watchers", "watch-events", "adr", "etcd", 1.0, stage="watch-events"),
    Row(
        "memory-100000",
        "resident memory of all members, 100,000 keys",
        *("memory-100000", "memory-100000", "MiB", "adr", "etcd", 1.0, False),
        note=WITHOUT_LOG_BUFFERS,
    ),
    Row(
        "memory-100000-ring",
        "the same, including the log buffers of 64 MiB each",
        *("memory-100000", "memory-100000-ring", "MiB", "adr", "etcd", 1.0, False),
        note="a log buffer on tmpfs uses system memory",
    ),
    Row(
        "memory-100000-disk",
        "the same in disk mode",
        *("memory-100000", "memory-100000", "MiB", "disk", "etcd", 0.8, False),
    ),
    _idle("idle-memory", "resident memory of an empty, idle member in disk mode"),
    _idle("idle-anonymous", "the same, without mapped files such as the binary"),
    Row(
        "memory-300000",
        "resident memory of all members, 300,000 keys, including the log buffers",
        *("memory-300000", "memory-300000-ring", "MiB", "adr", "etcd", 0.8, False),
        by_default=False,
        note="a log buffer on tmpfs uses system memory",
    ),
    Row(
        "memory-1000000",
        "resident memory of all members, 1,000,000 keys",
        *("memory-1000000", "memory-1000000", "MiB", "adr", "etcd", 1.0, False),
        by_default=False,
        note=WITHOUT_LOG_BUFFERS,
    ),
    Row(
        "restart",
        "time until a restarted member with 1,000,000 keys serves",
        *("restart", "restart", "s", "adr-1", "etcd-1", 2.5, False),
        by_default=False,
    ),
    Row(
        "ring-recovery",
        "recovery of a full 64 MiB log buffer",
        "ring-recovery",
        "ring-recovery",
        "s",
        "",
        None,
        2.0,
        False,
    ),
    Row(
        "check-perf-l",
        "etcdctl check perf --load=l (1 means PASS)",
        *("check-perf-l", "check-perf-l", "", "adr", None, 1.0, True),
        beside="etcd",
    ),
    _paced("paced-rate", f"{_PACED}: puts/s", "paced-rate", "/s", 7_200.0, more_is_better=True),
    _paced("paced-slowest", "the same: slowest put", "paced-slowest", "ms", 500.0),
    _paced("paced-stddev", "the same: standard deviation", "paced-stddev", "ms", 100.0),
    _paced("paced-disk-rate", "the same, disk mode: puts/s", "paced-rate", "/s", 7_200.0, "disk", more_is_better=True),
    _paced("paced-disk-slowest", "the same, disk mode: slowest put", "paced-slowest", "ms", 500.0, "disk"),
    _paced("paced-disk-stddev", "the same, disk mode: standard deviation", "paced-stddev", "ms", 100.0, "disk"),
    Row(
        "check-perf-xl",
        "etcdctl check perf --load=xl, puts/s",
        *("check-perf-xl", "check-perf-xl-rate", "/s", "adr", "etcd", 1.0, True),
        by_default=False,
    ),
    _growth("cpu-growth-100000", "100,000", "cpu-growth"),
    _growth("cpu-growth", "1,000,000", "cpu-growth"),
    _growth("cpu-growth-5m", "5,000,000", "cpu-growth-5m", "adr-large"),
    *NODE_ROWS,
    *MEDIA_ROWS,
    *LARGE_ROWS,
    *REQUEST_ROWS,
    *(row for rows in FEATURE_GROUPS.values() for row in rows),
    *GO_ROWS,
]

_UNSYNCED = {
    "etcd": "etcd-nofsync",
    "etcd-slow": "etcd-nofsync",
    "etcd-tls": "etcd-tls-nofsync",
    "etcd-1": "etcd-1-nofsync",
}
"""Maps each column of etcd with fsync to the same column without fsync."""


def _with_unsynced(row: Row) -> Row:
    """Adds a column for etcd without fsync to a row that compares a log buffer on tmpfs with etcd with fsync."""
    of_etcd = row.base or row.beside or ""
    return replace(row, unsynced=_UNSYNCED.get(of_etcd)) if row.subject.startswith("adr") else row


def _against_baseline(row: Row) -> Row:
    """Returns a row that allows a cost of 10% relative to another build of RaftKV."""
    base, target = row.subject.replace("adr", "baseline"), 0.9 if row.more_is_better else 1.1
    return replace(row, name=f"baseline-{row.name}", base=base, target=target, by_default=False)


def _matching(*patterns: str) -> list[Row]:
    return [row for pattern in patterns for row in _ROWS if fnmatch(row.name, pattern)]


_FILE_SIZE = Row("file-size", "the same: size of its database", "restart", "database", "MiB", "adr-1", None, 1.0, False)
_BASELINE_NAMES = ("puts-1000", "cpu", "renewals-1000", "reads-l", "first-reads-1000", "cached-reads-100", "restart")
BASELINE_ROWS = [_against_baseline(row) for row in (*_matching(*_BASELINE_NAMES), _FILE_SIZE)]
ROWS: list[Row] = [*map(_with_unsynced, _ROWS), *BASELINE_ROWS]
GROUPS = {
    "all": [row for row in ROWS if row not in (*BASELINE_ROWS, *GO_ROWS)],
    "everyday": _matching(
        *("first-reads-*", "cached-reads-*", "local-wal-one", "memory-100000-disk", "idle-*"),
        *("pod-range", "encrypted-*", "keep-alives-100", "1gb-*"),
    ),
    "published": [
        *GO_ROWS,
        *REQUEST_ROWS,
        *_matching("volume-*", "local-wal-*", "*-stall", "memory-one", "memory-100"),
        *_matching("disk-renewals-1000", "first-reads-*", "cached-reads-*", "keep-alives-*"),
        *_matching("watch-p*", "encrypted-puts", "pod-range", "memory-100000", "memory-100000-*", "idle-*"),
    ],
    "baseline": BASELINE_ROWS,
    "media": MEDIA_ROWS,
    "large": LARGE_ROWS,
    "requests": REQUEST_ROWS,
    "ordinary": ORDINARY_ROWS,
    "go": GO_ROWS,
    **FEATURE_GROUPS,
}


def chosen(names: str) -> list[Row]:
    """Returns the rows for comma-separated names of rows or groups. An empty string selects the default rows.

    Raises:
        ValueError: if a name is unknown.
    """
    if not names:
        return [row for row in ROWS if row.by_default]
    known = GROUPS | {row.name: [row] for row in ROWS}
    found: dict[str, Row] = {}
    for name in map(str.strip, names.split(",")):
        if name not in known:
            raise ValueError(f"unknown row {name!r}; choose from {', '.join(known)}")
        found |= {row.name: row for row in known[name]}
    return list(found.values())
