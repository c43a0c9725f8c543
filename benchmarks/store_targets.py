"""The rows for large deletions, defragmentation and a million leases, and their stages."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace

import grpc
from raftkv_node.bench import workloads
from raftkv_node.bench.runner import Size, grant
from raftkv_node.bench.templates import Shape
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks.clusters import Cluster
from benchmarks.load_generator import KEY_BYTES, PREFIX, run_plan
from benchmarks.stages import Figures, Wanted
from benchmarks.target_types import Row, Stage, StageRows, plain
from tests.support.polling import wait_until

KEPT_PERCENT = 80
VALUE = bytes(256)
LARGE_VALUE_BYTES = 12_000
PUTS_IN_TXN = 128
SETTLE_SECONDS = 1.0
TIMEOUT_SECONDS = 120.0
DEFRAGMENT_SECONDS = 3600.0
KEEP_ALIVES_IN_FLIGHT = (100, 1000, 10_000)


class _OtherClient:
    """A client that repeats one request and records the longest time until it succeeds."""

    def __init__(self, channel: grpc.Channel, request: Callable[[rpc_pb2_grpc.KVStub], object]) -> None:
        self._kv = rpc_pb2_grpc.KVStub(channel)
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

    def stop(self) -> float:
        """Stops the client. Returns its longest response time since `longest_seconds` was reset."""
        self._ended.set()
        self._thread.join()
        return self.longest_seconds


REQUESTS: dict[str, Callable[[rpc_pb2_grpc.KVStub], object]] = {
    "put": lambda kv: kv.Put(rpc_pb2.PutRequest(key=b"other", value=VALUE), timeout=TIMEOUT_SECONDS),
    "read": lambda kv: kv.Range(rpc_pb2.RangeRequest(key=b"other"), timeout=TIMEOUT_SECONDS),
    "serializable-read": lambda kv: kv.Range(
        rpc_pb2.RangeRequest(key=b"other", serializable=True), timeout=TIMEOUT_SECONDS
    ),
}


@contextmanager
def _longest_waits(cluster: Cluster) -> Iterator[Figures]:
    """Repeats each of `REQUESTS` on its own connection. On exit, the yielded figures hold the longest waits."""
    with ExitStack() as channels:
        others = {name: _OtherClient(channels.enter_context(cluster.channel()), one) for name, one in REQUESTS.items()}
        found = Figures()
        try:
            time.sleep(SETTLE_SECONDS)
            for other in others.values():
                other.longest_seconds = 0.0
            yield found
        finally:
            found.update({name: other.stop() for name, other in others.items()})


def _put_all(kv: rpc_pb2_grpc.KVStub, pairs: dict[bytes, bytes]) -> None:
    puts = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value)) for key, value in pairs.items()]
    kv.Txn(rpc_pb2.TxnRequest(success=puts), timeout=TIMEOUT_SECONDS)


def _status(channel: grpc.Channel) -> rpc_pb2.StatusResponse:
    return rpc_pb2_grpc.MaintenanceStub(channel).Status(rpc_pb2.StatusRequest(), timeout=TIMEOUT_SECONDS)


def large_delete(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the waits of other clients from the start of a deletion until one second after it returns."""
    keys = wanted.calls(100_000)
    with cluster.channel() as channel:
        kv = rpc_pb2_grpc.KVStub(channel)
        for first in range(0, keys, PUTS_IN_TXN):
            numbers = range(first, min(first + PUTS_IN_TXN, keys))
            _put_all(kv, {b"d/pods/namespace-%d/pod-%08d" % (at % 97, at): VALUE for at in numbers})
        time.sleep(SETTLE_SECONDS)
        with _longest_waits(cluster) as found:
            began = time.monotonic()
            response = kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"d/", range_end=b"d0"), timeout=TIMEOUT_SECONDS)
            found["time"] = time.monotonic() - began
            time.sleep(SETTLE_SECONDS)
    if response.deleted != keys:
        raise RuntimeError(f"{response.deleted} keys were deleted, not {keys}")
    return found


