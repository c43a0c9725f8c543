"""The rows for large deletions, defragmentation, scrubs and a million leases, and their stages."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict
from functools import partial
from pathlib import Path

import grpc
from raftkv_node.adr.files import Files, write_document
from raftkv_node.bench import workloads
from raftkv_node.bench.runner import Size, grant
from raftkv_node.bench.templates import Shape
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.integrity.damage import scrubber

from benchmarks.clusters import Cluster, RaftKVCluster
from benchmarks.load_generator import KEY_BYTES, PREFIX, run_plan
from benchmarks.stages import Figures, Wanted
from benchmarks.target_types import Row, Setup, Stage, StageRows, plain
from tests.support.polling import wait_until
from tests.support.server.processes import RAFTKV, NodeProcess

TMPFS = Path("/dev/shm")
VALUE = bytes(256)
LARGE_VALUE_BYTES = 12_000
PUTS_IN_TXN = 128
SETTLE_SECONDS = 1.0
TIMEOUT_SECONDS = 120.0
DEFRAGMENT_SECONDS = 3600.0
KEEP_ALIVES_IN_FLIGHT = (100, 1000, 10_000)


def _connect(cluster: Cluster) -> tuple[grpc.Channel, rpc_pb2_grpc.KVStub]:
    """Opens a separate connection to the leader."""
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
    channel = grpc.insecure_channel(cluster.endpoints(leader_only=True), options=options)
    return channel, rpc_pb2_grpc.KVStub(channel)


class _OtherClient:
    """A client that repeats one request and records the longest time until it succeeds."""

    def __init__(self, cluster: Cluster, request: Callable[[rpc_pb2_grpc.KVStub], object]) -> None:
        self._channel, self._kv = _connect(cluster)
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
        self._channel.close()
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
    found, others = Figures(), {name: _OtherClient(cluster, request) for name, request in REQUESTS.items()}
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


def _status(member: NodeProcess) -> rpc_pb2.StatusResponse:
    with grpc.insecure_channel(member.endpoint) as channel:
        return rpc_pb2_grpc.MaintenanceStub(channel).Status(rpc_pb2.StatusRequest(), timeout=TIMEOUT_SECONDS)


def large_delete(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the waits of other clients from the start of a deletion until one second after it returns."""
    keys = wanted.calls(100_000)
    channel, kv = _connect(cluster)
    with channel:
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


