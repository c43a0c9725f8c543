"""Measures RaftKV and etcd, and draws the results as charts.

The charts show puts per second and latency by number of clients, latency percentiles, latency by the cost of a disk
flush, and a timeline of a stall of all disks.

    make bench-plots                          measures (about eight minutes) and draws into build/bench
    python -m benchmarks.plots --draw FILE    redraws from saved measurements

The kinds of cluster alternate, and each is started fresh in each round. A point is the median over the rounds, and its
error bar is the spread. Slow and stalled disks are measured once.
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
import time
from dataclasses import replace
from pathlib import Path

from benchmarks.clusters import interrupt_on_sigterm
from benchmarks.compare_with_etcd import this_machine
from benchmarks.etcd_binary import etcd_directory, etcd_version
from benchmarks.slow_disk import NoSlowDisk, SlowDisk
from benchmarks.stages import STALL_AFTER_SECONDS, STALL_SECONDS, Session, Wanted, record_idle_cpus, run_through_stall
from benchmarks.svg import Axis, Line, chart
from benchmarks.target_types import Setup
from benchmarks.targets import COLUMNS
from tools import PackageUnavailable

_ROOT = Path(__file__).parents[1]
_COLUMNS = ("etcd", "adr", "disk", "etcd-nofsync")
_SLOW_COLUMNS = ("etcd-slow", "disk-slow", "adr-slow", "etcd-nofsync")
_FLUSH_MS = (0, 1, 2, 5, 10)
_FLUSH_PERCENTILES = (50.0, 99.0)
_FLUSH_CALLS = 6_000
_STALL_COLUMNS = ("etcd-slow", "disk-slow", "adr-slow", "etcd-nofsync")
_CLIENTS = {1: 800, 10: 5_000, 100: 20_000, 1000: 40_000}
"""Maps the number of calls in flight to the total number of calls."""
_PERCENTILES = (50.0, 75.0, 90.0, 95.0, 99.0, 99.9)
_OF_PERCENTILES = 100
"""The number of calls in flight for the percentile chart."""

Samples = dict[str, dict[str, list[dict[str, float]]]]
"""Puts per second and latency percentiles in milliseconds, by column and calls in flight, for each round."""


def _short(column: str) -> str:
    """Returns a cluster's title for charts in which all clusters use the same disk."""
    return COLUMNS[column].title.removesuffix(", slow disk")


def measure(setup: Setup, rounds: int, scale: float) -> Samples:
    """Measures puts with every number of clients, on every kind of cluster."""
    samples: Samples = {column: {str(clients): [] for clients in _CLIENTS} for column in _COLUMNS}
    for number in range(rounds):
        for column in _COLUMNS:
            print(f"round {number + 1} of {rounds}: {column}", file=sys.stderr, flush=True)
            with COLUMNS[column].make(setup) as cluster:
                record_idle_cpus(cluster)
                session = Session(cluster, Wanted(frozenset(), scale))
                session.fill(50_000)
                for clients, calls in _CLIENTS.items():
                    if clients == 1:
                        session.settle()  # exclude background work from the preceding puts
                    result = session.puts(clients, calls, seed=43 + clients)
                    latencies = result.outcome.all_latencies()
                    found = {f"{p:g}": latencies.percentile(p) / 1e6 for p in _PERCENTILES}
                    samples[column][str(clients)].append({"per_second": result.per_second, **found})
    return samples


FlushCosts = dict[str, dict[str, dict[str, float]]]
"""Latency percentiles in milliseconds, by column and by the delay added to each flush in milliseconds."""


def measure_flushes(setup: Setup) -> FlushCosts:
    """Measures puts with each added flush delay, on every kind of cluster."""
    costs: FlushCosts = {}
    for column in _SLOW_COLUMNS:
        print(f"flushes: {column}", file=sys.stderr, flush=True)
        with COLUMNS[column].make(setup) as cluster:
            session = Session(cluster, Wanted(frozenset()))
            session.fill(20_000)
            costs[column] = {}
            for milliseconds in _FLUSH_MS:
                with setup.slow_disk().flushes_take(milliseconds):
                    result = session.puts(_OF_PERCENTILES, _FLUSH_CALLS, seed=59 + milliseconds)
                latencies = result.outcome.all_latencies()
                costs[column][str(milliseconds)] = {f"{p:g}": latencies.percentile(p) / 1e6 for p in _FLUSH_PERCENTILES}
    return costs


def draw_flushes(costs: FlushCosts) -> str:
    """Returns the chart of latency percentiles by added flush delay."""
    lines = [
        Line(f"{_short(column)}, {p:g}%", [(float(ms), found[f"{p:g}"]) for ms, found in by_cost.items()])
        for column, by_cost in costs.items()
        for p in _FLUSH_PERCENTILES
    ]
    return chart(
        f"Put latency, five members, {_OF_PERCENTILES} in flight",
        Axis("added flush delay, milliseconds"),
        Axis("milliseconds", logarithmic=True),
        lines,
    )


