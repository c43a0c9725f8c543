"""etcd3gw watches concurrent writers while the leader is killed: ``make clients ONLY=etcd3gw-watch``.

python -m tests.interop.applications.concurrent_watch DIRECTORY
"""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.interop.applications.applications import running
from tests.interop.applications.suites import ETCD3GW
from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, channel, cluster

WRITERS = 4
PUTS_PER_WRITER = 200


def put(store: Cluster, key: str, value: str) -> None:
    """Writes a key through any running member, and retries during an election."""

    def succeeds() -> bool:
        with channel(next(one for one in store.members if one.running).endpoint) as connection:
            try:
                request = rpc_pb2.PutRequest(key=key.encode(), value=value.encode())
                rpc_pb2_grpc.KVStub(connection).Put(request, timeout=10)
            except grpc.RpcError:
                return False
        return True

    wait_until(f"put of {key}", succeeds)


def read_prefix(store: Cluster, prefix: str) -> rpc_pb2.RangeResponse:
    request = rpc_pb2.RangeRequest(key=prefix.encode(), range_end=prefix.encode() + b"\xff")
    with channel(store.leader().endpoint, ("grpc.max_receive_message_length", -1)) as connection:
        return rpc_pb2_grpc.KVStub(connection).Range(request, timeout=60)


def etcd3gw_watch(directory: Path, store: Cluster) -> None:
    """etcd3gw receives every event of concurrent writers. It never reconnects, so it watches a follower."""
    leader = store.leader()
    follower = next(one for one in store.members if one is not leader)

    def write(writer: int) -> None:
        for number in range(PUTS_PER_WRITER):
            if (writer, number) == (0, PUTS_PER_WRITER // 2):
                leader.kill()
            put(store, f"watched/{writer}/{number}", "x" * (10 if number % 10 else 13_000 * (writer + 1)))

    script = Path(__file__).with_name("etcd3gw_watcher.py")
    with running(directory, ETCD3GW.python, script, str(follower.client_port), "watched/") as (_, output):
        put(store, "watched/first", "x")
        wait_until("first event", lambda: bool(output.read_text()))
        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(write, range(WRITERS)))
        stored = read_prefix(store, "watched/")
        revisions = range(2, stored.header.revision + 1)  # A retried put may have been applied twice.
        wait_until("last event", lambda: output.read_text().count("\n") >= len(revisions))
        events = [tuple(map(int, line.split())) for line in output.read_text().splitlines()]
        assert [revision for revision, _ in events] == list(revisions)
        assert {(kv.mod_revision, len(kv.value)) for kv in stored.kvs} <= set(events)


if __name__ == "__main__":
    with cluster(Path(sys.argv[1]), 3, "adr") as members:
        etcd3gw_watch(Path(sys.argv[1]), members)
    print("    passed")