def defragment(kept_percent: int, cluster: Cluster, wanted: Wanted) -> Figures:
    """Writes 1.5 GB, deletes and compacts a part, and measures the waits of other clients during a defragmentation."""
    batches = max(int(1.5e9 * wanted.scale) // (100 * LARGE_VALUE_BYTES), 1)
    channel, kv = _connect(cluster)
    with channel:
        for batch in range(batches):
            keys = [b"%s/%d/%d" % (b"kept" if at < kept_percent else b"deleted", batch, at) for at in range(100)]
            _put_all(kv, {key: os.urandom(LARGE_VALUE_BYTES) for key in keys})
        deletion = rpc_pb2.DeleteRangeRequest(key=b"deleted/", range_end=b"deleted0")
        revision = kv.DeleteRange(deletion, timeout=DEFRAGMENT_SECONDS).header.revision
        kv.Compact(rpc_pb2.CompactionRequest(revision=revision, physical=True), timeout=DEFRAGMENT_SECONDS)
        before = _status(cluster.leader()).dbSize
        with _longest_waits(cluster) as found:
            began = time.monotonic()
            rpc_pb2_grpc.MaintenanceStub(channel).Defragment(rpc_pb2.DefragmentRequest(), timeout=DEFRAGMENT_SECONDS)
            found["time"] = time.monotonic() - began
    live = batches * kept_percent * LARGE_VALUE_BYTES
    return found | {"before": before, "after": _status(cluster.leader()).dbSize, "live": live}


def _put_p99(cluster: Cluster, keys: int, wanted: Wanted, *, scrubs: bool) -> float:
    """Restarts the member with or without a due scrub, and returns the p99 of puts at a fixed rate."""
    (member,) = cluster.members
    member.stop()
    progress = scrubber.Progress(created_at=0 if scrubs else time.time())
    write_document(Files(), member.data_dir / "backend" / scrubber.FILE_NAME, asdict(progress))
    cluster.start()
    result = run_plan(
        cluster.target(), workloads.put(), in_flight=20, requests=wanted.calls(3000), existing_keys=keys, rate=1000
    )
    if wanted.scale >= 1 and "finished a scrub" in member.log_text():
        raise RuntimeError("the scrub ended during the measurement; increase SCALE")
    return result.p99_us


def scrub_cost(setup: Setup, column: str, wanted: Wanted) -> Figures:
    """Returns the ratio of the p99 of puts with and without a scrub. The member runs on tmpfs."""
    keys = wanted.calls(100_000)
    # With an explicit binary, the member is interpreted, whatever the PYTHONPATH of `make bench`.
    with RaftKVCluster(1, TMPFS, TMPFS, binary=Path(RAFTKV)) as cluster:
        wait_until("stored checksums", lambda: cluster.members[0].metric("raftkv_checksums_stored"))
        run_plan(cluster.target(), workloads.put(), in_flight=200, requests=keys, existing_keys=0, new_per_mille=1000)
        without, during = (_put_p99(cluster, keys, wanted, scrubs=scrubs) for scrubs in (False, True))
    return {"p99": during / without}


def _is_kept_alive(member: NodeProcess, lease: int) -> bool:
    """Whether a keep-alive for the lease succeeds, which requires a leader."""
    request = rpc_pb2.LeaseKeepAliveRequest(ID=lease - (1 << 64))
    with grpc.insecure_channel(member.endpoint) as channel:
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
    for in_flight in KEEP_ALIVES_IN_FLIGHT:
        before = _status(leader).raftIndex
        result = run_plan(cluster.target_of(leader), plan, in_flight=in_flight, requests=leases, existing_keys=leases)
        found[f"rate-{in_flight}"] = result.per_second
        found["entries"] = max(found.get("entries", 0), _status(leader).raftIndex - before)
    follower.stop()
    follower.start()
    found["restart"] = _seconds_until("restarted member", follower.healthy)
    leader.kill()
    return found | {"failover": _seconds_until("keep-alive", lambda: _is_kept_alive(follower, plan.first_lease))}


STORE_STAGES: dict[str, Stage] = {
    "large-delete": plain(large_delete),
    "defragment": Stage(lambda setup: partial(defragment, setup.kept_percent)),
    "scrub": Stage(alone=scrub_cost),
    "many-leases": plain(many_leases),
}


def _wait_rows(row: StageRows, title: str) -> list[Row]:
    waits = (row(name, f"the same: longest wait of a {name.replace('-', ' ')}", "ms") for name in REQUESTS)
    return [row("time", title, "ms"), *waits]


_defragment = StageRows("defragment", "disk-1", "etcd-1")
_leases = StageRows("many-leases", "adr-small")

STORE_GROUPS: dict[str, list[Row]] = {
    "large-delete": _wait_rows(StageRows("large-delete", "disk-1", "etcd-1"), "deletion of 100,000 keys"),
    "defragment": [
        *_wait_rows(_defragment, "defragmentation"),
        *(_defragment(when, f"the same: database size {when}", "MB") for when in ("before", "after")),
        _defragment("live", "the same: live data", "MB"),
    ],
    "scrub": [StageRows("scrub")("p99", "p99 of 1,000 puts/s during a scrub, relative to no scrub", "x")],
    "many-leases": [
        *(_leases(role, f"1,000,000 leases: added memory of a {role}", "MiB") for role in ("leader", "follower")),
        *(_leases(f"rate-{n}", f"the same: keep-alives/s, {n:,} in flight", "/s") for n in KEEP_ALIVES_IN_FLIGHT),
        _leases("entries", "the same: log entries per million keep-alives", ""),
        _leases("restart", "the same: time until a restarted member serves", "s"),
        _leases("failover", "the same: time until keep-alives succeed after the leader is killed", "s"),
    ],
}
