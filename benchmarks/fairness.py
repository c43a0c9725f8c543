"""Measures how a flooding user affects another user's writes, on etcd and on RaftKV in the same run.

    python -m benchmarks.fairness [--floods puts,ranges,replays] [--via leader,follower] [--seconds 10] [--size 3]

One user writes 100 times a second to the leader. The other user floods the leader or a follower. Each row measures a
fresh cluster three times: with only the writer, with only the flood, and with both. A row meets the target if the
writer sees no error, its p99 stays within three times the quiet value, and the flood keeps half of its solo rate.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

import grpc
from raftkv_node.bench import runner, workloads
from raftkv_node.bench.templates import Shape
from raftkv_node.pb import auth_pb2, rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.target import Target, parse_endpoints

from benchmarks.clusters import Cluster, EtcdCluster, RaftKVCluster, end_as_interrupted

MAX_P99_RATIO = 3.0
MIN_FLOOD_SHARE = 0.5
WRITES_PER_SECOND = 100
WARM_UP_SECONDS = 0.5
"""Time for which the flood runs before the writer starts."""
TIMEOUT_SECONDS = 60.0
PASSWORD = "benchmark"
WRITER = Shape(b"/writer/", 32, 256)
FLOOD = Shape(b"/flood/", 32, 256)
CONCURRENT_PUTS = 1000
CONCURRENT_READS = 8
SERVER_FLAGS = ("--quota-backend-bytes", str(8 << 30), "--bcrypt-cost", "4")

Flood = Callable[[Target, int, float], float]
"""Floods a member, given the number of existing keys and a duration in seconds. Returns the achieved rate."""


def _rate(target: Target, plan: workloads.LoadPlan, clients: int, keys: int, seconds: float) -> float:
    size = runner.Size(clients, 8, None, seconds, key_space=keys, call_timeout_seconds=TIMEOUT_SECONDS)
    outcome = runner.run(target, plan, size, FLOOD)
    return outcome.all_latencies().count / outcome.wall_seconds


def flood_puts(target: Target, keys: int, seconds: float) -> float:
    """Returns puts per second."""
    return _rate(target, workloads.put(), CONCURRENT_PUTS, keys, seconds)


def flood_ranges(target: Target, keys: int, seconds: float) -> float:
    """Reads all of the flooder's keys in a loop. Returns ranges per second."""
    return _rate(target, workloads.read(serializable=False, limit=0), CONCURRENT_READS, keys, seconds)


def flood_replays(target: Target, keys: int, seconds: float) -> float:
    """Replays the history of the flooder's keys in a loop. Returns megabytes of events per second."""
    create = rpc_pb2.WatchCreateRequest(key=FLOOD.prefix, range_end=FLOOD.end, start_revision=1)
    request = rpc_pb2.WatchRequest(create_request=create).SerializeToString()
    metadata = (("token", target.token),) if target.token else ()
    history_bytes = keys * (FLOOD.key_bytes + FLOOD.value_bytes)
    started = time.monotonic()

    def replay_once(channel: grpc.Channel) -> Generator[int, None, None]:
        # The responses are not parsed, so that this process is not the bottleneck.
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch")
        responses = watch(iter([request]), timeout=seconds + TIMEOUT_SECONDS, metadata=metadata)
        try:
            yield from map(len, responses)
        finally:
            responses.cancel()

    def replay_until_done(_number: int) -> int:
        total = 0
        with target.channel(target.endpoints[0]) as channel:
            while time.monotonic() < started + seconds:
                end = total + history_bytes
                with closing(replay_once(channel)) as sizes:
                    while total < end and time.monotonic() < started + seconds:
                        total += next(sizes)
        return total

    with ThreadPoolExecutor(CONCURRENT_READS) as threads:
        received = sum(threads.map(replay_until_done, range(CONCURRENT_READS)))
    return received / 1e6 / (time.monotonic() - started)


FLOODS: dict[str, tuple[Flood, str]] = {
    "puts": (flood_puts, "puts/s"),
    "ranges": (flood_ranges, "ranges/s"),
    "replays": (flood_replays, "MB/s"),
}


def write_steadily(target: Target, seconds: float, shape: Shape = WRITER) -> tuple[float, int]:
    """Writes at a fixed rate. Returns the p99 latency in milliseconds, and the number of errors."""
    size = runner.Size(200, 1, None, seconds, WRITES_PER_SECOND, key_space=1000, call_timeout_seconds=TIMEOUT_SECONDS)
    outcome = runner.run(target, workloads.put(), size, shape)
    return outcome.all_latencies().percentile(99) / 1e6, outcome.errors


