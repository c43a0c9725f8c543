"""Stages with the workload of a large Kubernetes cluster: millions of objects, constant renewals, watches and lists.

Each stage measures while leases are renewed with a compare-and-put on the last seen revision, as API servers do.
Background renewals are an open loop at the same rate for every kind of cluster. The full rate is the highest rate that
a cluster sustains.
"""

from __future__ import annotations

import math
import random
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace

import grpc
from raftkv_node.bench import workloads
from raftkv_node.bench.runner import Outcome, Size, build, run
from raftkv_node.bench.target import Target
from raftkv_node.bench.templates import Shape
from raftkv_node.bench.workloads import LoadPlan, Watchers
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks.clusters import Cluster
from benchmarks.stages import Figures, Session, Wanted, busiest_seconds, record_idle_cpus
from tests.support.server.processes import NodeProcess

_DIGITS = 8
_MILLION = 1_000_000
_PACE = 2_000.0
"""Background renewals per second, which corresponds to 20,000 nodes."""
_MEASURE_SECONDS = 20.0
_TIMEOUT_SECONDS = 900.0
"""The timeout for a member to catch up with millions of objects and serve, and for a compaction."""
_FULL = 1_000
"""Calls in flight at the full rate."""
_FULL_SECONDS = 900.0
_MEASURED_CALLS = 200_000
_LEASES = 100_000
_PUTS_PER_TXN = 50
_TXNS_UNDER_WAY = 8
_WATCHERS = 10
_FEW_SECONDS = 3.0
_DAY_SECONDS = 86_400.0


def _shape(prefix: bytes, value_bytes: int) -> Shape:
    return Shape(prefix, len(prefix) + _DIGITS, value_bytes)


LEASES = _shape(b"/bench/registry/leases/kube-node-lease/node-", 300)
OBJECTS = _shape(b"/bench/registry/pods/default/pod-", 1024)


