"""Measures how a flooding user affects another user's writes, on etcd and on RaftKV in the same run.

    python -m benchmarks.fairness [--floods puts,ranges,replays] [--via leader,follower] [--seconds 8] [--size 3]

One user writes 100 times a second to the leader. The other user floods the leader or a follower. Each flood and server
gets a fresh cluster, which is measured with only the writer, with only the flood, and with both. A row meets the target
if the writer sees no error, its p99 stays within three times the quiet value, and the flood keeps half its solo rate.

The flood comes from a separate process with the scheduling policy SCHED_IDLE, so it only uses CPU time that neither the
members nor the writer want. Nothing is pinned. The members still compete with each other for this machine's CPUs.
"""

from __future__ import annotations

import argparse
import itertools
import multiprocessing
import os
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

import grpc
from raftkv_node.bench import runner, workloads
from raftkv_node.bench.target import Target
from raftkv_node.bench.templates import Shape
from raftkv_node.pb import rpc_pb2
from raftkv_node.remote.flags import parse_endpoints

from benchmarks.clusters import PASSWORD, Cluster, EtcdCluster, RaftKVCluster, enable_auth, interrupt_on_sigterm
from benchmarks.etcd_binary import etcd_directory

MAX_P99_RATIO = 3.0
MIN_FLOOD_SHARE = 0.5
WRITES_PER_SECOND = 100
SETTLING_SECONDS = 1.0
"""Time in which the members finish storing the initial keys, before the quiet latency is measured."""
TIMEOUT_SECONDS = 60.0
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
        with target.channel() as channel:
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


@dataclass(frozen=True)
class Latency:
    """The writer's measurements in one phase."""

    p50_ms: float
    p99_ms: float
    errors: int


def write_steadily(target: Target, seconds: float) -> Latency:
    """Writes at a fixed rate."""
    size = runner.Size(200, 1, None, seconds, WRITES_PER_SECOND, key_space=1000, call_timeout_seconds=TIMEOUT_SECONDS)
    outcome = runner.run(target, workloads.put(), size, WRITER)
    latencies = outcome.all_latencies()
    return Latency(latencies.percentile(50) / 1e6, latencies.percentile(99) / 1e6, outcome.errors)


@dataclass(frozen=True)
class Result:
    """The measurements of one row."""

    via: str
    quiet: Latency
    flooded: Latency
    solo_rate: float
    shared_rate: float

    @property
    def writer_errors(self) -> int:
        return self.quiet.errors + self.flooded.errors

    @property
    def meets_target(self) -> bool:
        return (
            not self.writer_errors
            and self.flooded.p99_ms <= MAX_P99_RATIO * self.quiet.p99_ms
            and self.shared_rate >= MIN_FLOOD_SHARE * self.solo_rate > 0
        )


def idle_process() -> Executor:
    """Starts the process that generates floods. Its threads inherit its scheduling policy."""
    process = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
    process.submit(_use_only_idle_time).result()
    return process


def _use_only_idle_time() -> None:
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))


def measure(
    cluster: Cluster, generator: Executor, flood: Flood, vias: Sequence[str], keys: int, seconds: float, *, auth: bool
) -> Iterator[Result]:
    """Measures one flood on a fresh cluster, through each of `vias`. The flood runs in `generator`."""
    leader = cluster.leader()
    writer = flooder = cluster.target(leader_only=True)
    runner.fill(writer, runner.Size(key_space=keys, call_timeout_seconds=TIMEOUT_SECONDS), FLOOD)
    if auth:
        enable_auth(writer, {"writer": WRITER, "flooder": FLOOD})
        writer, flooder = writer.logged_in("writer", PASSWORD), flooder.logged_in("flooder", PASSWORD)
    cluster.wait_healthy()
    time.sleep(SETTLING_SECONDS)
    quiet = write_steadily(writer, seconds)
    for via in vias:
        member = next(member for member in cluster.members if (member is leader) == (via == "leader"))
        flooder = replace(flooder, endpoints=parse_endpoints(member.endpoint)[0])
        solo_rate = generator.submit(flood, flooder, keys, seconds / 2).result()
        shared_rate = generator.submit(flood, flooder, keys, seconds)
        flooded = write_steadily(writer, seconds)
        yield Result(via, quiet, flooded, solo_rate, shared_rate.result())


def row(name: str, server: str, result: Result) -> str:
    """Returns a result as a row of the table."""
    quiet, flooded, unit = result.quiet, result.flooded, FLOODS[name][1]
    return (
        f"| {name} | {result.via} | {server} | {quiet.p50_ms:.1f} / {quiet.p99_ms:.1f} "
        f"| {flooded.p50_ms:.1f} / {flooded.p99_ms:.1f} | {flooded.p99_ms / quiet.p99_ms:.1f} | {result.writer_errors} "
        f"| {result.solo_rate:,.1f} {unit} | {result.shared_rate:,.1f} {unit} "
        f"| {'met' if result.meets_target else 'missed'} |"
    )


def main() -> None:
    """Prints one table row for each flood, member and server."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--floods", default=",".join(FLOODS))
    parser.add_argument("--via", default="leader,follower", help="the members to flood")
    parser.add_argument("--servers", default="etcd,RaftKV")
    parser.add_argument("--seconds", type=float, default=8.0, help="duration of a phase with the writer")
    parser.add_argument("--keys", type=int, default=50_000, help="keys that a range or a replay reads")
    parser.add_argument("--size", type=int, default=3, help="number of members")
    parser.add_argument("--no-auth", action="store_true", help="distinguish the clients only by their connections")
    parser.add_argument("--directory", type=Path, help="directory for the members' data")
    parser.add_argument("--adr-directory", type=Path, help="directory for RaftKV's log buffers (default: disk mode)")
    parser.add_argument("--program", type=Path, help="the raftkv binary, for example of a compiled build")
    options = parser.parse_args()
    floods, vias, names = options.floods.split(","), options.via.split(","), options.servers.split(",")
    if unknown := {*floods} - {*FLOODS} | {*vias} - {"leader", "follower"} | {*names} - {"etcd", "RaftKV"}:
        parser.error(f"unknown flood, member or server: {', '.join(sorted(unknown))}")
    if options.size < 2 and "follower" in vias:
        parser.error("a flood through a follower requires at least two members")
    interrupt_on_sigterm()
    if "etcd" in names:
        etcd_directory()  # prints the version before the table
    servers: dict[str, Callable[[], Cluster]] = {
        "etcd": lambda: EtcdCluster(options.size, etcd_directory(), options.directory, SERVER_FLAGS),
        "RaftKV": lambda: RaftKVCluster(
            options.size, options.directory, options.adr_directory, SERVER_FLAGS, binary=options.program
        ),
    }
    print(
        "| flood | via | server | quiet p50 / p99, ms | flooded p50 / p99, ms | p99 ratio | errors "
        "| solo flood | shared flood | target |\n| --- | --- | --- | ---: | ---: | ---: | ---: | ---: | ---: | --- |"
    )
    with idle_process() as generator:
        for name, server in itertools.product(floods, names):
            with servers[server]() as cluster:
                for result in measure(
                    cluster, generator, FLOODS[name][0], vias, options.keys, options.seconds, auth=not options.no_auth
                ):
                    print(row(name, server, result), flush=True)


if __name__ == "__main__":
    main()
