"""Measures the cost of a million leases: memory, a member restart, a leader change, and keep-alives.

    python -m benchmarks.many_leases [--leases 1000000] [--keep-alives 1000000] [--members 3]

Keep-alives add no log entries. Three RaftKV members run on this machine with log buffers on tmpfs. They share the CPUs
with the load generator.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Callable
from pathlib import Path

import grpc
from raftkv_node.bench import workloads
from raftkv_node.bench.runner import Size, grant
from raftkv_node.bench.templates import Shape
from raftkv_node.bench.workloads import LoadPlan
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks.clusters import Cluster, RaftKVCluster, interrupt_on_sigterm
from benchmarks.compare_with_etcd import this_machine
from benchmarks.load_generator import KEY_BYTES, PREFIX, run_plan
from tests.support.server.processes import NodeProcess

_MEBIBYTE = 1 << 20
_SECONDS = 120.0


def entries(member: NodeProcess) -> int:
    """The index of the last committed entry."""
    with grpc.insecure_channel(member.endpoint) as channel:
        return int(rpc_pb2_grpc.MaintenanceStub(channel).Status(rpc_pb2.StatusRequest(), timeout=_SECONDS).raftIndex)


def is_kept_alive(member: NodeProcess, lease: int) -> bool:
    """Whether a keep-alive for the lease succeeds, which requires a leader."""
    request = rpc_pb2.LeaseKeepAliveRequest(ID=lease - (1 << 64))
    with grpc.insecure_channel(member.endpoint) as channel:
        try:
            return next(rpc_pb2_grpc.LeaseStub(channel).LeaseKeepAlive(iter([request]), timeout=1)).TTL > 0
        except grpc.RpcError:
            return False


def seconds_until(condition: Callable[[], bool]) -> float:
    """Returns the time until the condition is true."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > _SECONDS:
            raise TimeoutError(f"the condition was not met within {_SECONDS:.0f} s")
        time.sleep(0.01)
    return time.monotonic() - began


def keep_alives(cluster: Cluster, plan: LoadPlan, leases: int, calls: int) -> None:
    """Measures the rate of keep-alives and the resulting growth of the log."""
    for in_flight in (100, 1000, 10_000):
        before, leader = entries(cluster.leader()), cluster.target(leader_only=True)
        result = run_plan(leader, plan, in_flight=in_flight, requests=calls, existing_keys=leases)
        grown = entries(cluster.leader()) - before
        print(
            f"keep-alives, {in_flight:,} in flight: {result.per_second:,.0f}/s, p99 {result.p99_us / 1000:.1f} ms; "
            f"{grown} log entries for {calls:,} calls; "
            f"load generator CPU {result.generator_cpu_seconds / result.seconds:.0%}"
        )


def main() -> None:
    """Runs the benchmark and prints the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--leases", type=int, default=1_000_000)
    parser.add_argument("--keep-alives", type=int, default=1_000_000)
    parser.add_argument("--members", type=int, default=3)
    options = parser.parse_args()
    interrupt_on_sigterm()
    machine = this_machine()
    print(f"{machine['processors']} x {machine['processor']}; load {os.getloadavg()[0]:.1f}; {machine['commit']}")
    plan = workloads.keep_alives()
    with RaftKVCluster(options.members, None, Path("/dev/shm")) as cluster:
        fresh = [member.resident_bytes(shared=False) for member in cluster.members]
        began = time.monotonic()
        size = Size(key_space=options.leases, call_timeout_seconds=_SECONDS)
        grant(cluster.target(leader_only=True), plan, size, Shape(PREFIX, KEY_BYTES, 0))
        print(f"{options.leases:,} leases granted: {options.leases / (time.monotonic() - began):,.0f}/s")
        leader = cluster.leader()
        for member, before in zip(cluster.members, fresh, strict=True):
            grown = (member.resident_bytes(shared=False) - before) / _MEBIBYTE
            print(f"memory of {member.name}{' (leader)' if member is leader else ''}: {grown:,.0f} MiB more")
        keep_alives(cluster, plan, options.leases, options.keep_alives)
        follower = next(member for member in cluster.members if member is not leader)
        follower.stop()
        follower.start()
        print(f"time until a restarted member serves: {seconds_until(follower.healthy):.1f} s")
        leader.kill()
        took = seconds_until(lambda: is_kept_alive(follower, plan.first_lease))
        print(f"time until keep-alives succeed after the leader is killed: {took:.1f} s")


if __name__ == "__main__":
    main()
