"""Breaks down a put's latency into the stages that the leader measures, and reports the members' CPU time.

    python -m benchmarks.put_latency [--size 5] [--folder /dev/shm]

Five members run with log buffers on tmpfs. The load is one client, then 100 and 1,000 puts in flight, from the same
machine. The client's latency exceeds the sum of the stages by the time spent in sockets, wake-ups and waiting for a
CPU.
"""

from __future__ import annotations

import argparse
import re
from dataclasses import dataclass
from pathlib import Path

from raftkv_node.bench import workloads
from raftkv_node.server.metrics.counters import STAGES

from benchmarks.clusters import RaftKVCluster, interrupt_on_sigterm
from benchmarks.load_generator import run_plan
from benchmarks.stages import record_idle_cpus, wait_until_idle
from tests.support.server.processes import NodeProcess

KEYS = 50_000
_SAMPLE = re.compile(r'^raftkv_commit_duration_seconds_sum\{.*?stage="(\w+)".*?\} (\S+)$', flags=re.MULTILINE)
_TURNS = re.compile(r"^raftkv_turns_total (\S+)$", flags=re.MULTILINE)


@dataclass(frozen=True)
class Sample:
    """A sample of the members' cumulative counters."""

    stages: dict[str, float]
    cpu: dict[str, float]
    turns: dict[str, float]


def take_sample(cluster: RaftKVCluster, leader: NodeProcess) -> Sample:
    """Takes a sample. CPU time is read first, to exclude the cost of serving this sample's metrics pages."""
    cpu = {member.name: member.cpu_seconds() for member in cluster.members}
    pages = {member.name: member.get("/metrics")[1] for member in cluster.members}
    sums = {stage: float(value) for stage, value in _SAMPLE.findall(pages[leader.name])}
    turns = {name: float(_TURNS.findall(page)[0]) for name, page in pages.items()}
    return Sample(sums, cpu, turns)


def measure(cluster: RaftKVCluster, in_flight: int, calls: int) -> None:
    """Runs one load and prints its rows."""
    leader = cluster.leader()
    before = take_sample(cluster, leader)
    result = run_plan(
        cluster.target(leader_only=True),
        workloads.put(),
        in_flight=in_flight,
        requests=calls,
        existing_keys=KEYS,
        new_per_mille=500,
        seed=in_flight,
    )
    after = take_sample(cluster, leader)
    per_put = {stage: (after.stages[stage] - before.stages[stage]) / calls * 1e6 for stage in STAGES}
    used = {name: (after.cpu[name] - before.cpu[name]) / calls * 1e6 for name in after.cpu}
    turns = {name: (after.turns[name] - before.turns[name]) / calls for name in after.turns}
    followers = [name for name in used if name != leader.name]
    print(f"{in_flight} in flight: {result.per_second:,.0f} puts/s, mean {result.mean_us:,.0f} us at the client")
    print("  stages, us: " + ", ".join(f"{stage} {per_put[stage]:.0f}" for stage in STAGES), end="; ")
    print(f"total {sum(per_put.values()):.0f}")
    print(f"  leader:     {used[leader.name]:.0f} us of CPU time and {turns[leader.name]:.2f} turns per put")
    mean_used = sum(used[name] for name in followers) / len(followers)
    mean_turns = sum(turns[name] for name in followers) / len(followers)
    print(f"  follower:   {mean_used:.0f} us and {mean_turns:.2f} turns; all: {sum(used.values()):.0f} us", flush=True)


def main() -> None:
    """Runs the benchmark and prints the results."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--size", type=int, default=5, help="number of members")
    parser.add_argument("--folder", type=Path, default=Path("/dev/shm"), help="directory for the log buffers")
    options = parser.parse_args()
    interrupt_on_sigterm()
    with RaftKVCluster(options.size, adr_directory=options.folder) as cluster:
        record_idle_cpus(cluster)
        target = cluster.target(leader_only=True)
        run_plan(target, workloads.put(), in_flight=1000, requests=KEYS, existing_keys=0, new_per_mille=1000)
        run_plan(target, workloads.put(), in_flight=1, requests=1000, existing_keys=KEYS)
        wait_until_idle(cluster)  # exclude background work from the preceding puts
        for in_flight, calls in ((1, 5_000), (100, 60_000), (1000, 120_000)):
            measure(cluster, in_flight, calls)


if __name__ == "__main__":
    main()