def defragment(cluster: Cluster, wanted: Wanted) -> Figures:
    """Writes 1.5 GB, deletes and compacts a part, and measures the waits of other clients during a defragmentation."""
    batches = max(int(1.5e9 * wanted.scale) // (100 * LARGE_VALUE_BYTES), 1)
    with cluster.channel(user="root") as channel:
        kv = rpc_pb2_grpc.KVStub(channel)
        for batch in range(batches):
            keys = [b"%s/%d/%d" % (b"kept" if at < KEPT_PERCENT else b"deleted", batch, at) for at in range(100)]
            _put_all(kv, {key: os.urandom(LARGE_VALUE_BYTES) for key in keys})
        deletion = rpc_pb2.DeleteRangeRequest(key=b"deleted/", range_end=b"deleted0")
        revision = kv.DeleteRange(deletion, timeout=DEFRAGMENT_SECONDS).header.revision
        kv.Compact(rpc_pb2.CompactionRequest(revision=revision, physical=True), timeout=DEFRAGMENT_SECONDS)
        with _longest_waits(cluster) as found:
            began = time.monotonic()
            rpc_pb2_grpc.MaintenanceStub(channel).Defragment(rpc_pb2.DefragmentRequest(), timeout=DEFRAGMENT_SECONDS)
            found["time"] = time.monotonic() - began
    return found


def _is_kept_alive(channel: grpc.Channel, lease: int) -> bool:
    """Whether a keep-alive for the lease succeeds, which requires a leader."""
    request = rpc_pb2.LeaseKeepAliveRequest(ID=lease - (1 << 64))
    try:
        return next(rpc_pb2_grpc.LeaseStub(channel).LeaseKeepAlive(iter([request]), timeout=1)).TTL > 0
    except grpc.RpcError:
        return False


def _seconds_until(what: str, condition: Callable[[], bool]) -> float:
    began = time.monotonic()
    wait_until(what, condition, TIMEOUT_SECONDS, interval_seconds=0.01)
    return time.monotonic() - began


def many_leases(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures memory, keep-alives, a follower's restart and a leader change with a million leases."""
    leases, plan, found = wanted.calls(1_000_000), workloads.keep_alives(), Figures()
    fresh = {member.name: member.resident_bytes(shared=False) for member in cluster.members}
    size = Size(key_space=leases, call_timeout_seconds=TIMEOUT_SECONDS)
    grant(cluster.target(leader_only=True), plan, size, Shape(PREFIX, KEY_BYTES, 0))
    leader = cluster.leader()
    follower = next(member for member in cluster.members if member is not leader)
    for role, member in (("leader", leader), ("follower", follower)):
        found[role] = member.resident_bytes(shared=False) - fresh[member.name]
    if wanted.figures <= found.keys():
        return found
    with cluster.channel(leader) as channel:
        for in_flight in KEEP_ALIVES_IN_FLIGHT:
            target, before = cluster.target_of(leader), _status(channel).raftIndex
            result = run_plan(target, plan, in_flight=in_flight, requests=leases, existing_keys=leases)
            found[f"rate-{in_flight}"] = result.per_second
            found["entries"] = max(found.get("entries", 0), _status(channel).raftIndex - before)
    follower.stop()
    follower.start()
    found["restart"] = _seconds_until("restarted member", follower.healthy)
    with cluster.channel(follower) as channel:
        leader.kill()
        return found | {"failover": _seconds_until("keep-alive", lambda: _is_kept_alive(channel, plan.first_lease))}


STORE_STAGES: dict[str, Stage] = {
    "large-delete": plain(large_delete),
    "defragment": Stage(lambda _: defragment, rounds=1),
    "many-leases": Stage(lambda _: many_leases, rounds=1),
}


def _wait_rows(row: StageRows, title: str) -> list[Row]:
    timeout_ms = 7000  # A request that waits longer fails (docs/reference/limits.md).
    waits = (row(name, f"the same: longest wait of a {name.replace('-', ' ')}", "ms", timeout_ms) for name in REQUESTS)
    return [row("time", title, "ms"), *waits]


_leases = StageRows("many-leases", "disk-3")

STORE_GROUPS: dict[str, list[Row]] = {
    "large-delete": _wait_rows(StageRows("large-delete", "disk-1", "etcd-1"), "deletion of 100,000 keys"),
    "defragment": _wait_rows(StageRows("defragment", "disk-1", "etcd-1"), "defragmentation"),
    "many-leases": [
        *(
            replace(_leases, beside="etcd-3").ratio(role, f"1,000,000 leases: added memory of a {role}", "MiB", 0.7)
            for role in ("leader", "follower")
        ),
        *(_leases(f"rate-{n}", f"the same: keep-alives/s, {n:,} in flight", "/s") for n in KEEP_ALIVES_IN_FLIGHT),
        _leases("entries", "the same: log entries per million keep-alives", ""),
        _leases("restart", "the same: time until a restarted member serves", "s"),
        _leases("failover", "the same: time until keep-alives succeed after the leader is killed", "s"),
    ],
}
