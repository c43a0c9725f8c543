"""Runs many Python clients in a pod, each with its own connection. `clients.go` has the same flags and output.

The kinds are `plain` (grpcio without options or a lease), `grpcio` (with the guide's options) and `raftkv` (RaftKV's
client with its defaults, a lease and a lock).
"""

from __future__ import annotations

import argparse
import json
import signal
import threading
import time
import uuid
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import raftkv_client
from grpcio_example import OPTIONS, Session
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

BINDING = "/bindings/demo"
PUT_INTERVAL_SECONDS = {"plain": 0.1, "grpcio": 0.5, "raftkv": 0.5}
REOPEN_SECONDS = 0.5
OWN_CONNECTION = ("grpc.use_local_subchannel_pool", 1)
"""Channels with equal options would otherwise share one connection, unlike clients in separate processes."""


class Grpcio:
    """A channel. With a TTL, it has the guide's options and renews a lease as docs/locks.md advises."""

    def __init__(self, ttl_seconds: int) -> None:
        self._session = Session([OWN_CONNECTION, *(OPTIONS if ttl_seconds else ())])
        channel = self._session.channel
        self._kv, self._leases = rpc_pb2_grpc.KVStub(channel), rpc_pb2_grpc.LeaseStub(channel)
        self._ttl_seconds, self._lease = ttl_seconds, 0
        self._put = rpc_pb2.PutRequest(key=uuid.uuid4().hex.encode())
        self.put()
        if ttl_seconds:
            self._lease = self._session.call(self._leases.LeaseGrant, rpc_pb2.LeaseGrantRequest(TTL=ttl_seconds)).ID
            threading.Thread(target=self._keep_alive, daemon=True).start()

    def _renewals(self) -> Iterator[rpc_pb2.LeaseKeepAliveRequest]:
        while True:
            yield rpc_pb2.LeaseKeepAliveRequest(ID=self._lease)
            time.sleep(self._ttl_seconds / 3)

    def _keep_alive(self) -> None:
        while True:
            try:
                self._session.log_in()
                for _ in self._leases.LeaseKeepAlive(self._renewals(), metadata=self._session.metadata):
                    pass
            except grpc.RpcError:
                time.sleep(REOPEN_SECONDS)

    def put(self) -> None:
        self._session.call(self._kv.Put if self._ttl_seconds else self._put_without_waiting, self._put)

    def _put_without_waiting(self, request: rpc_pb2.PutRequest, **options: Any) -> None:
        """As with gRPC's defaults, the call fails while the channel has no connection."""
        self._kv.Put(request, **{**options, "wait_for_ready": False})

    def holds_lease(self) -> bool:
        request = rpc_pb2.LeaseTimeToLiveRequest(ID=self._lease)
        return bool(self._session.call(self._leases.LeaseTimeToLive, request).TTL > 0)


class RaftKV:
    """RaftKV's client with a lease and a lock."""

    def __init__(self, ttl_seconds: int) -> None:
        self._client = raftkv_client.Client.from_binding(BINDING)
        self._key = uuid.uuid4().hex
        self._lease = self._client.lease(ttl_seconds)
        self._lease.open()
        self._client.put(f"{self._key}-leased", "", lease=self._lease)
        self._lock = self._client.lock(f"{self._key}-lock", ttl=ttl_seconds)
        self._lock.acquire()

    def put(self) -> None:
        self._client.put(self._key, "")

    def holds_lease(self) -> bool:
        is_held = self._client.txn(when=[self._lock.held, raftkv_client.Key(f"{self._key}-leased").exists]).succeeded
        return is_held and not self._lease.lost.is_set() and not self._lock.lost.is_set()


def run(client: Grpcio | RaftKV, interval_seconds: float | None, stop: threading.Event) -> dict[str, Any]:
    """Sends one put at a time until `stop` is set, or none without an interval. Returns the fields of `Outcome`."""
    puts, errors, gap, acknowledged = 0, Counter[str](), 0.0, time.monotonic()
    while not stop.wait(interval_seconds):
        since = acknowledged
        try:
            client.put()
            puts, acknowledged = puts + 1, time.monotonic()
        except grpc.RpcError as error:
            errors[error.details()] += 1
        except raftkv_client.Error as error:
            errors[str(error)] += 1
        gap = max(gap, time.monotonic() - since)
    outcome = {"puts": puts, "errors": errors, "longest_gap_seconds": gap}
    try:
        return {**outcome, "holds_lease": client.holds_lease(), "works": True}
    except (grpc.RpcError, raftkv_client.Error):
        return {**outcome, "holds_lease": False, "works": False}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kind", required=True, choices=PUT_INTERVAL_SECONDS)
    for name in ("--writers", "--idle", "--ttl"):
        parser.add_argument(name, type=int, required=True)
    options, stop = parser.parse_args(), threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    connect = RaftKV if options.kind == "raftkv" else Grpcio
    intervals = [PUT_INTERVAL_SECONDS[options.kind]] * options.writers + [None] * options.idle
    clients = [connect(options.ttl) for _ in intervals]
    with ThreadPoolExecutor(len(clients)) as pool:
        outcomes = pool.map(run, clients, intervals, [stop] * len(clients))
        print("ready")
        print(json.dumps(list(outcomes)))


if __name__ == "__main__":
    main()
