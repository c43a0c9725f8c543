"""Measures how long other clients wait while one client deletes many keys, on etcd and then on RaftKV.

    python -m benchmarks.large_delete [--keys 100000] [--size 1] [--rounds 3] [--folder /dev/shm]

Three clients, each with its own connection, repeat one request: a put, a linearizable read or a serializable read. Each
client's longest response time is recorded from the start of the deletion until one second after it returns. The output
shows the minimum and the median over the rounds, and the duration of the deletion.
"""

from __future__ import annotations

import argparse
import statistics
import threading
import time
from collections.abc import Callable
from pathlib import Path

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks.clusters import Cluster, EtcdCluster, RaftKVCluster, interrupt_on_sigterm
from benchmarks.etcd_binary import etcd_directory

PUTS_IN_TXN = 128
VALUE = bytes(256)
AFTER_SECONDS = 1.0
TIMEOUT_SECONDS = 60.0


def connect(cluster: Cluster) -> tuple[grpc.Channel, rpc_pb2_grpc.KVStub]:
    """Opens a separate connection to the leader."""
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
    channel = grpc.insecure_channel(cluster.endpoints(leader_only=True), options=options)
    return channel, rpc_pb2_grpc.KVStub(channel)


def fill(kv: rpc_pb2_grpc.KVStub, keys: int) -> None:
    """Writes keys under `d/`, named like those of a Kubernetes API server."""
    for first in range(0, keys, PUTS_IN_TXN):
        names = [b"d/pods/namespace-%d/pod-%08d" % (at % 97, at) for at in range(first, min(first + PUTS_IN_TXN, keys))]
        puts = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=name, value=VALUE)) for name in names]
        kv.Txn(rpc_pb2.TxnRequest(success=puts), timeout=TIMEOUT_SECONDS)


class Other:
    """A client that repeats one request and records the longest time until it succeeds."""

    def __init__(self, cluster: Cluster, request: Callable[[rpc_pb2_grpc.KVStub], object]) -> None:
        self._channel, self._kv = connect(cluster)
        self._request = request
        self._ended = threading.Event()
        self.longest_seconds = 0.0
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        while not self._ended.is_set():
            began = time.monotonic()
            while not self._succeeds() and not self._ended.is_set():
                pass
            self.longest_seconds = max(self.longest_seconds, time.monotonic() - began)

    def _succeeds(self) -> bool:
        """Sends the request once. A server that blocks for longer than its request timeout rejects it."""
        try:
            self._request(self._kv)
        except grpc.RpcError as error:
            if error.details() != "etcdserver: request timed out":
                raise
            return False
        return True

    def end(self) -> float:
        """Stops the client. Returns its longest response time since `longest_seconds` was reset."""
        self._ended.set()
        self._thread.join()
        self._channel.close()
        return self.longest_seconds


REQUESTS: dict[str, Callable[[rpc_pb2_grpc.KVStub], object]] = {
    "put": lambda kv: kv.Put(rpc_pb2.PutRequest(key=b"other", value=VALUE), timeout=TIMEOUT_SECONDS),
    "read": lambda kv: kv.Range(rpc_pb2.RangeRequest(key=b"other"), timeout=TIMEOUT_SECONDS),
    "serializable read": lambda kv: kv.Range(
        rpc_pb2.RangeRequest(key=b"other", serializable=True), timeout=TIMEOUT_SECONDS
    ),
}


def measure(cluster: Cluster, keys: int) -> dict[str, float]:
    """Runs one deletion. Returns the waiting times in seconds, by kind of request."""
    channel, kv = connect(cluster)
    fill(kv, keys)
    time.sleep(AFTER_SECONDS)
    others = {name: Other(cluster, request) for name, request in REQUESTS.items()}
    time.sleep(AFTER_SECONDS)
    for other in others.values():
        other.longest_seconds = 0.0
    began = time.monotonic()
    answer = kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"d/", range_end=b"d0"), timeout=TIMEOUT_SECONDS)
    found = {"the deletion": time.monotonic() - began}
    time.sleep(AFTER_SECONDS)
    found.update({name: other.end() for name, other in others.items()})
    channel.close()
    if answer.deleted != keys:
        raise RuntimeError(f"{answer.deleted} keys were deleted, not {keys}")
    return found


def main() -> None:
    """Runs the benchmark and prints the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--size", type=int, default=1, help="number of members")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--folder", type=Path, help="parent of the data directories")
    chosen = parser.parse_args()
    interrupt_on_sigterm()
    kinds: dict[str, Callable[[], Cluster]] = {
        "etcd": lambda: EtcdCluster(chosen.size, etcd_directory(), chosen.folder),
        "RaftKV": lambda: RaftKVCluster(chosen.size, chosen.folder),
    }
    seconds: dict[str, list[dict[str, float]]] = {kind: [] for kind in kinds}
    for _ in range(chosen.rounds):
        for kind, make in kinds.items():
            with make() as cluster:
                seconds[kind].append(measure(cluster, chosen.keys))
    print(f"| {chosen.keys:,} keys, ms, shortest / median | " + " | ".join(seconds["etcd"][0]) + " |")
    print("| --- |" + " ---: |" * len(seconds["etcd"][0]))
    for kind, rounds in seconds.items():
        cells = []
        for name in rounds[0]:
            values = [1000 * one[name] for one in rounds]
            cells.append(f"{min(values):.0f} / {statistics.median(values):.0f}")
        print(f"| {kind} | " + " | ".join(cells) + " |")


if __name__ == "__main__":
    main()
