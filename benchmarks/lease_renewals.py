"""The background load of `make bench-scale`: node Leases that are renewed at a fixed rate, as API servers do."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from raftkv_node.bench import workloads
from raftkv_node.bench.runner import Size, build, fill
from raftkv_node.bench.target import Target
from raftkv_node.bench.templates import Shape
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks.clusters import Cluster

_IN_FLIGHT = 1_000
_DAY_SECONDS = 86_400.0
_PREFIX = b"/bench/registry/leases/kube-node-lease/node-"
_LEASES = Shape(_PREFIX, len(_PREFIX) + 8, 300)


@dataclass
class Nodes:
    """A cluster that holds a number of node leases, and the load that renews them."""

    cluster: Cluster
    leases: int
    renewals_per_second: float
    compaction_timeout_seconds: float
    target: Target = field(init=False)
    notes: list[str] = field(default_factory=list)
    """Failures of background renewals."""

    def __post_init__(self) -> None:
        self.target = self.cluster.target(leader_only=True)
        fill(self.target, Size(key_space=self.leases), _LEASES)

    def during_renewals(self, what: Callable[[], object]) -> tuple[float, float]:
        """Runs an action during background renewals. Returns its duration and the renewals' p99 latency."""
        size = Size(
            _IN_FLIGHT,
            _IN_FLIGHT // 20,
            None,
            _DAY_SECONDS,
            self.renewals_per_second,
            key_space=self.leases,
            call_timeout_seconds=60.0,
        )
        load = build(self.target, workloads.cas(), size, _LEASES)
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
            self.notes.append(f"background renewals failed: {snapshot.errors[0]}")
            return took, math.inf
        return took, snapshot.operations[0].latency.percentile(99) / 1e9

    def compact(self, revision: int) -> float:
        """Compacts and waits until the older revisions are removed from the leader's disk. Returns the duration."""
        began = time.monotonic()
        with self.cluster.channel(user="root") as channel:
            request = rpc_pb2.CompactionRequest(revision=revision, physical=True)
            rpc_pb2_grpc.KVStub(channel).Compact(request, timeout=self.compaction_timeout_seconds)
        return time.monotonic() - began
