"""The stages of the comparison, which take measurements on a running cluster. Rows select from their results.

A stage is a function that takes a cluster and the names of the requested figures, and returns those figures. etcd and
RaftKV run the same stage with the same calls, keys and seeds. Times are in seconds, sizes in bytes, and CPU time in
microseconds.
"""

from __future__ import annotations

import statistics
import sys
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import pairwise

from raftkv_node.bench import workloads
from raftkv_node.bench.runner import Size, grant
from raftkv_node.bench.target import Target
from raftkv_node.bench.templates import Shape
from raftkv_node.bench.workloads import LoadPlan, Watchers
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks.clusters import Cluster
from benchmarks.load_generator import KEY_BYTES, PREFIX, VALUE_BYTES, Result, run_plan
from tests.support.machine import memory_bytes
from tests.support.server.processes import START_SECONDS, NodeProcess

Figures = dict[str, float]
IDLE_DEADLINE_SECONDS = 240.0
_SAMPLE_SECONDS = 1.0
_IDLE_SAMPLES = 7
"""The number of consecutive samples in which the members must be idle, so that periodic work has also finished."""
_IDLE_MARGIN_CPUS = 0.04
"""Members are idle if their total CPU usage exceeds that of the fresh cluster by less than this.

A member that is collapsing memory uses 0.05 CPUs.
"""
_BASELINE_SAMPLES = 5
_FILL_IN_FLIGHT_BYTES = 4 << 20
_AFTER_START_SECONDS = 2.0
_LARGE_VALUE_BYTES = 12_000
_RANGE_BYTES = 14e6
_RANGES = 40
"""Together, the ranges are four times as large as the value cache."""
TICK_SECONDS = 0.01
"""The resolution of the CPU time that the kernel reports."""


@dataclass(frozen=True)
class Wanted:
    """The figures that are requested from a stage, and the scale of the run (1 is a full run)."""

    figures: frozenset[str]
    scale: float = 1.0
    notes: list[str] = field(default_factory=list)
    """Notes to report with the run's figures."""

    def any(self, names: Iterable[str]) -> bool:
        """Whether any of these figures is requested."""
        return bool(self.figures.intersection(names))

    def calls(self, full: int) -> int:
        """Returns a number of calls adjusted to the run's scale."""
        return max(50, int(full * self.scale))


