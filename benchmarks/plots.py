"""Draws the README's figure: RaftKV with and without a log buffer, by flush time and through a stall.

    make bench-plots                          measures, prints the rates and draws docs/images/log-buffer.svg
    python -m benchmarks.plots --draw FILE    redraws from saved measurements

The measuring code is that of `raftkv bench log-buffer`, but the clusters use TLS and a login. The first point is the
plain disk. For the others, a FUSE file system delays the flushes. If the variable ETCD names a binary, etcd is a third
line.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import asdict
from itertools import product
from pathlib import Path
from statistics import median
from typing import Any

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from raftkv_node.bench.log_buffer.command import interrupt_once
from raftkv_node.bench.log_buffer.directories import DirectoryError, check_medium
from raftkv_node.bench.log_buffer.measure import IN_FLIGHT, LOADS_BY_CLUSTER, SHAPE, LocalCluster, benchmark_flags
from raftkv_node.bench.log_buffer.options import MEDIA, MEMBERS, LogBuffer
from raftkv_node.bench.members import MemberError, wait_for_leader
from raftkv_node.bench.options import bounded_integer, seconds
from raftkv_node.bench.runner import Size

from benchmarks.clusters import Cluster, EtcdCluster, RaftKVCluster
from benchmarks.compare_with_etcd import this_machine
from benchmarks.etcd_binary import etcd_directory, etcd_version
from benchmarks.figures import save
from benchmarks.slow_disk import NoSlowDisk, SlowDisk
from tools import PackageUnavailable

_ROOT = Path(__file__).parents[1]
_DELAYS_MS = (0, 1, 3, 6, 12)
_STALL_SECONDS = 2.0
"""The duration of the stall, and of the load before and after it."""
_STALL_LOAD = Size(clients=2000, connections=20, total=None, duration_seconds=3 * _STALL_SECONDS, rate=500)
_MEDIA = {"auto": "persistent memory", "local-disk": "a local disk", "memory": "tmpfs"}
_STYLES = {"buffer": ("#0072b2", "o"), "disk": ("#d55e00", "s"), "etcd": ("#777777", "^")}

Lines = dict[str, dict[str, Any]]
"""The label, the samples and the stall's timeline of each mode."""


@contextmanager
def _cluster(
    directory: Path, buffer: LogBuffer | None, etcd: Path | None, election_timeout_ms: int = 1000
) -> Iterator[LocalCluster]:
    """Runs a warmed-up cluster of RaftKV, or of the etcd in the directory `etcd`."""
    flags = benchmark_flags(buffer, election_timeout_ms)
    made: Cluster
    if etcd:
        made = EtcdCluster(MEMBERS, etcd, directory, flags, login="password")
    else:
        flags += ("--minimum-durability=process",)  # The FUSE file system has no higher level.
        made = RaftKVCluster(MEMBERS, directory, buffer.path if buffer else None, flags, login="password")
    with made:
        cluster = LocalCluster(made.members, buffer, made.target_of)
        cluster.warm_up()
        yield cluster


def _through_stall(cluster: LocalCluster, disk: SlowDisk) -> list[tuple[float, float | None]]:
    """Returns the slowest put that completed in each tenth of a second, in milliseconds."""

    def stall() -> None:
        time.sleep(_STALL_SECONDS)
        with disk.stalled():
            time.sleep(_STALL_SECONDS)

    leader = wait_for_leader(cluster.members)
    with ThreadPoolExecutor(1) as pool:
        stalling = pool.submit(stall)
        outcome = cluster.run_puts(leader, _STALL_LOAD, interval_seconds=0.1)
        stalling.result()
    return [(one.at_seconds, one.max_ms if one.calls else None) for one in outcome.intervals]


