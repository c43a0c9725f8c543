"""Measures how long a fourth member takes to catch up with three that hold many keys, and the effect on clients.

    python -m benchmarks.add_member [--keys 100000] [--value-bytes 256]

The log is kept short (`--log-retention-entries`), so the new member needs a snapshot. One client sends sequential puts
throughout. Its latencies during the snapshot transfer are compared with those before it. The result is one JSON line.
"""

from __future__ import annotations

import argparse
import json
import tempfile
import threading
import time
from pathlib import Path

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.machine import memory_bytes
from tests.support.server.processes import NodeProcess, channel, cluster, free_ports, wait_until

SHORT_LOG = ("--minimum-durability", "process", "--log-retention-entries", "500", "--log-retention-bytes", "1Mi")
PUTS_PER_TXN = 100
STEADY_SECONDS = 5.0
SAMPLE_SECONDS = 0.02


def fill(node: NodeProcess, keys: int, value_bytes: int) -> None:
    """Writes all keys, many per transaction."""
    value = bytes(value_bytes)
    with channel(node.endpoint) as connection:
        stub = rpc_pb2_grpc.KVStub(connection)
        for first in range(0, keys, PUTS_PER_TXN):
            puts = [
                rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"key/%08d" % number, value=value))
                for number in range(first, min(first + PUTS_PER_TXN, keys))
            ]
            stub.Txn(rpc_pb2.TxnRequest(success=puts), timeout=30)


def metric(node: NodeProcess, name: str) -> float:
    """The sum of a metric over its labels."""
    lines = node.get("/metrics")[1].splitlines()
    return sum(float(line.rsplit(" ", 1)[1]) for line in lines if line.split("{")[0].split(" ")[0] == name)


def resident_bytes(node: NodeProcess) -> int:
    """Returns a process's anonymous memory, which excludes mapped files and log buffers."""
    assert node.process is not None
    return memory_bytes(node.process.pid, "RssAnon")


class Putter:
    """A client that sends sequential puts and records the start time and duration of each."""

    def __init__(self, endpoint: str) -> None:
        self.taken: list[tuple[float, float]] = []
        self._endpoint = endpoint
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def _run(self) -> None:
        with channel(self._endpoint) as connection:
            stub = rpc_pb2_grpc.KVStub(connection)
            while not self._ended.is_set():
                began = time.monotonic()
                stub.Put(rpc_pb2.PutRequest(key=b"other", value=b"x" * 64), timeout=30)
                self.taken.append((began, time.monotonic() - began))

    def __enter__(self) -> Putter:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def between(self, start: float, end: float) -> dict[str, float]:
        """Returns the count and the latencies, in milliseconds, of the puts that started in an interval."""
        found = sorted(seconds for began, seconds in self.taken if start <= began < end)
        if not found:
            return {"puts": 0}
        shares = {"p50_ms": 0.5, "p99_ms": 0.99, "max_ms": 1.0}
        at = {name: found[min(len(found) - 1, int(len(found) * share))] * 1000 for name, share in shares.items()}
        return {"puts": len(found), **{name: round(value, 2) for name, value in at.items()}}


def join(leader: NodeProcess, directory: Path) -> NodeProcess:
    """Adds a fourth member as a learner and starts it."""
    joiner = NodeProcess("n4", directory, *free_ports(2))
    with channel(leader.endpoint) as connection:
        stub = rpc_pb2_grpc.ClusterStub(connection)
        request = rpc_pb2.MemberAddRequest(peerURLs=[joiner.peer_url], isLearner=True)
        answer = stub.MemberAdd(request, timeout=30)
    known = [f"{one.name}={one.peerURLs[0]}" for one in answer.members if one.name]
    joiner.arguments = [
        *("--initial-cluster-state", "existing"),
        *("--initial-cluster", ",".join([*known, f"n4={joiner.peer_url}"])),
        *SHORT_LOG,
    ]
    joiner.start()
    return joiner


def measure(keys: int, value_bytes: int, root: Path) -> dict[str, object]:
    """Runs the benchmark and returns its results."""
    with cluster(root, 3, "adr", SHORT_LOG) as started:
        leader = started.leader()
        fill(leader, keys, value_bytes)
        with Putter(leader.endpoint) as putter:
            began_steady = time.monotonic()
            time.sleep(STEADY_SECONDS)
            memory_before = peak = resident_bytes(leader)
            began = time.monotonic()
            joiner = join(leader, root / "n4")
            started.members.append(joiner)
            applied = 0.0
            while not applied or applied < metric(leader, "etcd_server_proposals_applied_total") - PUTS_PER_TXN:
                peak = max(peak, resident_bytes(leader))
                applied = metric(joiner, "etcd_server_proposals_applied_total")
                time.sleep(SAMPLE_SECONDS)
            caught_up = time.monotonic()
            wait_until("snapshot", lambda: metric(joiner, "etcd_snap_db_save_total_duration_seconds_count") >= 1)
        before, during = putter.between(began_steady, began), putter.between(began, caught_up)
        return {
            "keys": keys,
            "value_bytes": value_bytes,
            "snapshot_bytes": int(metric(joiner, "raftkv_snapshot_received_bytes_total")),
            "caught_up_seconds": round(caught_up - began, 2),
            "leader_memory_before_mib": memory_before >> 20,
            "leader_memory_peak_mib": peak >> 20,
            "before": before,
            "during": during,
            "p99_ratio": round(during["p99_ms"] / before["p99_ms"], 2),
        }


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--value-bytes", type=int, default=256)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        print(json.dumps(measure(arguments.keys, arguments.value_bytes, Path(directory))))


if __name__ == "__main__":
    main()
