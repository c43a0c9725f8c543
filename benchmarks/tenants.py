"""Measures how a flood and a full quota affect the other tenants of a cluster with 20 tenants.

    python -m benchmarks.tenants [--seconds 30] [--flood puts]

`tests/kubernetes/tenants.py` describes the tenants. Each row compares a phase with all tenants to a phase without the
flooder, or to the flooder alone. The targets are a p99 within three times the quiet value, no errors, and at least half
of the flooder's solo rate. The members, the API server and the load generators share this machine's CPUs, so the ratios
include their competition for CPU time unless the machine has about eight idle cores.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Sequence
from pathlib import Path

from benchmarks.clusters import end_as_interrupted
from tests.kubernetes.tenants import FILLER, FLOODS, KUBERNETES, STEADY, Phase, hosted_tenants

MAX_P99_RATIO, MIN_RATE_RATIO = 3.0, 0.5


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


def print_row(flood: str, figure: str, baseline: float, contended: float, met: bool) -> None:
    ratio = f"{contended / baseline:.2f}" if baseline else ""
    print(f"| {flood} | {figure} | {baseline:,.1f} | {contended:,.1f} | {ratio} | {'met' if met else 'missed'} |")


def main() -> None:
    """Runs the phases and prints a Markdown table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=30.0, help="duration of each phase")
    parser.add_argument("--flood", choices=FLOODS, action="append", help="kind of flood (default: each in turn)")
    options = parser.parse_args()
    end_as_interrupted()
    with tempfile.TemporaryDirectory(prefix="tenants-") as folder, hosted_tenants(Path(folder)) as tenants:

        def errors() -> int:
            return sum(len(tenants.writes[tenant].errors) for tenant in (KUBERNETES, *STEADY))

        print("| flood | figure | baseline | contended | ratio | target |\n| --- | --- | ---: | ---: | ---: | --- |")
        for flood in options.flood or FLOODS:
            quiet = p99_milliseconds(tenants.quiet(options.seconds))
            solo_rate = tenants.flood_alone(flood, options.seconds)["per_second"]
            errors_before = errors()
            contended = tenants.contended(flood, options.seconds)
            for figure, p99 in p99_milliseconds(contended).items():
                print_row(flood, figure, quiet[figure], p99, p99 <= MAX_P99_RATIO * quiet[figure])
            rate = contended.flooder["per_second"]
            print_row(flood, "flooder, requests a second", solo_rate, rate, rate >= MIN_RATE_RATIO * solo_rate)
            failed = errors() - errors_before + contended.measured["errors"]
            print_row(flood, "errors of well-behaved tenants", 0, failed, not failed)
        print(f"\nThe full quota rejected {len(tenants.writes[FILLER].errors)} writes.")


if __name__ == "__main__":
    main()