def enable_auth(target: Target, shapes: dict[str, Shape]) -> None:
    """Creates root and one user for each key prefix, and enables authentication."""
    with target.channel(target.endpoints[0]) as channel:
        auth = rpc_pb2_grpc.AuthStub(channel)
        for name in ("root", *shapes):
            auth.UserAdd(rpc_pb2.AuthUserAddRequest(name=name, password=PASSWORD), timeout=TIMEOUT_SECONDS)
            auth.RoleAdd(rpc_pb2.AuthRoleAddRequest(name=name), timeout=TIMEOUT_SECONDS)
            auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user=name, role=name), timeout=TIMEOUT_SECONDS)
        for name, shape in shapes.items():
            keys = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=shape.prefix, range_end=shape.end)
            grant = rpc_pb2.AuthRoleGrantPermissionRequest(name=name, perm=keys)
            auth.RoleGrantPermission(grant, timeout=TIMEOUT_SECONDS)
        auth.AuthEnable(rpc_pb2.AuthEnableRequest(), timeout=TIMEOUT_SECONDS)


@dataclass(frozen=True)
class Result:
    """The measurements of one row."""

    quiet_p99_ms: float
    flooded_p99_ms: float
    writer_errors: int
    solo_rate: float
    shared_rate: float

    @property
    def meets_target(self) -> bool:
        return (
            not self.writer_errors
            and self.flooded_p99_ms <= MAX_P99_RATIO * self.quiet_p99_ms
            and self.shared_rate >= MIN_FLOOD_SHARE * self.solo_rate > 0
        )


def measure(cluster: Cluster, flood: Flood, keys: int, seconds: float, *, via_follower: bool, auth: bool) -> Result:
    """Measures one row on a fresh cluster."""
    leader = cluster.leader()
    writer = flooder = cluster.target(leader_only=True)
    if via_follower:
        follower = next(member for member in cluster.members if member is not leader)
        flooder = replace(writer, endpoints=parse_endpoints(follower.endpoint)[0])
    runner.fill(writer, runner.Size(key_space=keys, call_timeout_seconds=TIMEOUT_SECONDS), FLOOD)
    if auth:
        enable_auth(writer, {"writer": WRITER, "flooder": FLOOD})
        cluster.wait_healthy()
        writer, flooder = writer.logged_in("writer", PASSWORD), flooder.logged_in("flooder", PASSWORD)
    time.sleep(WARM_UP_SECONDS)
    quiet_p99_ms, quiet_errors = write_steadily(writer, seconds)
    solo_rate = flood(flooder, keys, seconds + WARM_UP_SECONDS)
    with ThreadPoolExecutor(1) as threads:
        shared_rate = threads.submit(flood, flooder, keys, seconds + WARM_UP_SECONDS)
        time.sleep(WARM_UP_SECONDS)
        flooded_p99_ms, errors = write_steadily(writer, seconds)
    return Result(quiet_p99_ms, flooded_p99_ms, quiet_errors + errors, solo_rate, shared_rate.result())


def main() -> None:
    """Prints one table row for each flood, member and server."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--floods", default=",".join(FLOODS))
    parser.add_argument("--via", default="leader,follower", help="the members to flood")
    parser.add_argument("--servers", default="etcd,RaftKV")
    parser.add_argument("--seconds", type=float, default=10.0, help="duration of each measurement")
    parser.add_argument("--keys", type=int, default=50_000, help="keys that a range or a replay reads")
    parser.add_argument("--size", type=int, default=3, help="number of members")
    parser.add_argument("--no-auth", action="store_true", help="distinguish the clients only by their connections")
    parser.add_argument("--etcd", type=Path, default=Path("/usr/bin"), help="directory of the etcd binary")
    parser.add_argument("--directory", type=Path, help="directory for the members' data")
    parser.add_argument("--adr-directory", type=Path, help="directory for RaftKV's log buffers (default: disk mode)")
    parser.add_argument("--program", type=Path, help="the raftkv binary, for example of a compiled build")
    options = parser.parse_args()
    if options.size < 2 and "follower" in options.via:
        parser.error("a flood through a follower requires at least two members")
    end_as_interrupted()
    servers: dict[str, Callable[[], Cluster]] = {
        "etcd": lambda: EtcdCluster(options.size, options.etcd, options.directory, SERVER_FLAGS),
        "RaftKV": lambda: RaftKVCluster(
            options.size, options.directory, options.adr_directory, SERVER_FLAGS, program=options.program
        ),
    }
    print("| flood | via | server | quiet p99, ms | flooded p99, ms | errors | solo flood | shared flood | target |")
    print("| --- | --- | --- | ---: | ---: | ---: | ---: | ---: | --- |")
    for name in options.floods.split(","):
        flood, unit = FLOODS[name]
        for via in options.via.split(","):
            for server in options.servers.split(","):
                with servers[server]() as cluster:
                    result = measure(
                        cluster,
                        flood,
                        options.keys,
                        options.seconds,
                        via_follower=via == "follower",
                        auth=not options.no_auth,
                    )
                print(
                    f"| {name} | {via} | {server} | {result.quiet_p99_ms:.1f} | {result.flooded_p99_ms:.1f} "
                    f"| {result.writer_errors} | {result.solo_rate:,.1f} {unit} | {result.shared_rate:,.1f} {unit} "
                    f"| {'met' if result.meets_target else 'missed'} |",
                    flush=True,
                )


if __name__ == "__main__":
    main()
