"""Compares puts on clusters that run at the same time: etcd without fsync, interpreted RaftKV and compiled RaftKV.

    make compiled && python benchmarks/compare_builds.py [--rounds 20]
    python -m benchmarks.compare_builds --kinds previous,interpreted,previous [--in-flight 1000]
    python -m benchmarks.compare_builds --kinds /tmp/before,compiled,/tmp/before --renewals --in-flight 1000

The previous release is built from git history without compilation, so compare it with the interpreted modules. A
directory must be a copy of `build/compiled`. `--renewals` sends compare-and-put requests, as Kubernetes does.

A machine's speed can change from minute to minute, which distorts consecutive measurements. Here all clusters stay up
and receive bursts of puts in rotation. A ratio is the median of the per-round ratios. Data and log buffers are on
tmpfs. All processes share the CPU caches, so each result is worse than for one cluster alone. The last cluster is
identical to the second, so the difference between their ratios shows the noise.
"""

from __future__ import annotations

import argparse
import os
import statistics
import sys
from contextlib import ExitStack
from pathlib import Path

from raftkv_node.bench import workloads

from benchmarks.clusters import Cluster, EtcdCluster, RaftKVCluster, interrupt_on_sigterm
from benchmarks.etcd_binary import etcd_directory
from benchmarks.load_generator import run_plan
from benchmarks.stages import record_idle_cpus, wait_until_idle
from tools.releases import PREVIOUS, release

KEYS = 50_000
BURST = 1_000
TMPFS = Path("/dev/shm")
COMPILED = Path(__file__).parents[1] / "build" / "compiled"
KINDS = ("etcd", "interpreted", "compiled", "interpreted")


def started(kind: str, stack: ExitStack) -> Cluster:
    """Starts a five-member cluster of the given kind and fills it with keys."""
    os.environ.pop("PYTHONPATH", None)
    made: Cluster
    if kind == "etcd":
        binaries = etcd_directory()
        made = EtcdCluster(5, binaries, TMPFS, ("--unsafe-no-fsync",))
    elif kind == "previous":
        made = RaftKVCluster(5, TMPFS, TMPFS, binary=release(PREVIOUS).raftkv)
    else:
        made = RaftKVCluster(5, TMPFS, TMPFS)
    if kind == "compiled" or "/" in kind:
        os.environ["PYTHONPATH"] = str(COMPILED) if kind == "compiled" else kind
    cluster = stack.enter_context(made)
    os.environ.pop("PYTHONPATH", None)
    record_idle_cpus(cluster)
    target = cluster.target(leader_only=True)
    run_plan(target, workloads.put(), in_flight=1000, requests=KEYS, existing_keys=0, new_per_mille=1000)
    run_plan(target, workloads.put(), in_flight=1, requests=2 * BURST, existing_keys=KEYS)
    return cluster


FIGURES = ("us per call", "CPU of all members, us", "leader", "leader's busiest thread", "mean follower")


def burst(cluster: Cluster, seed: int, in_flight: int, renewals: bool) -> list[float]:
    """Returns `FIGURES`: the mean interval between calls and the CPU time per call, in microseconds."""
    leader = cluster.leader()
    before, threads = [member.cpu_seconds() for member in cluster.members], leader.thread_seconds()
    calls = BURST if in_flight == 1 else 20 * BURST
    target = cluster.target(leader_only=True)
    plan, new = (workloads.cas(), 0) if renewals else (workloads.put(), 500)
    result = run_plan(
        target, plan, in_flight=in_flight, requests=calls, existing_keys=KEYS, new_per_mille=new, seed=seed
    )
    used = [member.cpu_seconds() - then for member, then in zip(cluster.members, before, strict=True)]
    leading = used[cluster.members.index(leader)]
    busiest = max(now - threads.get(thread, 0.0) for thread, now in leader.thread_seconds().items())
    following = (sum(used) - leading) / (len(used) - 1)
    return [1e6 / result.per_second, *(each / calls * 1e6 for each in (sum(used), leading, busiest, following))]


def main() -> None:
    """Runs the benchmark and prints a Markdown table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument(
        "--kinds", default=",".join(KINDS), help="etcd, interpreted, compiled, an earlier release, or a directory"
    )
    parser.add_argument("--in-flight", type=int, default=1)
    parser.add_argument("--renewals", action="store_true", help="send compare-and-put requests instead of puts")
    chosen = parser.parse_args()
    kinds = chosen.kinds.split(",")
    interrupt_on_sigterm()
    if "compiled" in kinds and not any((COMPILED / "raftkv_node" / "raft").glob("core.*.so")):
        sys.exit("the compiled build is missing; run `make compiled`")
    with ExitStack() as stack:
        clusters = [started(kind, stack) for kind in kinds]
        for cluster in clusters:
            wait_until_idle(cluster)
        seen = [
            [burst(cluster, seed, chosen.in_flight, chosen.renewals) for cluster in clusters]
            for seed in range(chosen.rounds)
        ]
    columns = [*FIGURES, *(f"{one}, ratio to first row" for one in FIGURES)]
    print(f"| {chosen.in_flight} in flight | {' | '.join(columns)} |")
    print(f"| --- |{' ---: |' * len(columns)}")
    for at, kind in enumerate(kinds):
        figures = [statistics.median(one[at][figure] for one in seen) for figure in range(len(FIGURES))]
        ratios = [statistics.median(one[at][figure] / one[0][figure] for one in seen) for figure in range(len(FIGURES))]
        print(f"| {kind} | {' | '.join([f'{one:,.1f}' for one in figures] + [f'{one:.2f}x' for one in ratios])} |")


if __name__ == "__main__":
    main()