TimeLines = dict[str, list[tuple[float, float]]]
"""Points by column: the time in seconds, and the slowest put of the preceding tenth of a second in milliseconds."""


def measure_stall(setup: Setup) -> TimeLines:
    """Measures one disk stall for each kind of cluster."""
    lines: TimeLines = {}
    for column in _STALL_COLUMNS:
        print(f"stall: {column}", file=sys.stderr, flush=True)
        with COLUMNS[column].make(setup) as cluster:
            seen = run_through_stall(cluster, Wanted(frozenset()), setup.slow_disk())
        intervals = seen.during.outcome.intervals
        lines[column] = [(one.at_seconds, one.max_ms) for one in intervals if one.calls]
    return lines


def draw_stall(lines: TimeLines) -> str:
    """Returns the chart of the timelines."""
    begin, end = STALL_AFTER_SECONDS, STALL_AFTER_SECONDS + STALL_SECONDS
    return chart(
        f"Five members at half load, all disks stalled from {begin:g} s to {end:g} s",
        Axis("seconds"),
        Axis("slowest put, milliseconds", logarithmic=True),
        [Line(_short(column), points) for column, points in lines.items()],
    )


def _line(title: str, at: list[float], samples: list[list[float]]) -> Line:
    points = [(x, statistics.median(values)) for x, values in zip(at, samples, strict=True)]
    return Line(title, points, [(min(values), max(values)) for values in samples])


def draw(samples: Samples) -> dict[str, str]:
    """Returns the charts by file name."""
    clients = [float(n) for n in _CLIENTS]

    def over_clients(figure: str) -> list[Line]:
        return [
            _line(COLUMNS[c].title, clients, [[one[figure] for one in samples[c][str(n)]] for n in _CLIENTS])
            for c in _COLUMNS
        ]

    places = [float(n) for n in range(len(_PERCENTILES))]
    percentiles = [
        _line(
            COLUMNS[c].title,
            places,
            [[one[f"{p:g}"] for one in samples[c][str(_OF_PERCENTILES)]] for p in _PERCENTILES],
        )
        for c in _COLUMNS
    ]
    names = [(place, f"{p:g}%") for place, p in zip(places, _PERCENTILES, strict=True)]
    in_flight = Axis("puts in flight", logarithmic=True)
    milliseconds = Axis("milliseconds", logarithmic=True)
    return {
        "bench-throughput.svg": chart(
            "Puts per second, five members", in_flight, Axis("puts/s"), over_clients("per_second")
        ),
        "bench-latency.svg": chart("Median put latency, five members", in_flight, milliseconds, over_clients("50")),
        "bench-percentiles.svg": chart(
            f"Put latency, five members, {_OF_PERCENTILES} in flight",
            Axis("percentile of the puts", names=names),
            milliseconds,
            percentiles,
        ),
    }


def main() -> int:
    """Measures, unless saved measurements are given, and draws the charts."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--draw", type=Path, help="file with the samples of an earlier run")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--scale", type=float, default=1.0, help="factor for call and key counts; below 1 for a trial run"
    )
    parser.add_argument("--disk", type=Path, help="directory on the regular disk (default: the temporary directory)")
    parser.add_argument("--images", type=Path, default=_ROOT / "build" / "bench", help="directory for the charts")
    parser.add_argument("--into", type=Path, default=_ROOT / "build" / "bench", help="directory for the samples")
    options = parser.parse_args()
    interrupt_on_sigterm()
    if options.draw:
        document = json.loads(options.draw.read_text())
    else:
        try:
            setup = Setup(etcd_directory(), options.disk)
        except (ValueError, PackageUnavailable) as error:
            print(f"bench-plots: {error}", file=sys.stderr)
            return 2
        document = {
            "machine": this_machine() | {"etcd": etcd_version(setup.etcd)},
            "clients": measure(setup, options.rounds, options.scale),
            "stall": {},
            "flushes": {},
        }
        try:
            with SlowDisk(options.disk) as slow:
                document["flushes"] = measure_flushes(replace(setup, slow=slow))
                document["stall"] = measure_stall(replace(setup, slow=slow))
        except NoSlowDisk as error:
            print(f"skipping the slow disk charts: {error}", file=sys.stderr)
        options.into.mkdir(parents=True, exist_ok=True)
        path = options.into / f"plots-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}.json"
        path.write_text(json.dumps(document, indent=1))
        print(f"samples in {path}")
    drawn = draw(document["clients"])
    if document["flushes"]:
        drawn["bench-flushes.svg"] = draw_flushes(document["flushes"])
    if document["stall"]:
        drawn["bench-stall.svg"] = draw_stall(document["stall"])
    options.images.mkdir(parents=True, exist_ok=True)
    for name, text in drawn.items():
        (options.images / name).write_text(text)
        print(options.images / name)
    return 0


if __name__ == "__main__":
    sys.exit(main())
