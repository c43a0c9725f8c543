"""The targets for large databases of realistic objects, and their stages. Run them with `make bench ROWS=large`.

The stages with pods use three members in disk mode. The defragmentation needs about 25 GB of free disk space.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from raftkv_node.bench import workloads
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks import pods
from benchmarks.clusters import Cluster, EtcdCluster, RaftKVCluster
from benchmarks.load_generator import PREFIX, Result, run_plan
from benchmarks.stages import Figures, Session, Wanted, record_idle_cpus
from benchmarks.target_types import Column, Row, Stage, plain

_QUOTA = ("--quota-backend-bytes", str(16 << 30))
_CALL_SECONDS = 1800
_PUT_BYTES = 500e6
_RANGE_BYTES = 14e6
_RANGES = 40
"""Together, the ranges are four times as large as the value cache."""
_DEFRAGMENTED_BYTES = 2.9e9
_DELETED_PERCENT = 95


@dataclass
class _PodSession(Session):
    """A cluster that is filled with pods."""

    def __post_init__(self) -> None:
        super().__post_init__()
        record_idle_cpus(self.cluster)
        variants = min(pods.VARIANTS, self.wanted.calls(pods.VARIANTS))
        self.plan, self.pod_bytes = pods.put_pods(variants), pods.mean_bytes(variants)

    def put_pods(self, total_bytes: float) -> Result:
        """Puts pods under new keys, with 100 in flight."""
        count = self.wanted.calls(int(total_bytes / self.pod_bytes))
        # Interim statistics would copy the histograms of every variant, and take CPU time from the members.
        result = run_plan(
            self.target,
            self.plan,
            in_flight=100,
            requests=count,
            existing_keys=self.keys,
            new_per_mille=1000,
            interval_seconds=_CALL_SECONDS,
        )
        self.keys += count
        return result


def _slices(count: int) -> list[tuple[bytes, bytes]]:
    """Divides the key space into equal ranges. The load generator scatters its keys evenly over them."""
    starts = [b"%s%016x" % (PREFIX, (number << 64) // count) for number in range(count)]
    return list(zip(starts, [*starts[1:], PREFIX + b"\xff"], strict=True))


def _read_bytes(kv: rpc_pb2_grpc.KVStub, ranges: list[tuple[bytes, bytes]]) -> int:
    """Reads the ranges one at a time. Returns the size of their keys and values."""
    responses = (kv.Range(rpc_pb2.RangeRequest(key=key, range_end=end), timeout=_CALL_SECONDS) for key, end in ranges)
    return sum(len(pair.key) + len(pair.value) for response in responses for pair in response.kvs)


def bytes_outside_log(data_dir: Path) -> int:
    """Returns the disk space that a data directory of etcd or RaftKV occupies, apart from its log."""
    total = 0
    for path in data_dir.rglob("*"):
        if "wal" not in path.relative_to(data_dir).parts:
            with suppress(FileNotFoundError):  # A running member renames its temporary files.
                total += path.stat().st_blocks * 512
    return total


def pod_puts(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the rate of puts, and the bytes that a member writes to disk for each byte put."""
    session = _PodSession(cluster, wanted)
    before = sum(member.written_bytes() for member in cluster.members)
    result = session.put_pods(_PUT_BYTES)
    session.settle()  # Background writes count too.
    written = sum(member.written_bytes() for member in cluster.members) - before
    put = result.ok * session.pod_bytes * len(cluster.members)
    return {"pod-puts": result.per_second, "pod-written": written / put}


def pod_ranges(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures a member's CPU time per range of 14 MB. Every value is read once, so it is not in the value cache."""
    session = _PodSession(cluster, wanted)
    session.put_pods(_RANGES * _RANGE_BYTES)
    session.settle()
    leader = cluster.leader()
    with cluster.target_of(leader).channel() as channel:
        before = leader.cpu_seconds()
        received = _read_bytes(rpc_pb2_grpc.KVStub(channel), _slices(_RANGES))
        seconds = leader.cpu_seconds() - before
    if received < 0.9 * session.keys * session.pod_bytes:
        raise RuntimeError(f"the ranges returned {received} bytes, which is too little for {session.keys} pods")
    return {"pod-range": seconds / received * _RANGE_BYTES}


def pod_defragmentation(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the largest data directory relative to the live data, after deletion, compaction and defragmentation."""
    session = _PodSession(cluster, wanted)
    session.put_pods(_DEFRAGMENTED_BYTES)
    percents = _slices(100)
    with cluster.target_of(cluster.leader()).channel() as channel:
        kv = rpc_pb2_grpc.KVStub(channel)
        for key, end in percents[:_DELETED_PERCENT]:
            deleted = kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=key, range_end=end), timeout=_CALL_SECONDS)
        kv.Compact(rpc_pb2.CompactionRequest(revision=deleted.header.revision, physical=True), timeout=_CALL_SECONDS)
        live = _read_bytes(kv, percents[_DELETED_PERCENT:])
    session.settle()  # Only the leader is known to have finished the compaction.
    for member in cluster.members:
        with cluster.target_of(member).channel() as channel:
            rpc_pb2_grpc.MaintenanceStub(channel).Defragment(rpc_pb2.DefragmentRequest(), timeout=_CALL_SECONDS)
    session.settle()
    return {"pod-defrag": max(bytes_outside_log(member.data_dir) for member in cluster.members) / live}


def spread_reads(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures linearizable reads that are spread evenly over 100,000 keys of 256 bytes."""
    record_idle_cpus(cluster)
    session = Session(cluster, wanted)
    session.fill(100_000)
    session.settle()
    plan = workloads.read(serializable=False, limit=1)
    return {f"spread-reads-{n}": session.load(plan, n, 200_000, seed=19 + n).per_second for n in (100, 1000)}


LARGE_COLUMNS: dict[str, Column] = {
    "etcd-pods": Column("etcd, three members", "power", lambda s: EtcdCluster(3, s.etcd, s.disk, _QUOTA)),
    "disk-pods": Column("RaftKV, three members, disk mode", "power", lambda s: RaftKVCluster(3, s.disk, extra=_QUOTA)),
}

LARGE_STAGES: dict[str, Stage] = {
    "pod-puts": plain(pod_puts),
    "pod-range": plain(pod_ranges),
    "pod-defrag": plain(pod_defragmentation, 1),
    "spread-reads": plain(spread_reads),
}


def _pods(stage: str, name: str, title: str, unit: str, target: float, *, more: bool = False) -> Row:
    return Row(name, title, stage, name, unit, "disk-pods", "etcd-pods", target, more, by_default=False)


def _reads(in_flight: int) -> Row:
    name, title = f"spread-reads-{in_flight}", f"linearizable reads/s over 100,000 keys, {in_flight:,} in flight"
    return Row(name, title, "spread-reads", name, "/s", "adr", "etcd", 5.0, True, by_default=False)


LARGE_ROWS: list[Row] = [
    _pods("pod-puts", "pod-puts", "pods of 12 KB: puts/s, 100 in flight", "/s", 4.0, more=True),
    _pods("pod-puts", "pod-written", "pods of 12 KB: bytes written to disk per byte put", "x", 1.0),
    replace(
        _pods(
            "pod-defrag", "pod-defrag", "data directory relative to live data after deleting 95% and defrag", "x", 1.5
        ),
        base=None,
        beside="etcd-pods",
        note="2.9 GB of pods are written; the retained log is not counted",
    ),
    _pods("pod-range", "pod-range", "CPU of a member for a range of 14 MB of uncached pods", "ms", 0.5),
    _reads(100),
    _reads(1000),
]
