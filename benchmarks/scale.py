"""Measures how the costs of operating RaftKV and etcd grow with a database of pods, half live and half history.

    make bench-scale                                      1 GB and 10 GB on three members
    make bench-scale GIGABYTES=10 MEMORY_LIMIT=1Gi        RaftKV's members run in containers with that limit
    make bench-scale GIGABYTES=30 MEMBERS=1 NO_BACKUP=1   a backup needs space for another copy of the database

Both stores keep their logs on disk, and only one runs at a time. Each figure is printed as soon as it is measured. The
tables follow at the end, also after Ctrl-C. The exit code is 0 if all targets are met, 1 if some are missed, and 2 if
the run is incomplete.
"""

from __future__ import annotations

import argparse
import math
import shutil
import sys
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from raftkv_node.config import values

from benchmarks.clusters import EtcdCluster, RaftKVCluster, interrupt_on_sigterm
from benchmarks.compare_with_etcd import this_machine
from benchmarks.etcd_binary import etcd_directory
from benchmarks.limited_cluster import LimitedCluster
from benchmarks.scale_stages import WRITES_PER_SECOND, ScaleRun, Store
from benchmarks.stages import Figures
from tests.support.server.containers import docker_is_available
from tests.support.server.processes import RAFTKV
from tools import PackageUnavailable

_FILE_BYTES_PER_BYTE = 1.2
"""The size of a database file or a backup relative to its values. Both stores round a pod up to whole pages."""
_MAX_LOG_BYTES = 2e9
"""The log of one member. etcd 3.5 retains 100,000 entries, and deletes older segments with a delay."""
_RESERVED_BYTES = 2e9
_MAX_MEMORY_RATIO = 1.25
"""At 1 GB, a member needs up to 16% more memory than etcd 3.7.5. It needs less with larger databases."""
_FACTORS = {"s": 1.0, "ms": 1e3, "MiB": 1 / (1 << 20)}

Results = dict[float, dict[str, Figures]]
"""The figures by size in GB and by store."""


@dataclass(frozen=True)
class Cost:
    """A row of the tables."""

    title: str
    unit: str
    max_ratio: float | None = 1.0
    """The target for the ratio of RaftKV's figure to etcd's. If None, the row is shown for reference."""

    def format(self, value: float | None) -> str:
        """Formats a figure, which is in seconds or bytes, in the row's unit."""
        if value is None:
            return "-"
        if math.isinf(value):
            return "writes failed"
        shown = value * _FACTORS[self.unit]
        return f"{shown:,.{0 if shown >= 100 else 1 if shown >= 10 else 2}f} {self.unit}"


COSTS = {
    "fill": Cost("fill", "s", None),
    "database": Cost("database size", "MiB", None),
    "memory-anonymous": Cost("anonymous memory after the fill", "MiB", _MAX_MEMORY_RATIO),
    "memory-resident": Cost("resident memory after the fill, with mapped files", "MiB", _MAX_MEMORY_RATIO),
    "memory-restarted": Cost("anonymous memory after the restart", "MiB"),
    "memory-peak": Cost("peak anonymous memory", "MiB", _MAX_MEMORY_RATIO),
    "idle-p99": Cost("p99 of writes without other work", "ms", None),
    "restart": Cost("restart after kill -9", "s"),
    "restart-p99": Cost("p99 of writes during the restart", "ms"),
    "catch-up": Cost("catch-up of a new member", "s"),
    "catch-up-p99": Cost("p99 of writes during the catch-up", "ms"),
    "backup": Cost("backup", "s"),
    "backup-p99": Cost("p99 of writes during the backup", "ms"),
    "backup-size": Cost("backup size", "MiB", None),
    "compaction": Cost("compaction", "s"),
    "compaction-p99": Cost("p99 of writes during the compaction", "ms"),
    "restore": Cost("restore", "s", 4.0),
    "restored-start": Cost("first start after the restore", "s", None),
    "restored-total": Cost("restore and first start", "s", None),
}


def needed_disk_bytes(gigabytes: float, members: int, *, with_backup: bool) -> float:
    """Returns the peak disk usage. A backup is one more copy of the database."""
    copies = members + int(with_backup)
    data_bytes = gigabytes * 1e9
    return copies * data_bytes * _FILE_BYTES_PER_BYTE + members * min(data_bytes, _MAX_LOG_BYTES) + _RESERVED_BYTES


def _ratio(value: float | None, base: float | None) -> float | None:
    if value is None or not base:
        return None
    return math.inf if math.isinf(value) else value / base


def _format_ratio(ratio: float | None) -> str:
    return "-" if ratio is None or math.isinf(ratio) else f"{ratio:.2f}x"


def _target_cells(ratio: float | None, max_ratio: float | None) -> list[str]:
    if max_ratio is None:
        return ["-", "-"]
    return [f"at most {max_ratio:.3g}x", "-" if ratio is None else "met" if ratio <= max_ratio else "missed"]


def _table(titles: list[str], rows: list[list[str]]) -> str:
    alignment = ["---", *["---:"] * (len(titles) - 2), "---"]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [titles, alignment, *rows])


