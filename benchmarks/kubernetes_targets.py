"""The rows for the ordinary load of a Kubernetes cluster on three members: `make bench ROWS=kubernetes`.

One stage runs a real API server. The other isolates the requests that an API server depends on.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

import grpc
from raftkv_node.bench import runner, workloads
from raftkv_node.bench.target import Target
from raftkv_node.bench.templates import Shape
from raftkv_node.bench.workloads import LoadPlan, Watchers
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks.api_server_mix import under_api_server
from benchmarks.clusters import Cluster
from benchmarks.load_generator import KEY_BYTES, PREFIX, VALUE_BYTES, run_plan
from benchmarks.request_stages import cost_of
from benchmarks.stages import Figures, Wanted
from benchmarks.target_types import Row, Stage, StageRows, plain

_SHAPE = Shape(PREFIX, KEY_BYTES, VALUE_BYTES)
_OTHER_TENANT = Shape(b"/other/", KEY_BYTES, VALUE_BYTES)
_KEYS = 1_000
_PAGE_KEYS = 500
_LOAD_SECONDS = 4
_IN_FLIGHT = 120
_FOLLOWER_READS_PER_SECOND = 200
_CACHED_REQUESTS_PER_SECOND = 500
_REVISIONS_BEHIND = 20_000
_QUIET_KEYS = 100
_RESUMES = 20
_REPLAYS = 5
_ETCD_RESYNC_SECONDS = 0.1
"""etcd serves the watches that are behind at this interval."""
_TIMEOUT_SECONDS = 120


def _steady(cluster: Cluster, wanted: Wanted, target: Target, plan: LoadPlan, rate: int, label: str) -> Figures:
    """Measures the CPU time per request of a plan, and the latency of its reads, which have the given label."""
    requests, keys = wanted.calls(rate * _LOAD_SECONDS), wanted.calls(_KEYS)
    with cost_of(cluster, wanted, requests) as found:
        size = {"in_flight": _IN_FLIGHT, "connections": len(target.endpoints)}
        snapshot = run_plan(target, plan, requests=requests, existing_keys=keys, rate=rate, **size).outcome.snapshot
    reads = snapshot.operations[[operation.label for operation in plan.operations].index(label)]
    if reads.missed or not reads.latency.count:
        raise RuntimeError(f"{reads.missed} of {reads.latency.count} reads found nothing")
    if snapshot.events.count != snapshot.events_expected:
        raise RuntimeError(f"{snapshot.events.count} of {snapshot.events_expected} events were received")
    return {"cpu": found["cpu"], "mean": reads.latency.sum_ns / reads.latency.count / 1e9}


def _follower_read(cluster: Cluster, wanted: Wanted) -> Figures:
    plan, followers = workloads.read(serializable=False, limit=1), cluster.target_of(*cluster.followers())
    return _steady(cluster, wanted, followers, plan, _FOLLOWER_READS_PER_SECOND, "range")


def _cached_gets(updates: int, gets: int, other_puts: int, cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the gets that three API servers serve from their watch caches. The numbers are the mix's weights."""
    others = [workloads.other_tenant_operation(_OTHER_TENANT, other_puts)] if other_puts else []
    watchers = Watchers(3, 3, like_api_servers=True)
    plan = workloads.kubernetes((0, updates, gets), _PAGE_KEYS, watchers, cached_gets=True, others=others)
    return _steady(cluster, wanted, cluster.target(), plan, _CACHED_REQUESTS_PER_SECOND, "cached get")


@contextmanager
def _watch(channel: grpc.Channel, prefix: bytes, revision: int) -> Iterator[Iterator[rpc_pb2.WatchResponse]]:
    """Creates a watch of a prefix that ends in a slash, as an API server does, and yields its further responses."""
    create = rpc_pb2.WatchCreateRequest(key=prefix, range_end=prefix[:-1] + b"0", start_revision=revision, prev_kv=True)
    request = rpc_pb2.WatchRequest(create_request=create)
    responses = rpc_pb2_grpc.WatchStub(channel).Watch(iter([request]), timeout=_TIMEOUT_SECONDS)
    try:
        if (created := next(responses)).canceled:
            raise RuntimeError(f"a watch was refused: {created.cancel_reason}")
        yield responses
    finally:
        responses.cancel()