def measure(plain: Path, disk: SlowDisk, buffer: LogBuffer, rounds: int, load_seconds: float) -> Lines:
    """Alternates between the modes at each point, on new clusters, so that the samples of a ratio are comparable."""
    modes = {"buffer": (f"log buffer on {_MEDIA[buffer.medium]}", buffer, None), "disk": ("disk mode", None, None)}
    if os.environ.get("ETCD"):
        modes["etcd"] = (f"etcd {etcd_version(etcd_directory())}", None, etcd_directory())
    lines: Lines = {}
    for mode, (title, settings, etcd) in modes.items():
        print(f"stall: {title}", file=sys.stderr, flush=True)
        # The timeout outlasts the stall, so that the timeline shows the flushes and not an election.
        with _cluster(disk.directory, settings, etcd, election_timeout_ms=3000) as cluster:
            label = title if etcd else f"RaftKV, {title} (durability: {cluster.durability()})"
            lines[mode] = {"label": label, "samples": [], "stall": _through_stall(cluster, disk)}
    for number, delay in product(range(1, rounds + 1), _DELAYS_MS):
        print(f"round {number} of {rounds}: flushes delayed by {delay} ms", file=sys.stderr, flush=True)
        # FUSE slows disk mode even without a delay, which would overstate the gain on a fast disk.
        directory = disk.directory if delay else plain
        for loads, (mode, (_, settings, etcd)) in product(LOADS_BY_CLUSTER, modes.items()):
            with _cluster(directory, settings, etcd) as cluster, disk.flushes_take(delay):
                for in_flight in loads:
                    sample = asdict(cluster.measure(in_flight, load_seconds))
                    lines[mode]["samples"].append({"in_flight": in_flight, "delay_ms": delay, **sample})
    return lines


def _by_delay(line: dict[str, Any], in_flight: int, name: str = "per_second") -> list[list[float]]:
    """Returns the rounds' values for each flush delay."""
    samples = [one for one in line["samples"] if one["in_flight"] == in_flight]
    delays = sorted({one["delay_ms"] for one in samples})
    return [[one[name] for one in samples if one["delay_ms"] == delay] for delay in delays]


def _draw_rates(axes: Axes, lines: Lines, in_flight: int) -> None:
    flush_ms = [median(rounds) * 1e3 for rounds in _by_delay(lines["disk"], 1, "flush_seconds")]
    medians = {}
    for mode, line in lines.items():
        rates, (color, marker) = _by_delay(line, in_flight), _STYLES[mode]
        medians[mode] = list(map(median, rates))
        axes.plot(flush_ms, medians[mode], color=color, marker=marker, markersize=4, label=line["label"])
        axes.fill_between(flush_ms, list(map(min, rates)), list(map(max, rates)), color=color, alpha=0.15, linewidth=0)
    doubled = [2 * rate for rate in medians["disk"]]
    axes.plot(flush_ms, doubled, color=_STYLES["disk"][0], linestyle=":", label="twice disk mode")
    for at, buffered, plain in zip(flush_ms, medians["buffer"], medians["disk"], strict=True):
        text = f"{buffered / plain:.1f}×"
        axes.annotate(text, (at, buffered), (0, 6), textcoords="offset points", ha="center", fontsize=8)
    axes.set(title=f"{in_flight:,} in flight", xlabel="flush time of the data volume, ms", xscale="log")
    axes.margins(0.1, 0.15)
    axes.set_ylim(bottom=0)
    axes.set_xticks(flush_ms, [f"{at:.2g}" for at in flush_ms])


