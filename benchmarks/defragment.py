"""Measures how long clients wait during a defragmentation, and how much it reclaims, for etcd and RaftKV.

    python -m benchmarks.defragment [--megabytes 1500] [--kept-percent 5] [--folder DIR]

One member is filled with 12 KB values. Most of them are deleted and compacted. While Defragment runs, three clients
repeat a put, a linearizable read and a serializable read. The table shows the longest response time of each.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Callable
from pathlib import Path

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks.clusters import Cluster, EtcdCluster, RaftKVCluster, interrupt_on_sigterm
from benchmarks.etcd_binary import etcd_directory
from benchmarks.large_delete import REQUESTS, Other, connect

VALUE_BYTES = 12_000
PUTS_IN_TXN = 100
TIMEOUT_SECONDS = 3600.0
SETTLE_SECONDS = 1.0


def measure(cluster: Cluster, megabytes: int, kept_percent: int) -> dict[str, float]:
    """Runs one defragmentation, and returns the measurements by column title."""
    channel, kv = connect(cluster)
    maintenance = rpc_pb2_grpc.MaintenanceStub(channel)
    batches = max(megabytes * 1_000_000 // (VALUE_BYTES * PUTS_IN_TXN), 1)
    for batch in range(batches):
        keys = [b"%s/%d/%d" % (b"kept" if at < kept_percent else b"deleted", batch, at) for at in range(PUTS_IN_TXN)]
        puts = [rpc_pb2.PutRequest(key=key, value=os.urandom(VALUE_BYTES)) for key in keys]
        request = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put) for put in puts])
        kv.Txn(request, timeout=TIMEOUT_SECONDS)
    deleted = kv.DeleteRange(
        rpc_pb2.DeleteRangeRequest(key=b"deleted/", range_end=b"deleted0"), timeout=TIMEOUT_SECONDS
    )
    kv.Compact(rpc_pb2.CompactionRequest(revision=deleted.header.revision, physical=True), timeout=TIMEOUT_SECONDS)
    others = {name: Other(cluster, request) for name, request in REQUESTS.items()}
    time.sleep(SETTLE_SECONDS)
    before = maintenance.Status(rpc_pb2.StatusRequest(), timeout=TIMEOUT_SECONDS)
    for other in others.values():
        other.longest_seconds = 0.0
    began = time.monotonic()
    maintenance.Defragment(rpc_pb2.DefragmentRequest(), timeout=TIMEOUT_SECONDS)
    found = {"duration, ms": 1000 * (time.monotonic() - began)}
    found.update({f"longest {name}, ms": 1000 * other.end() for name, other in others.items()})
    after = maintenance.Status(rpc_pb2.StatusRequest(), timeout=TIMEOUT_SECONDS)
    channel.close()
    live_bytes = batches * kept_percent * VALUE_BYTES
    return found | {"before, MB": before.dbSize / 1e6, "after, MB": after.dbSize / 1e6, "live, MB": live_bytes / 1e6}


def main() -> None:
    """Runs the benchmark and prints a Markdown table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--megabytes", type=int, default=1500, help="data to write; must fit the default quota of 2 GiB"
    )
    parser.add_argument("--kept-percent", type=int, default=5, choices=range(101), metavar="0-100")
    parser.add_argument("--folder", type=Path, help="parent of the data directories")
    args = parser.parse_args()
    interrupt_on_sigterm()
    kinds: dict[str, Callable[[], Cluster]] = {
        "etcd": lambda: EtcdCluster(1, etcd_directory(), args.folder),
        "RaftKV": lambda: RaftKVCluster(1, args.folder),
    }
    results = {}
    for kind, make in kinds.items():
        with make() as cluster:
            results[kind] = measure(cluster, args.megabytes, args.kept_percent)
    print("| | " + " | ".join(results["etcd"]) + " |")
    print("| --- |" + " ---: |" * len(results["etcd"]))
    for kind, found in results.items():
        print(f"| {kind} | " + " | ".join(f"{value:.0f}" for value in found.values()) + " |")


if __name__ == "__main__":
    main()
