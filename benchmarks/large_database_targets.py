"""The targets for large databases of realistic objects, and their stages. Run them with `make bench ROWS=large`.

The stages with pods use three members in disk mode. The defragmentation needs about 25 GB of free disk space.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile

from raftkv_node.bench import workloads
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks import pods
from benchmarks.clusters import Cluster, EtcdCluster, RaftKVCluster
from benchmarks.load_generator import PREFIX, Result, run_plan
from benchmarks.scale_stages import ScaleRun, Store
from benchmarks.stages import Figures, Session, Wanted, record_idle_cpus
from benchmarks.target_types import Column, Row, Setup, Stage, plain

_QUOTA = ("--quota-backend-bytes", str(16 << 30))
_CALL_SECONDS = 1800
_PUT_BYTES = 500e6
_RANGE_BYTES = 14e6
_RANGES = 40
"""Together, the ranges are four times as large as the value cache."""
_ENCRYPTED_BYTES = 12_000
_SYNCED_BYTES = 8 << 20
_DEFRAGMENTED_BYTES = 2.9e9
_AFTER_START_SECONDS = 2.0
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
    before = cluster.written_bytes()
    result = session.put_pods(_PUT_BYTES)
    session.settle()  # Background writes count too.
    written = cluster.written_bytes() - before
    put = result.ok * session.pod_bytes * len(cluster.members)
    return {"pod-puts": result.per_second, "pod-written": written / put}


def _disk_bytes_per_second(directory: Path, total_bytes: int) -> float:
    """Measures the bandwidth of sequential writes to a new file, with a sync every 8 MiB."""
    block, began = os.urandom(_SYNCED_BYTES), time.monotonic()
    with TemporaryFile(dir=directory, buffering=0) as file:
        while file.tell() < total_bytes:
            file.write(block)
            os.fdatasync(file.fileno())
        return file.tell() / (time.monotonic() - began)


def encrypted_pods(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures puts of incompressible 12 KB values, and then a member's CPU time per range of 14 MB.

    Every value is read once, so it is not in the value cache.
    """
    record_idle_cpus(cluster)
    session, before = Session(cluster, wanted), cluster.written_bytes()
    calls = int(_RANGES * _RANGE_BYTES / _ENCRYPTED_BYTES)
    puts = session.load(workloads.put(), 100, calls, seed=7, new_per_mille=1000, value_bytes=_ENCRYPTED_BYTES)
    written_per_second = (cluster.written_bytes() - before) / puts.seconds
    session.settle()
    leader = cluster.leader()
    with cluster.target_of(leader).channel() as channel:
        before = leader.cpu_seconds()
        received = _read_bytes(rpc_pb2_grpc.KVStub(channel), _slices(_RANGES))
        seconds = leader.cpu_seconds() - before
    if received < puts.ok * _ENCRYPTED_BYTES:
        raise RuntimeError(f"the ranges returned {received} bytes, which is too little for {puts.ok} values")
    return {
        "encrypted-puts": puts.per_second,
        "encrypted-bandwidth": written_per_second / _disk_bytes_per_second(leader.folder, received),
        "pod-range": seconds / received * _RANGE_BYTES,
    }


def operations(setup: Setup, cluster: Cluster, wanted: Wanted) -> Iterator[Figures]:
    """Repeats the restart, the catch-up and the backup of `make bench-scale` with 1 GB."""
    store = Store(cluster.kind, lambda *_: cluster, setup.etcd / "etcdctl", setup.etcd / "etcdutl")
    run = ScaleRun(store, wanted.scale, len(cluster.members), lambda run, name: None, notes=wanted.notes)
    with TemporaryDirectory(dir=setup.disk) as directory:
        yield from run.repeat(cluster, Path(directory, "backup.db"), wanted)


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
    """Measures linearizable reads of random keys among 100,000 of 256 bytes, from an empty and from a full cache.

    A put caches its value, so the members are restarted before the first reads. A start caches at most the
    newest quarter of the keys, and 82% of the reads are of a key that was not read before.
    """
    record_idle_cpus(cluster)
    session, plan, found = Session(cluster, wanted), workloads.read(serializable=False, limit=1), Figures()
    session.fill(100_000)
    session.settle()
    for in_flight in (100, 1000):
        if wanted.any([name := f"first-reads-{in_flight}"]):
            cluster.kill_all()
            cluster.start()
            session.target = cluster.target(leader_only=True)
            time.sleep(_AFTER_START_SECONDS * wanted.scale)
            found[name] = session.load(plan, in_flight, 40_000, seed=19).per_second
    if cached := [in_flight for in_flight in (100, 1000) if wanted.any([f"cached-reads-{in_flight}"])]:
        session.load(plan, 1000, 100_000, seed=23)  # The same seed selects the same keys again.
        found |= {f"cached-reads-{n}": session.load(plan, n, 100_000, seed=23).per_second for n in cached}
    return found


LARGE_COLUMNS: dict[str, Column] = {
    "etcd-pods": Column("etcd, three members", "power", lambda s: EtcdCluster(3, s.etcd, s.disk, _QUOTA)),
    "disk-pods": Column("RaftKV, three members, disk mode", "power", lambda s: RaftKVCluster(3, s.disk, extra=_QUOTA)),
}

LARGE_STAGES: dict[str, Stage] = {
    "pod-puts": plain(pod_puts),
    "encrypted-pods": plain(encrypted_pods),
    "operations": Stage(repeat=operations),
    "pod-defrag": plain(pod_defragmentation, 1),
    "spread-reads": plain(spread_reads),
}


def _pods(stage: str, name: str, title: str, unit: str, target: float, *, more: bool = False) -> Row:
    return Row(name, title, stage, name, unit, "disk-pods", "etcd-pods", target, more, by_default=False)


def _reads(kind: str, in_flight: int) -> Row:
    name, title = f"{kind}-reads-{in_flight}", f"{kind} linearizable reads/s over 100,000 keys, {in_flight:,} in flight"
    return Row(name, title, "spread-reads", name, "/s", "adr", "etcd", 5.0, True, by_default=False)


def _operation(figure: str, title: str) -> list[Row]:
    duration = _pods("operations", figure, f"1 GB: {title}", "s", 1.0)
    p99 = _pods("operations", f"{figure}-p99", "the same: p99 of 200 writes/s", "ms", 1.0)
    return [replace(row, name=f"1gb-{row.name}") for row in (duration, p99)]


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
    _pods("encrypted-pods", "pod-range", "CPU of a member for an uncached range of 14 MB", "ms", 0.5),
    _pods(
        "encrypted-pods", "encrypted-puts", "incompressible 12 KB values: puts/s, 100 in flight", "/s", 4.0, more=True
    ),
    replace(
        _pods("encrypted-pods", "encrypted-bandwidth", "the same: share of the disk's bandwidth", "x", 0.8, more=True),
        base=None,
        beside="etcd-pods",
        has_target=False,
        note="at 0.8 or more, the disk limits encrypted-puts",
    ),
    *(_reads(kind, in_flight) for kind in ("first", "cached") for in_flight in (100, 1000)),
    *_operation("restart", "restart after a kill"),
    *_operation("catch-up", "a new member's catch-up"),
    *_operation("backup", "backup"),
]