def _resume_watches(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures watches that start 20,000 revisions ago, on a quiet prefix and on the prefix of those revisions.

    The quiet prefix has one event, which is the newest revision. A watch has caught up when it returns that event.
    """
    behind = wanted.calls(_REVISIONS_BEHIND)
    with cluster.channel() as channel:
        kv = rpc_pb2_grpc.KVStub(channel)
        puts = [{"request_put": {"key": b"/quiet/%d" % at, "value": bytes(VALUE_BYTES)}} for at in range(_QUIET_KEYS)]
        first = kv.Txn(rpc_pb2.TxnRequest(success=puts), _TIMEOUT_SECONDS).header.revision + 1
        run_plan(cluster.target(), workloads.put(), in_flight=1000, requests=behind, existing_keys=wanted.calls(_KEYS))
        kv.Put(rpc_pb2.PutRequest(key=b"/quiet/0"), _TIMEOUT_SECONDS)

        def measure(name: str, prefix: bytes, revisions: range, count: int) -> Figures:
            count, seconds, cpu_seconds = max(1, int(count * wanted.scale)), [], 0.0
            with cost_of(cluster, wanted, count):  # This only waits for background work.
                for number in range(count):
                    # Without the pauses, each watch would start just after a resync, and wait a whole interval.
                    time.sleep(_ETCD_RESYNC_SECONDS * (number + 0.5) / count)
                    received: list[int] = []
                    cpu_before, began = cluster.cpu_seconds(), time.monotonic()
                    with _watch(channel, prefix, first) as responses:
                        while len(received) < len(revisions):
                            received += [event.kv.mod_revision for event in next(responses).events]
                        seconds.append(time.monotonic() - began)
                    cpu_seconds += cluster.cpu_seconds() - cpu_before
                    if received != list(revisions):
                        raise RuntimeError(f"the watch of {prefix!r} did not return exactly the revisions {revisions}")
            return {f"{name}-cpu": cpu_seconds / count, f"{name}-mean": statistics.mean(seconds)}

        last = first + behind
        quiet = measure("quiet-resume", b"/quiet/", range(last, last + 1), _RESUMES)
        return quiet | measure("busy-replay", PREFIX, range(first, last), _REPLAYS)


_READS: dict[str, Callable[[Cluster, Wanted], Figures]] = {
    "follower-read": _follower_read,
    "cached-get": partial(_cached_gets, 50, 50, 0),
    "cached-get-tenant": partial(_cached_gets, 20, 40, 40),
}


def api_server_requests(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures each kind of read at a steady rate, and then the watches that resume."""
    runner.fill(cluster.target(), runner.Size(key_space=wanted.calls(_KEYS)), _SHAPE)
    found = Figures()
    for name, measure in _READS.items():
        found |= {f"{name}-{figure}": value for figure, value in measure(cluster, wanted).items()}
    return found | _resume_watches(cluster, wanted)


KUBERNETES_STAGES: dict[str, Stage] = {
    "api-server": plain(under_api_server),
    "api-requests": plain(api_server_requests),
}

_server = StageRows("api-server", "disk-kubeadm", "etcd-kubeadm")


def _rows(name: str, title: str, cpu_unit: str, cpu_target: float, latency_target: float) -> list[Row]:
    figures = (
        (f"{name}-cpu", f"{title}: CPU of all members per request", cpu_unit, cpu_target),
        (f"{name}-mean", "the same: mean latency, without the writes", "ms", latency_target),
    )
    return [
        Row(figure, text, "api-requests", figure, unit, "disk-3", "etcd-3", target)
        for figure, text, unit, target in figures
    ]


KUBERNETES_GROUPS: dict[str, list[Row]] = {
    "kubernetes": [
        _server.ratio("idle", "an idle kube-apiserver: CPU of all members per second", "ms", 1.1),
        _server.ratio("mix", "kube-apiserver with the load of 1,000 nodes: CPU of all members per second", "ms", 0.95),
        _server("mix-writes", "the same: writes/s", "/s"),
        *_rows("follower-read", "200 linearizable reads/s on the followers", "us", 0.9, 1.0),
        *_rows("cached-get", "250 gets/s from a watch cache, and 250 updates/s", "us", 1.0, 1.0),
        *_rows("cached-get-tenant", "200 such gets/s, 100 updates/s and 200 puts/s of another tenant", "us", 1.0, 1.3),
        *_rows("quiet-resume", "a watch of a quiet prefix, 20,000 revisions behind", "ms", 0.3, 0.18),
        *_rows("busy-replay", "a watch that replays those 20,000 revisions with prev_kv", "ms", 0.7, 0.3),
    ]
}