def tables(results: Results) -> tuple[str, bool]:
    """Returns Markdown tables for each size and for the growth between sizes, and whether any target is missed."""
    found: list[tuple[list[str], list[list[str]]]] = []
    for gigabytes, stores in results.items():
        rows = []
        for name, cost in COSTS.items():
            etcd, raftkv = (stores.get(store, {}).get(name) for store in ("etcd", "RaftKV"))
            if etcd is not None or raftkv is not None:
                ratio = _ratio(raftkv, etcd)
                figures = [cost.format(etcd), cost.format(raftkv), _format_ratio(ratio)]
                rows.append([cost.title, *figures, *_target_cells(ratio, cost.max_ratio)])
        found.append(([f"{gigabytes:g} GB", "etcd", "RaftKV", "ratio", "target", "verdict"], rows))
    for small, large in pairwise(sorted(results)):
        rows = []
        for name, cost in COSTS.items():
            etcd, raftkv = (
                _ratio(results[large].get(store, {}).get(name), results[small].get(store, {}).get(name))
                for store in ("etcd", "RaftKV")
            )
            if etcd is not None or raftkv is not None:
                linear = None if cost.max_ratio is None else large / small
                rows.append([cost.title, _format_ratio(etcd), _format_ratio(raftkv), *_target_cells(raftkv, linear)])
        found.append(([f"growth from {small:g} to {large:g} GB", "etcd", "RaftKV", "target", "verdict"], rows))
    text = "\n\n".join(_table(titles, rows) for titles, rows in found if rows)
    return text, any(row[-1] == "missed" for _, rows in found for row in rows)


def _print_figure(run: ScaleRun, name: str) -> None:
    print(f"{run.title}: {COSTS[name].title}: {COSTS[name].format(run.figures[name])}", flush=True)


def _sizes(text: str) -> list[float]:
    sizes = sorted({float(part) for part in text.split(",")})
    if not all(0.001 <= size <= 1000 for size in sizes):
        raise argparse.ArgumentTypeError("each size must be between 0.001 and 1000")
    return sizes


def _parse(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gigabytes", type=_sizes, default="1,10", help="sizes of all values (default: 1,10)")
    parser.add_argument("--members", type=int, choices=(1, 3, 5), default=3, help="default: 3")
    parser.add_argument("--only", choices=("raftkv", "etcd"), help="measure only this store")
    parser.add_argument("--memory-limit", type=values.size, help="cgroup limit of each RaftKV member; requires Docker")
    parser.add_argument("--no-backup", action="store_true", help="omit the backup and the restore")
    parser.add_argument(
        "--disk", type=Path, default=Path("/var/tmp"), help="directory for the data (default: /var/tmp)"
    )
    return parser.parse_args(arguments)


def _check(options: argparse.Namespace) -> None:
    """Raises `ValueError` if this machine cannot complete the run."""
    if not options.disk.is_dir():
        raise ValueError(f"{options.disk} is not a directory; set --disk to an existing directory")
    largest, free = max(options.gigabytes), shutil.disk_usage(options.disk).free
    needed = needed_disk_bytes(largest, options.members, with_backup=not options.no_backup)
    if free < needed:
        raise ValueError(
            f"{options.disk} has {free / 1e9:.1f} GB free, but --gigabytes {largest:g} with --members "
            f"{options.members} needs {needed / 1e9:.1f} GB; free some space, or use --disk, --no-backup or less data"
        )
    if options.memory_limit and not docker_is_available():
        raise ValueError("--memory-limit requires Docker, which does not respond; start it, or omit the option")


def _stores(binaries: Path, limit_bytes: int | None) -> list[Store]:
    def raftkv(size: int, directory: Path, flags: tuple[str, ...]) -> RaftKVCluster:
        if limit_bytes:
            return LimitedCluster(size, directory, flags, limit_bytes)
        return RaftKVCluster(size, directory, extra=flags, login="password")

    def etcd(size: int, directory: Path, flags: tuple[str, ...]) -> EtcdCluster:
        return EtcdCluster(size, binaries, directory, flags, login="password")

    etcdctl = binaries / "etcdctl"
    return [Store("RaftKV", raftkv, etcdctl, Path(RAFTKV)), Store("etcd", etcd, etcdctl, binaries / "etcdutl")]


def main(arguments: list[str] | None = None) -> int:
    """Runs the benchmark, prints the tables and returns the exit code."""
    options = _parse(arguments)
    try:
        _check(options)
        stores = _stores(etcd_directory(), options.memory_limit)
    except (ValueError, PackageUnavailable) as error:
        print(f"bench-scale: {error}", file=sys.stderr)
        return 2
    limit = f"{options.memory_limit >> 20} MiB for RaftKV, none for etcd" if options.memory_limit else "none"
    print(f"machine: {this_machine()}")
    print(f"members: {options.members}; light load: {WRITES_PER_SECOND} writes/s; memory limit: {limit}", flush=True)
    runs = [
        ScaleRun(store, gigabytes, options.members, _print_figure, with_backup=not options.no_backup)
        for gigabytes in options.gigabytes
        for store in stores
        if options.only in (None, store.name.lower())
    ]
    interrupted = False
    try:
        for run in runs:
            run.measure(options.disk.resolve())
    except KeyboardInterrupt:
        interrupted = True
    results: Results = {}
    for run in runs:
        results.setdefault(run.gigabytes, {})[run.store.name] = run.figures
    text, missed = tables(results)
    notes = [f"- {run.title}: {note}" for run in runs for note in dict.fromkeys(run.notes)]
    print("\n".join(["", text, "", *notes, *(["- The run was interrupted."] if interrupted else [])]))
    return 2 if interrupted or any(run.failed for run in runs) else int(missed)


if __name__ == "__main__":
    interrupt_on_sigterm()
    sys.exit(main())
