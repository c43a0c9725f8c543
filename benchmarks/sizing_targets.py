"""The figures behind the rules for memory and disk throughput in docs/planning.md: `make bench ROWS=sizing`."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import grpc
from raftkv_node.bench import workloads
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks.clusters import Cluster
from benchmarks.load_generator import PREFIX, run_plan
from benchmarks.request_stages import steady_puts
from benchmarks.stages import Figures, Wanted, record_idle_cpus, wait_until_idle
from benchmarks.target_types import Row, Stage, StageRows
from tests.support.machine import memory_bytes
from tests.support.polling import wait_until

_MILLION = 1_000_000
_KEY_BYTES = 32
_VALUE_BYTES = 100
_OLDER_MILLIONS = 3
_DELETED_END = PREFIX + b"4"
_SAMPLE_SECONDS = 0.01
_TIMEOUT_SECONDS = 120.0


def _anonymous_bytes(cluster: Cluster) -> int:
    return memory_bytes(cluster.members[0].pid, "RssAnon")


def _count_keys(kv: rpc_pb2_grpc.KVStub) -> int:
    request = rpc_pb2.RangeRequest(key=PREFIX, range_end=_DELETED_END, count_only=True)
    return int(kv.Range(request, _TIMEOUT_SECONDS).count)


def _delete_keys(kv: rpc_pb2_grpc.KVStub, notes: list[str]) -> None:
    """Returns once the keys are deleted. A deletion that exceeds the request timeout is still applied completely."""
    began = time.monotonic()
    try:
        kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=PREFIX, range_end=_DELETED_END), _TIMEOUT_SECONDS)
    except grpc.RpcError as error:
        if "request timed out" not in str(error):
            raise
        wait_until("the deletion", lambda: not _count_keys(kv), _TIMEOUT_SECONDS, retry_on=(grpc.RpcError,))
        notes.append(f"the deletion exceeded the request timeout, and took {time.monotonic() - began:.1f} s")


def _deletion_bytes_per_key(cluster: Cluster, notes: list[str]) -> float:
    """Deletes a quarter of the keys in one request, and returns the peak growth of the memory per deleted key."""
    with cluster.channel() as channel, ThreadPoolExecutor(1) as pool:
        kv = rpc_pb2_grpc.KVStub(channel)
        keys = _count_keys(kv)
        before = peak = _anonymous_bytes(cluster)
        deletion = pool.submit(_delete_keys, kv, notes)
        while not deletion.done():
            peak = max(peak, _anonymous_bytes(cluster))
            time.sleep(_SAMPLE_SECONDS)
        deletion.result()
    return (peak - before) / keys


def _index_memory(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures a member's memory at the end of each load. The first million keys also fill the caches."""
    record_idle_cpus(cluster)
    million = wanted.calls(_MILLION)
    put = partial(
        run_plan, cluster.target(), workloads.put(), in_flight=1000, key_bytes=_KEY_BYTES, value_bytes=_VALUE_BYTES
    )
    put(requests=million, existing_keys=0, new_per_mille=1000)
    first = _anonymous_bytes(cluster)
    put(requests=million, existing_keys=million, new_per_mille=1000)
    second = _anonymous_bytes(cluster)
    put(requests=_OLDER_MILLIONS * million, existing_keys=2 * million)
    total = _anonymous_bytes(cluster)
    if not wait_until_idle(cluster):
        wanted.notes.append("still busy when the deletion started")
    return {
        "base": first - (second - first),
        "keys": second - first,
        "versions": (total - second) / _OLDER_MILLIONS,
        "total": total,
        "deletion": _deletion_bytes_per_key(cluster, wanted.notes),
    }


SIZING_STAGES: dict[str, Stage] = {
    "index": Stage(lambda _: _index_memory, rounds=1),
    "throughput": Stage(lambda _: steady_puts(3000, value_bytes=1000, in_flight=100), rounds=1),
}

_index = StageRows("index", "disk-1")

SIZING_GROUPS: dict[str, list[Row]] = {
    "sizing": [
        _index("total", "anonymous memory with two million keys of 32 bytes and three million older versions", "MB"),
        _index("keys", "the same: per million keys", "MB"),
        _index("versions", "the same: per million older versions", "MB"),
        _index("base", "the same: the rest, including the caches", "MB"),
        _index("deletion", "the same: growth per key during a range deletion", "B"),
        StageRows("throughput", "adr-1", "disk-1")(
            "written", "3,000 puts/s of 1 KB: bytes written to the device per put, disk mode beside a log buffer", "B"
        ),
    ]
}