@dataclass
class Nodes:
    """A cluster that holds a number of node leases, and the load that renews them."""

    cluster: Cluster
    wanted: Wanted
    leases: int
    background_rate: float = _PACE
    """Renewals per second in `during_renewals`."""
    compaction_timeout_seconds: float = _TIMEOUT_SECONDS
    target: Target = field(init=False)

    def __post_init__(self) -> None:
        self.target = self.cluster.target(leader_only=True)
        self.write_objects(LEASES)

    def write_objects(self, shape: Shape) -> None:
        """Writes one object of this shape per lease, overwriting existing objects.

        Uses transactions, because etcd takes minutes for a million single puts.
        """
        value = random.Random(1).randbytes(shape.value_bytes)
        with self.target.channel() as channel:
            stub, under_way = rpc_pb2_grpc.KVStub(channel), deque[grpc.Future]()
            for first in range(0, self.leases, _PUTS_PER_TXN):
                request = rpc_pb2.TxnRequest()
                for number in range(first, min(first + _PUTS_PER_TXN, self.leases)):
                    request.success.add(request_put={"key": shape.key(number), "value": value})
                under_way.append(stub.Txn.future(request, timeout=_TIMEOUT_SECONDS))
                if len(under_way) > _TXNS_UNDER_WAY:
                    under_way.popleft().result()
            for one in under_way:
                one.result()

    def seconds(self, full: float) -> float:
        """Returns a duration adjusted to the run's scale."""
        return max(_FEW_SECONDS, full * self.wanted.scale)

    def renew(
        self,
        seconds: float,
        *,
        rate: float | None = _PACE,
        watchers: int = 0,
        may_miss_events: bool = False,
    ) -> Outcome:
        """Renews leases for a duration, at the full rate if ``rate`` is None."""
        size = replace(self._size, duration_seconds=seconds, rate=rate)
        plan = LoadPlan([workloads.cas_operation(stamped=True)], Watchers(watchers, watchers), knows_revisions=True)
        return _checked(run(self.target, plan, size, LEASES), may_miss_events=may_miss_events)

    def renew_in_order(self, calls: int) -> Outcome:
        """Renews leases in key order at the full rate."""
        return _checked(run(self.target, workloads.cas(), replace(self._size, total=calls, sequential=True), LEASES))

    @property
    def _size(self) -> Size:
        return Size(_FULL, _FULL // 20, total=None, key_space=self.leases, call_timeout_seconds=60.0)

    def during_renewals(self, what: Callable[[], object]) -> tuple[float, float]:
        """Runs an action during background renewals. Returns its duration and the renewals' p99 latency."""
        size = replace(self._size, duration_seconds=_DAY_SECONDS, rate=self.background_rate)
        load = build(self.target, workloads.cas(), size, LEASES)
        load.start()
        try:
            while not any(one.latency.count for one in load.snapshot().operations) and not load.wait(0.01):
                pass  # the load generator is still connecting
            began = time.monotonic()
            what()
            took = time.monotonic() - began
            # Stopping discards the calls in flight, which include those that the action has blocked the longest.
            started = load.snapshot().started
            while (now := load.snapshot()).started - now.in_flight < started and not load.wait(0.01):
                pass
        finally:
            load.stop()
            load.wait(10)
        snapshot = load.snapshot()
        if snapshot.failure:
            raise RuntimeError(f"renewals failed: {snapshot.failure}")
        if snapshot.errors:  # the duration and the stage's later measurements are still useful
            self.wanted.notes.append(f"background renewals failed: {snapshot.errors[0]}")
            return took, math.inf
        return took, snapshot.operations[0].latency.percentile(99) / 1e9

    def p99_alone(self) -> float:
        """Returns the p99 latency of renewals without other activity.

        It is measured twice and the first result is discarded, to exclude background work from the preceding writes.
        """
        for _ in range(2):
            _, p99 = self.during_renewals(lambda: time.sleep(self.seconds(_MEASURE_SECONDS)))
        if math.isinf(p99):
            raise RuntimeError("renewals failed without any other load")
        return p99

    def compact(self, revision: int) -> float:
        """Compacts and waits until the older revisions are removed from the leader's disk. Returns the duration."""
        began = time.monotonic()
        with self.target.channel() as channel:
            request = rpc_pb2.CompactionRequest(revision=revision, physical=True)
            rpc_pb2_grpc.KVStub(channel).Compact(request, timeout=self.compaction_timeout_seconds)
        return time.monotonic() - began


def _checked(outcome: Outcome, *, may_miss_events: bool = False) -> Outcome:
    """Returns the outcome. Raises if a call failed or an event is missing."""
    snapshot = outcome.snapshot
    if outcome.interrupted:
        raise KeyboardInterrupt
    if outcome.errors or snapshot.failure:
        raise RuntimeError(f"{outcome.errors} calls failed: {snapshot.failure or snapshot.errors[0][2]}")
    if snapshot.events.count < snapshot.events_expected and not may_miss_events:
        raise RuntimeError(f"only {snapshot.events.count} of {snapshot.events_expected} events were received")
    return outcome


def million(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures a member's memory, a compaction, a restart and a join, and the effect of the last three on renewals.

    The cluster holds a million leases of 300 bytes, each written twice, and a million objects of 1 KB.
    """
    nodes = Nodes(cluster, wanted, wanted.calls(_MILLION))
    nodes.write_objects(OBJECTS)
    nodes.write_objects(LEASES)
    alone = nodes.p99_alone()
    found: Figures = {
        "million-memory": cluster.resident_bytes(shared=not cluster.has_log_buffer) / len(cluster.members)
    }
    follower = next(one for one in cluster.members if one.endpoint != str(nodes.target.endpoints[0]))
    if wanted.any(["million-compacts", "million-compaction"]):
        found["million-compacts"], p99 = nodes.during_renewals(lambda: nodes.compact(nodes.target.revision()))
        found["million-compaction"] = p99 / alone
    for name, away in (("million-restart", NodeProcess.stop), ("million-joins", cluster.replace)):
        if wanted.any([name, f"{name}-p99"]):
            away(follower)
            found[name], p99 = nodes.during_renewals(lambda: _until_it_serves(cluster, follower))
            found[f"{name}-p99"] = p99 / alone
    return found


def _until_it_serves(cluster: Cluster, member: NodeProcess) -> None:
    """Starts a member and waits for its first linearizable read."""
    member.start()
    cluster.wait_healthy(_TIMEOUT_SECONDS)


def full_rate(cluster: Cluster, wanted: Wanted) -> Figures:
    """Renews 100,000 leases at the full rate for three rounds of five minutes.

    Every five minutes, API servers compact the history that is older than five minutes. The third round compacts the
    first round's history, so it is the first round in the steady state. The stage reports that round's disk writes per
    renewal and the resulting database size.
    """
    nodes = Nodes(cluster, wanted, wanted.calls(_LEASES))
    share, filled = nodes.seconds(_FULL_SECONDS) / 3, nodes.target.revision()
    nodes.renew(share, rate=None)
    first = nodes.target.revision()
    nodes.compact(filled)
    nodes.renew(share, rate=None)
    second, written = nodes.target.revision(), _written(cluster)
    with ThreadPoolExecutor(1) as executor:
        compaction = executor.submit(nodes.compact, first)
        seconds = nodes.renew(share, rate=None).snapshot.elapsed_seconds
        took = compaction.result()
    third, largest = nodes.target.revision(), cluster.database_bytes()
    return {
        "full-rate": (third - second) / seconds,
        "full-compacts": took,
        "full-disk": (_written(cluster) - written) / (third - second),
        "full-size": largest / max(second - filled, third - first),
        "full-quota": largest,
        "full-waits": cluster.log_buffer_waits(),
    }


def _written(cluster: Cluster) -> int:
    return sum(member.written_bytes() for member in cluster.members)


def lease_watchers(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the cost of an event per watcher, with 10 and 100 watchers of all leases.

    The cost excludes the renewal itself. Also measures how far the last event lags the last renewal at the full rate.
    """
    nodes = Nodes(cluster, wanted, wanted.calls(_LEASES // 5))
    seconds, found, leader = nodes.seconds(_MEASURE_SECONDS / 2), Figures(), cluster.leader()

    def cost(watchers: int) -> float:
        # Stay far below saturation, where more work only makes the members' batches larger at the same cost.
        return _cpu(leader, lambda: nodes.renew(seconds, rate=_PACE / 4, watchers=watchers))

    if wanted.any(["watcher", "watcher-growth"]):
        cost(0)  # warm-up: exclude background work from the preceding writes
        before, few, between, many, after = (cost(watchers) for watchers in (0, _WATCHERS, 0, 10 * _WATCHERS, 0))
        for name, watchers, more in (
            ("watcher", _WATCHERS, few - (before + between) / 2),
            ("watchers-100", 10 * _WATCHERS, many - (between + after) / 2),
        ):
            if more > 0:
                found[name] = more / watchers
            else:
                wanted.notes.append(f"the cost of {watchers} watchers is below the measurement noise")
    if {"watcher", "watchers-100"} <= set(found):
        found["watcher-growth"] = found["watchers-100"] / found["watcher"]
    if wanted.any(["watcher-full"]):
        found |= _watcher_at_full_rate(nodes, seconds)
    if wanted.any(["watchers-behind"]):
        snapshot = nodes.renew(seconds, rate=None, watchers=_WATCHERS, may_miss_events=True).snapshot
        missing = snapshot.events_expected - snapshot.events.count
        if missing:
            wanted.notes.append(
                f"{missing:,} of {snapshot.events_expected:,} events were not received before the timeout"
            )
        behind = snapshot.events_elapsed_seconds - snapshot.elapsed_seconds
        found["watchers-behind"] = math.inf if missing else max(1e-6, behind)
    return found


def _watcher_at_full_rate(nodes: Nodes, seconds: float) -> Figures:
    """Measures the cost of an event at the full rate, where one message carries many events.

    Only delivered events count, because a member whose watchers fall behind has not done the remaining work.
    """
    leader = nodes.cluster.leader()

    def alone() -> float:
        return _cpu(leader, lambda: nodes.renew(seconds, rate=None))

    before, began = alone(), leader.cpu_seconds()
    outcome = nodes.renew(seconds, rate=None, watchers=_WATCHERS, may_miss_events=True)
    used = (leader.cpu_seconds() - began) * 1e6
    more = used - (before + alone()) / 2 * outcome.all_latencies().count
    if more <= 0 or not outcome.snapshot.events.count:
        nodes.wanted.notes.append("the cost of watchers at the full rate is below the measurement noise")
        return {}
    return {"watcher-full": more / outcome.snapshot.events.count}


def _cpu(who: Cluster | NodeProcess, load: Callable[[], Outcome]) -> float:
    """Returns the CPU time per call of a cluster or a member, in microseconds."""
    before = who.cpu_seconds()
    outcome = load()
    return (who.cpu_seconds() - before) / outcome.all_latencies().count * 1e6


def pages(cluster: Cluster, wanted: Wanted) -> Figures:
    """Lists a million leases in pages from one client during renewals. Measures keys per second and the renewal p99."""
    nodes = Nodes(cluster, wanted, wanted.calls(_MILLION))
    alone = nodes.p99_alone()
    found, slowest = Figures(), 0.0
    for page in 500, 10_000:
        plan = LoadPlan(workloads.list_operations(page))
        size = Size(1, 1, total=1, key_space=nodes.leases, call_timeout_seconds=60.0)
        took, p99 = nodes.during_renewals(lambda plan=plan, size=size: _checked(run(nodes.target, plan, size, LEASES)))  # type: ignore[misc]
        found[f"pages-{page}"], slowest = nodes.leases / took, max(slowest, p99)
    return {**found, "pages-renewals": slowest / alone}


def _renewal_cost(nodes: Nodes) -> float:
    """Returns all members' CPU time per renewal of a random lease, excluding the load generator's initial list."""
    size = Size(_FULL, _FULL // 20, total=nodes.wanted.calls(_MEASURED_CALLS), key_space=nodes.leases)
    load = build(nodes.target, workloads.cas(), size, LEASES)
    before = nodes.cluster.cpu_seconds()
    load.start()
    load.wait(_TIMEOUT_SECONDS)
    used, snapshot = nodes.cluster.cpu_seconds() - before, load.snapshot()
    if snapshot.failure or snapshot.errors:
        raise RuntimeError(f"renewals failed: {snapshot.failure or snapshot.errors[0]}")
    return used / snapshot.operations[0].latency.count


def history(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures how the CPU time per renewal grows with ten times as much uncompacted history.

    The history has 400,000 and four million revisions at the midpoints of the two measurements.
    """
    nodes = Nodes(cluster, wanted, wanted.calls(_LEASES))
    costs = []
    for revisions in 400_000, 4 * _MILLION:
        nodes.renew_in_order(max(1, wanted.calls(revisions - _MEASURED_CALLS // 2) - nodes.target.revision()))
        costs.append(_renewal_cost(nodes))
    return {"history-growth": costs[1] / costs[0]}


def keys(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the ratio of the CPU time per renewal with a million leases to that with 100,000."""
    record_idle_cpus(cluster)
    costs = []
    for leases in _LEASES, _MILLION:
        nodes = Nodes(cluster, wanted, wanted.calls(leases))
        nodes.write_objects(LEASES)  # the first renewal of a key costs more than later ones
        Session(cluster, wanted).settle()
        costs.append(_renewal_cost(nodes))
    return {"key-growth": costs[1] / costs[0]}


def members(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the CPU time per renewal of the average member and of the leader's busiest thread.

    The members' idle usage is subtracted from the average. The thread's work grows with the number of followers.
    """
    record_idle_cpus(cluster)
    assert cluster.idle_cpus is not None
    nodes = Nodes(cluster, wanted, wanted.calls(_LEASES // 10))
    seconds, leader = nodes.seconds(_MEASURE_SECONDS), cluster.leader()
    threads = leader.thread_seconds()
    used = _cpu(cluster, lambda: nodes.renew(seconds)) - cluster.idle_cpus / _PACE * 1e6
    found: Figures = {"leader-cost": busiest_seconds(leader, threads) / (seconds * _PACE) * 1e6}
    return found | {"member-cost": used / len(cluster.members)} if used > 0 else found
