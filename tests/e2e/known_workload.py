"""Work whose numbers are known, done on every member of a cluster, to compare with what metrics say of it."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.e2e.kube import CLIENT_PORT

PUTS, RANGES, REFUSED, VALUE_BYTES = 200, 100, 5, 10_000
"""Calls of each kind to every member; those that are refused are puts without a key."""
_PAUSE_SECONDS = 0.025
"""After each put, so that they go on for several scrapes: a gauge shows nothing of work between two of them."""


@dataclass
class Work:
    """What was done, and on whom."""

    pods: dict[str, str]
    """Name to address."""
    ids: dict[str, str] = field(default_factory=dict)
    """Pod to member id, in hexadecimal."""
    leader: str = ""
    """The pod that leads since the lead was moved, once."""
    slowest_seconds: float = 0.0
    """Of all puts, as their clients saw them."""

    def begin(self) -> None:
        """One call of each kind to every member: a rate does not see the first event of a series."""
        for pod, address in self.pods.items():
            _call(pod, address, 1, 1, 1)

    def do(self) -> None:
        """Puts, ranges and refused calls on all members at once; then the lead moves."""
        with ThreadPoolExecutor(len(self.pods)) as pool:
            self.slowest_seconds = max(pool.map(_share, self.pods, self.pods.values()))
        for pod, address in self.pods.items():
            with _channel(address) as channel:
                status = rpc_pb2_grpc.MaintenanceStub(channel).Status(rpc_pb2.StatusRequest(), timeout=30)
            self.ids[pod] = f"{status.header.member_id:x}"
            if status.leader == status.header.member_id:
                self.leader = pod
        before, self.leader = self.leader, next(pod for pod in self.pods if pod != self.leader)
        target = rpc_pb2.MoveLeaderRequest(targetID=int(self.ids[self.leader], 16))
        with _channel(self.pods[before]) as channel:
            rpc_pb2_grpc.MaintenanceStub(channel).MoveLeader(target, timeout=30)


def _channel(address: str) -> grpc.Channel:
    return grpc.insecure_channel(f"{address}:{CLIENT_PORT}", options=[("grpc.use_local_subchannel_pool", 1)])


def _share(pod: str, address: str) -> float:
    return _call(pod, address, PUTS, RANGES, REFUSED)


def _call(pod: str, address: str, puts: int, ranges: int, refused: int) -> float:
    """Calls to one member; the seconds of the slowest put."""
    took = []
    with _channel(address) as channel:
        stub = rpc_pb2_grpc.KVStub(channel)
        for number in range(puts):
            began = time.monotonic()
            stub.Put(rpc_pb2.PutRequest(key=f"{pod}/{number}".encode(), value=bytes(VALUE_BYTES)), timeout=30)
            took.append(time.monotonic() - began)
            time.sleep(_PAUSE_SECONDS)
        for number in range(ranges):
            assert stub.Range(rpc_pb2.RangeRequest(key=f"{pod}/{number}".encode()), timeout=30).count == 1
        for _ in range(refused):
            error = stub.Put.future(rpc_pb2.PutRequest(), timeout=30).exception()
            assert error is not None and error.code() is grpc.StatusCode.INVALID_ARGUMENT
    return max(took)
