"""A workload with known counts that runs on every member of a cluster, for comparison with the metrics."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.kube import CLIENT_PORT
from tests.support.values import incompressible
from tests.support.writer import Connect

PUTS, RANGES, REFUSED, VALUE_BYTES = 200, 100, 5, 10_000
"""The number of calls of each kind per member. The rejected calls are puts without a key."""
_PAUSE_SECONDS = 0.025
"""The pause after each put, so that the puts span several scrapes. A gauge misses work between two scrapes."""


@dataclass
class Workload:
    """The workload that was run, and the members that received it."""

    pods: dict[str, str]
    """Maps pod names to addresses."""
    connect: Connect = field(repr=False)
    """A client that may transfer leadership."""
    ids: dict[str, str] = field(default_factory=dict)
    """Maps pod names to hexadecimal member IDs."""
    leader: str = ""
    """The leader's pod after the workload's single leadership transfer."""
    slowest_seconds: float = 0.0
    """The longest put latency that a client observed."""

    def begin(self) -> None:
        """Sends one call of each kind to every member, because a rate misses the first event of a series."""
        for pod, address in self.pods.items():
            self._call(pod, address, 1, 1, 1)

    def do(self) -> None:
        """Sends puts, ranges and rejected calls to all members concurrently, and then transfers leadership."""
        with ThreadPoolExecutor(len(self.pods)) as pool:
            self.slowest_seconds = max(pool.map(self._share, self.pods, self.pods.values()))
        for pod, address in self.pods.items():
            with self._channel(address) as channel:
                status = rpc_pb2_grpc.MaintenanceStub(channel).Status(rpc_pb2.StatusRequest(), timeout=30)
            self.ids[pod] = f"{status.header.member_id:x}"
            if status.leader == status.header.member_id:
                self.leader = pod
        before, self.leader = self.leader, next(pod for pod in self.pods if pod != self.leader)
        target = rpc_pb2.MoveLeaderRequest(targetID=int(self.ids[self.leader], 16))
        with self._channel(self.pods[before]) as channel:
            rpc_pb2_grpc.MaintenanceStub(channel).MoveLeader(target, timeout=30)

    def _channel(self, address: str) -> grpc.Channel:
        return self.connect(f"{address}:{CLIENT_PORT}")

    def _share(self, pod: str, address: str) -> float:
        return self._call(pod, address, PUTS, RANGES, REFUSED)

    def _call(self, pod: str, address: str, puts: int, ranges: int, refused: int) -> float:
        """Sends calls to one member. Returns the longest put latency in seconds."""
        took = []
        with self._channel(address) as channel:
            # The first call also logs in, which must not count as the latency of a put.
            rpc_pb2_grpc.MaintenanceStub(channel).Status(rpc_pb2.StatusRequest(), timeout=30)
            stub = rpc_pb2_grpc.KVStub(channel)
            for number in range(puts):
                began = time.monotonic()
                stub.Put(
                    rpc_pb2.PutRequest(key=f"{pod}/{number}".encode(), value=incompressible(VALUE_BYTES)), timeout=30
                )
                took.append(time.monotonic() - began)
                time.sleep(_PAUSE_SECONDS)
            for number in range(ranges):
                assert stub.Range(rpc_pb2.RangeRequest(key=f"{pod}/{number}".encode()), timeout=30).count == 1
            for _ in range(refused):
                error = stub.Put.future(rpc_pb2.PutRequest(), timeout=30).exception()
                assert error is not None and error.code() is grpc.StatusCode.INVALID_ARGUMENT
        return max(took)