def rate_table(lines: Lines) -> str:
    """Formats the median rates as Markdown. The ratios are those that the figure shows."""
    flush_ms = [median(rounds) * 1e3 for rounds in _by_delay(lines["disk"], 1, "flush_seconds")]
    labels = [f"{line['label']}, puts/s" for line in lines.values()]
    head = ["puts in flight", "flush time, ms", *labels, "log buffer / disk mode"]
    rows = [head, ["---:"] * len(head)]
    for in_flight, (point, at) in product(IN_FLIGHT, enumerate(flush_ms)):
        rates = {mode: median(_by_delay(line, in_flight)[point]) for mode, line in lines.items()}
        cells = (f"{rate:,.0f}" for rate in rates.values())
        rows.append([f"{in_flight:,}", f"{at:.2g}", *cells, f"{rates['buffer'] / rates['disk']:.1f}"])
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def _draw_stall(axes: Axes, lines: Lines) -> None:
    for mode, line in lines.items():
        points = [(at, math.nan if ms is None else ms) for at, ms in line["stall"]]
        axes.plot(*zip(*points, strict=True), color=_STYLES[mode][0], marker=_STYLES[mode][1], markersize=3)
    axes.axvspan(_STALL_SECONDS, 2 * _STALL_SECONDS, color="0.92", zorder=0)
    axes.text(1.5 * _STALL_SECONDS, 0.85, "all data volumes stall", ha="center", transform=axes.get_xaxis_transform())
    axes.set(yscale="log", ylabel="slowest put, ms")
    axes.set_xlabel(f"seconds, at {_STALL_LOAD.rate:,.0f} puts per second. A gap means that no put completed.")


def draw(document: dict[str, Any]) -> Figure:
    """Returns the figure for saved measurements."""
    figure, lines = Figure(figsize=(10, 5.6), layout="constrained"), document["lines"]
    panels = figure.subplot_mosaic([IN_FLIGHT, ["stall"] * len(IN_FLIGHT)], height_ratios=(3, 2))
    for in_flight in IN_FLIGHT:
        _draw_rates(panels[in_flight], lines, in_flight)
    _draw_stall(panels["stall"], lines)
    panels[1].set_ylabel("puts per second")
    for axes in panels.values():
        axes.spines[["top", "right"]].set_visible(False)
        axes.minorticks_off()
        axes.yaxis.set_major_formatter("{x:,g}")
    figure.legend(
        *panels[1].get_legend_handles_labels(), loc="outside upper center", ncols=4, frameon=False, fontsize=8.5
    )
    figure.supxlabel(
        f"{MEMBERS} members on one host with {document['machine']['cpus']} CPUs, TLS and a login, "
        f"{SHAPE.value_bytes}-byte values. Flush times after the first are simulated. "
        f"Rounds: {document['rounds']} (median and range).",
        fontsize=8.5,
        color="0.35",
    )
    return figure


def main() -> int:
    """Measures, unless saved measurements are given, and draws the figure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--draw", type=Path, help="file with the samples of an earlier run")
    parser.add_argument("--rounds", type=bounded_integer(1), default=3)
    parser.add_argument("--duration", type=seconds, default=1.5, help="duration of each load")
    parser.add_argument("--disk", type=Path, default=Path("/var/tmp"), help="directory on the regular disk")
    parser.add_argument("--adr-path", type=Path, default=Path("/dev/shm"), help="directory for the log buffers")
    parser.add_argument("--adr-medium", choices=list(MEDIA), default="memory")
    parser.add_argument("--images", type=Path, default=_ROOT / "docs" / "images", help="directory for the figure")
    parser.add_argument("--into", type=Path, default=_ROOT / "build" / "bench", help="directory for the samples")
    options = parser.parse_args()
    if options.draw:
        document = json.loads(options.draw.read_text())
    else:
        buffer = LogBuffer(options.adr_path, options.adr_medium)
        document = {"machine": this_machine(), "rounds": options.rounds}
        try:
            check_medium(buffer)
            with interrupt_once(), SlowDisk(options.disk) as disk:
                document["lines"] = measure(options.disk, disk, buffer, options.rounds, options.duration)
        except (ValueError, DirectoryError, MemberError, NoSlowDisk, PackageUnavailable) as error:
            print(f"bench-plots: {error}", file=sys.stderr)
            return 2
        options.into.mkdir(parents=True, exist_ok=True)
        path = options.into / "log-buffer.json"
        path.write_text(json.dumps(document, indent=1))
        print(f"samples in {path}")
    print(rate_table(document["lines"]))
    save(draw(document), options.images / "log-buffer.svg")
    return 0


if __name__ == "__main__":
    sys.exit(main())
