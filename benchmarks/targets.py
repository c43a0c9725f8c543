"""All stages and rows of `make bench`, and the groups that select them.

Every row is run for a release (CONTRIBUTING.md). Its figure is published, or it guards a documented limit. A target
detects a regression: it is worse than the published figure, to allow for the noise of a run.
"""

from __future__ import annotations

from dataclasses import replace

from benchmarks import stages
from benchmarks.columns import COLUMNS
from benchmarks.kubernetes_targets import KUBERNETES_GROUPS, KUBERNETES_STAGES
from benchmarks.media_targets import MEDIA_ROWS, MEDIA_STAGES
from benchmarks.network_targets import NETWORK_GROUPS, NETWORK_STAGES
from benchmarks.request_targets import GO_ROWS, GO_STAGES, REQUEST_ROWS, REQUEST_STAGES
from benchmarks.restarts.targets import RESTART_GROUPS, RESTART_STAGES
from benchmarks.sizing_targets import SIZING_GROUPS, SIZING_STAGES
from benchmarks.store_targets import STORE_GROUPS, STORE_STAGES
from benchmarks.target_types import Row, Stage, plain
from benchmarks.tenant_targets import TENANT_GROUPS, TENANT_STAGES

WORKLOAD_STAGES: dict[str, Stage] = {
    "renewals": plain(stages.renewals),
    "keep-alives": plain(stages.keep_alives),
    "watch-latency": plain(stages.watch_latency),
    "spread-reads": plain(stages.spread_reads),
    "large-values": plain(stages.large_values),
    "memory": plain(stages.memory),
    "restart": plain(stages.restart),
}

STAGES = WORKLOAD_STAGES | MEDIA_STAGES | REQUEST_STAGES | GO_STAGES
STAGES |= TENANT_STAGES | STORE_STAGES | RESTART_STAGES | SIZING_STAGES | NETWORK_STAGES | KUBERNETES_STAGES


def _row(stage: str, figure: str, title: str, unit: str, subject: str, target: float | None) -> Row:
    """Returns a row that has the name of its figure, and compares a column with as many members of etcd."""
    return Row(figure, title, stage, figure, unit, subject, f"etcd-{subject.partition('-')[2]}", target)


_MEMORY = _row("memory", "memory", "resident memory of all members, 100,000 keys", "MiB", "disk-5", 1.6)

_WORKLOAD_ROWS = [
    _row("renewals", "renewals", "compare-and-puts/s on the leader, 1,000 in flight", "/s", "disk-5", 5.5),
    _row("spread-reads", "first-reads", "first reads/s over 100,000 keys, 100 in flight", "/s", "adr-5", 3.1),
    _row("spread-reads", "cached-reads", "the same: cached reads/s", "/s", "adr-5", 4.0),
    _row("keep-alives", "keep-alives-100", "keep-alives/s, 100 in flight", "/s", "adr-5", 1.2),
    _row("keep-alives", "keep-alives-1000", "the same, 1,000 in flight", "/s", "adr-5", 2.2),
    _row("watch-latency", "watch-p50", "put to event, 1,000 watchers, p50", "ms", "adr-5", 0.7),
    _row("watch-latency", "watch-p99", "the same: p99", "ms", "adr-5", None),
    _row("large-values", "large-puts", "incompressible 12 KB values: puts/s, 100 in flight", "/s", "disk-3", 1.8),
    _row("large-values", "large-range", "the same: CPU of a member for an uncached 14 MB", "ms", "disk-3", 0.5),
    _row("memory", "idle-memory", "resident memory of an empty, idle member", "MiB", "disk-5", 2.2),
    _row("memory", "idle-anonymous", "the same, without mapped files", "MiB", "disk-5", None),
    _MEMORY,
    replace(_MEMORY, name="memory-adr", title="the same with log buffers, not counted", subject="adr-5", target=1.8),
    _row("memory", "memory-counted", "the same with log buffers on tmpfs, counted", "MiB", "adr-5", None),
]

_PUBLISHED = [*GO_ROWS, *REQUEST_ROWS, *MEDIA_ROWS, *_WORKLOAD_ROWS]


def _against_baseline(row: Row) -> Row:
    """Returns a row that allows a cost of 10% relative to another build of RaftKV."""
    subject = row.subject.replace("adr", "disk")
    base, target = subject.replace("disk", "baseline"), 0.9 if row.more_is_better else 1.1
    return replace(row, name=f"baseline-{row.name}", subject=subject, base=base, target=target)


_COMPARED_WITH_BASELINE = [
    *(row for row in REQUEST_ROWS if row.name in ("all-puts", "all-reads", "all-renewals", "general-txn", "low-rate")),
    _row("restart", "restart", "time until a restarted member with 1,000,000 keys serves", "s", "disk-1", None),
    _row("restart", "database", "the same: size of its database", "MiB", "disk-1", None),
]

FEATURE_GROUPS = TENANT_GROUPS | STORE_GROUPS | RESTART_GROUPS | SIZING_GROUPS | NETWORK_GROUPS | KUBERNETES_GROUPS
"""The groups of rows that each measure one feature."""
GROUPS = {
    "published": _PUBLISHED,
    "go": GO_ROWS,
    "requests": REQUEST_ROWS,
    "media": MEDIA_ROWS,
    "baseline": [_against_baseline(row) for row in _COMPARED_WITH_BASELINE],
    **FEATURE_GROUPS,
}
ROWS = {row.name: row for rows in GROUPS.values() for row in rows}


def with_baseline(rows: list[Row]) -> list[Row]:
    """Adds a row after each comparison of disk mode with etcd, in which the baseline build replaces this build."""
    found = []
    for row in rows:
        found.append(row)
        column = row.subject.replace("disk", "baseline")
        is_comparable = row.subject.startswith("disk") and column in COLUMNS and (row.base or "").startswith("etcd")
        if is_comparable and STAGES[row.stage].runs_baseline:
            title = "the same with the baseline build"
            found.append(replace(row, name=f"{row.name}-before", title=title, subject=column, target=None))
    return found


def chosen(names: str) -> list[Row]:
    """Returns the rows for comma-separated names of rows or groups.

    Raises:
        ValueError: if a name is unknown.
    """
    known = GROUPS | {name: [row] for name, row in ROWS.items()}
    found: dict[str, Row] = {}
    for name in map(str.strip, names.split(",")):
        if name not in known:
            raise ValueError(f"unknown row {name!r}; choose from {', '.join(known)}")
        found |= {row.name: row for row in known[name]}
    return list(found.values())