@dataclass
class Session:
    """A cluster during a stage, with its leader and its number of keys."""

    cluster: Cluster
    wanted: Wanted
    target: Target = field(init=False)
    keys: int = 0

    def __post_init__(self) -> None:
        self.target = self.cluster.target(leader_only=True)

    def load(self, plan: LoadPlan, in_flight: int, calls: int, *, seed: int, **more: int | float) -> Result:
        """Runs a load on the existing keys."""
        return run_plan(
            self.target,
            plan,
            in_flight=in_flight,
            requests=self.wanted.calls(calls),
            existing_keys=self.keys,
            seed=seed,
            **more,  # type: ignore[arg-type]
        )

    def puts(self, in_flight: int, calls: int, *, seed: int) -> Result:
        """Runs puts, half of them to new keys and the rest spread uniformly over the existing keys."""
        return self.load(workloads.put(), in_flight, calls, seed=seed, new_per_mille=500)

    def fill(self, keys: int, *, value_bytes: int = VALUE_BYTES) -> None:
        """Writes new keys."""
        keys = self.wanted.calls(keys)
        run_plan(
            self.target,
            workloads.put(),
            in_flight=min(1000, _FILL_IN_FLIGHT_BYTES // value_bytes),
            requests=keys,
            existing_keys=self.keys,
            new_per_mille=1000,
            value_bytes=value_bytes,
        )
        self.keys += keys

    def settle(self) -> None:
        """Waits until the members have finished their background work. Requires an earlier `record_idle_cpus`."""
        if not wait_until_idle(self.cluster, IDLE_DEADLINE_SECONDS * self.wanted.scale):
            self.wanted.notes.append("still busy when the measurement started")


def record_idle_cpus(cluster: Cluster) -> None:
    """Records the CPU usage of members before any load. Heartbeats and timers cost more on a slower host."""
    cluster.idle_cpus = statistics.median(_cpus_in_use(cluster) for _ in range(_BASELINE_SAMPLES))


def _cpus_in_use(cluster: Cluster) -> float:
    """Returns the number of CPUs that all members use during one sampling interval."""
    before = cluster.cpu_seconds()
    time.sleep(_SAMPLE_SECONDS)
    return (cluster.cpu_seconds() - before) / _SAMPLE_SECONDS


def wait_until_idle(cluster: Cluster, deadline_seconds: float = IDLE_DEADLINE_SECONDS) -> bool:
    """Waits until the members have finished their background work: drains, commits and memory management.

    Returns False and prints a line to stderr if they are still busy at the deadline.

    Raises:
        RuntimeError: if `record_idle_cpus` has not been called.
    """
    if cluster.idle_cpus is None:
        raise RuntimeError(f"the idle CPU usage of {cluster.kind} is unknown; call record_idle_cpus first")
    deadline = time.monotonic() + deadline_seconds
    limit, idle = cluster.idle_cpus + _IDLE_MARGIN_CPUS, 0
    while idle < _IDLE_SAMPLES and time.monotonic() < deadline:
        idle = idle + 1 if _cpus_in_use(cluster) < limit else 0
    if idle < _IDLE_SAMPLES:
        print(f"{cluster.kind} was still busy when the measurement started", file=sys.stderr)
    return idle >= _IDLE_SAMPLES


def busiest_seconds(member: NodeProcess, before: dict[int, float]) -> float:
    """Returns the CPU time that the member's busiest thread has used since the sample ``before``."""
    return max(now - before.get(thread, 0.0) for thread, now in member.thread_seconds().items())


def renewals(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures compare-and-put, Kubernetes' most frequent write, on 50,000 keys with 1,000 in flight."""
    session = Session(cluster, wanted)
    session.fill(50_000)
    result = session.load(workloads.cas(), 1000, 60_000, seed=67)
    # If two clients renew the same key at once, the later one fails.
    return {"renewals": (result.ok - result.outcome.snapshot.operations[0].missed) / result.seconds}


def keep_alives(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures keep-alives of 10,000 leases on streams, with 1,000 and 100 in flight."""
    session, plan = Session(cluster, wanted, keys=wanted.calls(10_000)), workloads.keep_alives()
    grant(session.target, plan, Size(key_space=session.keys), Shape(PREFIX, KEY_BYTES, 0))
    return {f"keep-alives-{n}": session.load(plan, n, 200_000, seed=61).per_second for n in (1000, 100)}


def watch_latency(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the latency from put to event for 1,000 watchers on 50 streams, at 20 puts per second."""
    session = Session(cluster, wanted)
    session.fill(1_000)
    snapshot = session.load(workloads.put(Watchers(1_000, 50)), 10, 200, seed=31, rate=20.0).outcome.snapshot
    if snapshot.events.count != snapshot.events_expected:
        raise RuntimeError(f"{snapshot.events.count} of {snapshot.events_expected} events were received")
    return {f"watch-p{percent}": snapshot.events.percentile(percent) / 1e9 for percent in (50, 99)}


def spread_reads(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures linearizable reads of random keys among 100,000 of 256 bytes, from an empty and from a full cache.

    A put caches its value, so the members are restarted before the first reads. A start caches at most the
    newest quarter of the keys, and 82% of the reads are of a key that was not read before.
    """
    record_idle_cpus(cluster)
    session, plan = Session(cluster, wanted), workloads.read(serializable=False, limit=1)
    session.fill(100_000)
    session.settle()
    cluster.kill_all()
    cluster.start()
    session.target = cluster.target(leader_only=True)
    time.sleep(_AFTER_START_SECONDS * wanted.scale)
    first = session.load(plan, 100, 40_000, seed=19)
    session.load(plan, 1000, 100_000, seed=23)  # The same seed selects the same keys again.
    return {"first-reads": first.per_second, "cached-reads": session.load(plan, 100, 100_000, seed=23).per_second}


def large_values(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures puts of incompressible 12 KB values, and then a member's CPU time per range of 14 MB.

    Every value is read once, so it is not in the value cache.
    """
    record_idle_cpus(cluster)
    session, calls = Session(cluster, wanted), int(_RANGES * _RANGE_BYTES / _LARGE_VALUE_BYTES)
    puts = session.load(workloads.put(), 100, calls, seed=7, new_per_mille=1000, value_bytes=_LARGE_VALUE_BYTES)
    session.settle()
    # The load generator scatters its keys evenly over these ranges.
    starts = [b"%s%016x" % (PREFIX, (number << 64) // _RANGES) for number in range(_RANGES)]
    requests = [rpc_pb2.RangeRequest(key=key, range_end=end) for key, end in pairwise([*starts, PREFIX + b"\xff"])]
    leader = cluster.leader()
    with cluster.channel(leader) as channel:
        kv, before = rpc_pb2_grpc.KVStub(channel), leader.cpu_seconds()
        received = sum(len(pair.value) for request in requests for pair in kv.Range(request, START_SECONDS).kvs)
        seconds = max(leader.cpu_seconds() - before, TICK_SECONDS)
    if received < puts.ok * _LARGE_VALUE_BYTES:
        raise RuntimeError(f"the ranges returned {received} bytes, which is too little for {puts.ok} values")
    return {"large-puts": puts.per_second, "large-range": seconds / received * _RANGE_BYTES}


def memory(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the resident memory of an empty member, and of all idle members with 100,000 keys."""
    record_idle_cpus(cluster)
    found = {
        name: statistics.mean(memory_bytes(member.pid, kind) for member in cluster.members)
        for name, kind in (("idle-memory", "VmRSS"), ("idle-anonymous", "RssAnon"))
    }
    session = Session(cluster, wanted)
    session.fill(100_000)
    session.settle()
    without_log_buffers = cluster.resident_bytes(shared=not cluster.has_log_buffer)
    return found | {"memory": without_log_buffers, "memory-counted": cluster.resident_bytes()}


def restart(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the time from starting a stopped member with 1,000,000 keys to its first linearizable read."""
    Session(cluster, wanted).fill(1_000_000)
    (member,) = cluster.members
    member.stop()
    began = time.monotonic()
    member.start()
    cluster.wait_healthy()
    return {"restart": time.monotonic() - began, "database": cluster.database_bytes()}
