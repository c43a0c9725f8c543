"""Measures how a flood and a full quota affect the others of 20 tenants, on etcd and on RaftKV in the same run.

    python -m benchmarks.tenants [--seconds 10] [--flood puts] [--server RaftKV]

`tests/kubernetes/tenants.py` describes the tenants. Each row compares a phase with all tenants to a phase without the
flooder, or to the flooder alone. The targets are a p99 within three times the quiet value, no errors, and at least half
of the flooder's solo rate. Both servers write their logs to disk. etcd has no quotas per prefix.

The flooder's load generator runs with the scheduling policy SCHED_IDLE, as in `benchmarks.fairness`. The members, the
API server and the other tenants compete for this machine's CPUs.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Sequence
from pathlib import Path

from benchmarks.clusters import interrupt_on_sigterm
from benchmarks.etcd_binary import etcd_directory
from benchmarks.fairness import MAX_P99_RATIO, MIN_FLOOD_SHARE
from tests.kubernetes.tenants import FILLER, FLOODS, KUBERNETES, STEADY, Phase, Tenants, hosted_tenants

SERVERS = ("etcd", "RaftKV")
WARM_UP_SECONDS = 2.0
"""Time in which the API server finishes its start-up work and the tenants connect. It is not measured."""


def p99_milliseconds(phase: Phase) -> dict[str, float]:
    """Returns the 99th percentile of the write latency of each group of well-behaved tenants."""

    def of(tenants: Sequence[str]) -> float:
        latencies = sorted(latency for tenant in tenants for latency in phase.latencies[tenant])
        return 1000 * latencies[len(latencies) * 99 // 100] if latencies else float("inf")

    return {
        "100 puts a second, p99 in ms": 1000 * phase.measured["percentiles_seconds"]["99"],
        f"{len(STEADY)} slow writers, p99 in ms": of(STEADY),
        "Kubernetes API server, p99 in ms": of((KUBERNETES,)),
    }


def measure(tenants: Tenants, server: str, floods: Sequence[str], seconds: float) -> None:
    """Runs the phases on one server, and prints their rows."""

    def errors() -> int:
        return sum(len(tenants.writes[tenant].errors) for tenant in (KUBERNETES, *STEADY))

    def print_row(flood: str, figure: str, baseline: float, contended: float, met: bool) -> None:
        ratio = f"{contended / baseline:.2f}" if baseline else ""
        cells = (server, flood, figure, f"{baseline:,.1f}", f"{contended:,.1f}", ratio, "met" if met else "missed")
        print(f"| {' | '.join(cells)} |", flush=True)

    tenants.flood_wrapper = ("chrt", "--idle", "0")
    tenants.quiet(WARM_UP_SECONDS)
    quiet = p99_milliseconds(tenants.quiet(seconds))
    for flood in floods:
        solo_rate = tenants.flood_alone(flood, seconds / 2)["per_second"]
        errors_before = errors()
        contended = tenants.contended(flood, seconds)
        for figure, p99 in p99_milliseconds(contended).items():
            print_row(flood, figure, quiet[figure], p99, p99 <= MAX_P99_RATIO * quiet[figure])
        rate = contended.flooder["per_second"]
        print_row(flood, "flooder, requests a second", solo_rate, rate, rate >= MIN_FLOOD_SHARE * solo_rate)
        failed = errors() - errors_before + contended.measured["errors"]
        print_row(flood, "errors of well-behaved tenants", 0, failed, not failed)


def main() -> None:
    """Prints a Markdown table for all servers."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=10.0, help="duration of a phase with the other tenants")
    parser.add_argument("--flood", choices=FLOODS, action="append", help="kind of flood (default: each in turn)")
    parser.add_argument("--server", choices=SERVERS, action="append", help="server to measure (default: each in turn)")
    options = parser.parse_args()
    interrupt_on_sigterm()
    binaries = {server: etcd_directory() / "etcd" if server == "etcd" else None for server in options.server or SERVERS}
    print("| server | flood | figure | baseline | contended | ratio | target |")
    print("| --- | --- | --- | ---: | ---: | ---: | --- |")
    rejected: list[str] = []
    for server, etcd in binaries.items():
        with (
            tempfile.TemporaryDirectory(prefix="tenants-") as directory,
            hosted_tenants(Path(directory), "disk", etcd) as tenants,
        ):
            measure(tenants, server, options.flood or list(FLOODS), options.seconds)
            rejected.append(f"{len(tenants.writes[FILLER].errors)} on {server}")
    print(f"\nRejected writes of the tenant that fills its quota: {', '.join(rejected)}.")


if __name__ == "__main__":
    main()
