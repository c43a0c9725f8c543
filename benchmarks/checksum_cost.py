"""Measures the cost of checksums against 0.3.0, which has none, and the latency of puts during a scrub.

    python -m benchmarks.checksum_cost [--keys 100000] [--value-bytes 256] [--rounds 5]

Each round runs one member of each release in turn, interpreted and on tmpfs. Costs are the member's CPU time, which
other processes affect less than elapsed time. A ratio is the median of the rounds' ratios.
"""

from __future__ import annotations

import argparse
import sys
import time
from dataclasses import asdict
from functools import partial
from pathlib import Path
from statistics import median

from raftkv_node.adr.files import Files, write_document
from raftkv_node.bench import workloads
from raftkv_node.server.integrity import scrubber

from benchmarks.clusters import Cluster, RaftKVCluster, interrupt_on_sigterm
from benchmarks.load_generator import run_plan
from tests.support.server.processes import wait_until
from tools.releases import release

TMPFS = Path("/dev/shm")
COMMIT_SECONDS = 0.5
PUTS_PER_SECOND = 1000
LATENCY_PUTS = 3000


def costs(cluster: Cluster, keys: int, value_bytes: int) -> dict[str, float]:
    """Returns the costs of a member that starts empty, by row title."""
    (member,) = cluster.members
    load = partial(run_plan, cluster.target(), in_flight=200, value_bytes=value_bytes)

    def cpu_us(plan: workloads.LoadPlan, requests: int, existing_keys: int = keys) -> float:
        before = member.cpu_seconds()
        load(plan, requests=requests, existing_keys=existing_keys, new_per_mille=0 if existing_keys else 1000)
        time.sleep(COMMIT_SECONDS)
        return 1e6 * (member.cpu_seconds() - before) / requests

    found = {"put, µs": cpu_us(workloads.put(), keys, 0), "file, MB": cluster.database_bytes() / 1e6}
    member.stop()
    cluster.start()
    return found | {
        "restart, ms": 1000 * member.cpu_seconds(),
        "first read after the restart, µs": cpu_us(workloads.read(serializable=False, limit=1), keys // 4),
        "renewal, µs": cpu_us(workloads.cas(), keys // 2),
    }


def p99_us(cluster: Cluster, keys: int, scrubs: bool) -> float:
    """Restarts the member with or without a due scrub, and returns the p99 of puts at a fixed rate."""
    (member,) = cluster.members
    member.stop()
    progress = scrubber.Progress(created_at=0 if scrubs else time.time())
    write_document(Files(), member.data_dir / "backend" / scrubber.FILE_NAME, asdict(progress))
    cluster.start()
    result = run_plan(
        cluster.target(), workloads.put(), in_flight=20, requests=LATENCY_PUTS, existing_keys=keys, rate=PUTS_PER_SECOND
    )
    if "finished a scrub" in member.log_text():
        raise RuntimeError("the scrub ended during the measurement; increase --keys")
    return result.p99_us


def main() -> None:
    """Runs the benchmark and prints a Markdown table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    interrupt_on_sigterm()
    rounds = []
    for _ in range(args.rounds):
        with RaftKVCluster(1, TMPFS, TMPFS, binary=release("0.3.0").raftkv) as cluster:
            old = costs(cluster, args.keys, args.value_bytes)
        with RaftKVCluster(1, TMPFS, TMPFS) as cluster:
            wait_until("stored checksums", lambda: bool(cluster.members[0].metric("raftkv_checksums_stored")))
            new = costs(cluster, args.keys, args.value_bytes)
            for found in (old, new):
                found["p99 of puts without and with a scrub, µs"] = p99_us(cluster, args.keys, found is new)
        rounds.append((old, new))
        print({title: round(new[title] / old[title], 2) for title in old}, file=sys.stderr)
    print("| | without | with | ratio | range |\n| --- | ---: | ---: | ---: | ---: |")
    for title in rounds[0][0]:
        ratios = [new[title] / old[title] for old, new in rounds]
        values = " | ".join(f"{median(pair[side][title] for pair in rounds):.1f}" for side in (0, 1))
        print(f"| {title} | {values} | {median(ratios):.2f} | {min(ratios):.2f} to {max(ratios):.2f} |")


if __name__ == "__main__":
    main()
