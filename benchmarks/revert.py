"""Measures the time and memory of `raftkv revert`, which returns all keys of a snapshot to an empty cluster.

    python -m benchmarks.revert [--keys 100000 1000000] [--folder /var/tmp]

The cluster has three members in disk mode, and the values have 256 bytes. The targets are 100,000 keys within a
minute, and the same memory for ten times as many. A restore of the same snapshot is measured for comparison.
"""

from __future__ import annotations

import argparse
from pathlib import Path
from tempfile import TemporaryDirectory

from raftkv_node.pb import rpc_pb2

from benchmarks.clusters import interrupt_on_sigterm
from benchmarks.snapshot_restore import make, run
from tests.support.server.processes import RAFTKV, cluster
from tests.support.server.users import Client

VALUE_BYTES = 256


def measure(directory: Path, keys: int) -> str:
    """Returns one row of the table."""
    snapshot = directory / "snapshot.db"
    make(snapshot, keys, VALUE_BYTES)
    *_, restore_mib = run(RAFTKV, "snapshot", "restore", snapshot, "--data-dir", directory / "restored")
    with cluster(directory, 3, "disk") as three:
        seconds, cpu_seconds, revert_mib = run(
            *(RAFTKV, "revert", "", "--allow-empty-prefix", "--allow-other-cluster", "--from", snapshot, "--apply"),
            *("--plan", directory / "plan", "--endpoints", ",".join(member.endpoint for member in three.members)),
        )
        count = Client(three.leader()).kv.Range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)).count
    if count != keys:
        raise SystemExit(f"the cluster has {count:,} keys instead of {keys:,}")
    return f"| {keys:,} | {seconds:.1f} s | {cpu_seconds:.1f} s | {revert_mib:.0f} MiB | {restore_mib:.0f} MiB |"


def main() -> None:
    """Runs the benchmark and prints a Markdown table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--folder", type=Path, default=Path("/var/tmp"))
    chosen = parser.parse_args()
    interrupt_on_sigterm()
    print("| keys | revert time | CPU time | memory | restore memory |\n| ---: | ---: | ---: | ---: | ---: |")
    for keys in chosen.keys:
        with TemporaryDirectory(dir=chosen.folder) as directory:
            print(measure(Path(directory), keys), flush=True)


if __name__ == "__main__":
    main()
