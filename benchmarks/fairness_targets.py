"""The rows for the effect of a flooding user on the writes of other users, and their stages.

Each cluster is measured with only the writers, with only the flood, and with both.

The flood comes from a separate process with the scheduling policy SCHED_IDLE, so it only uses CPU time that neither the
members nor the writer want. Nothing is pinned. The members still compete with each other for this machine's CPUs.
"""

from __future__ import annotations

import itertools
import multiprocessing
import os
import time
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import grpc
from raftkv_node.bench import runner, workloads
from raftkv_node.bench.target import Target
from raftkv_node.bench.templates import Shape
from raftkv_node.pb import rpc_pb2

from benchmarks.clusters import PASSWORD, Cluster, EtcdCluster, RaftKVCluster, enable_auth
from benchmarks.stages import Figures, Wanted
from benchmarks.target_types import Column, Row, Setup, Stage, StageRows, plain
from tests.interop.control_plane import tenants

MAX_P99_RATIO = 3.0
MIN_FLOOD_SHARE = 0.5
WRITES_PER_SECOND = 100
SETTLING_SECONDS = 1.0
"""Time in which the members finish storing the initial keys, before the quiet latency is measured."""
WARM_UP_SECONDS = 2.0
"""Time in which the API server finishes its start-up work and the tenants connect. It is not measured."""
MIN_PHASE_SECONDS = 1.0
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


def _write_steadily(target: Target, seconds: float) -> tuple[float, int]:
    """Writes at a fixed rate. Returns the p99 latency in seconds and the number of errors."""
    size = runner.Size(200, 1, None, seconds, WRITES_PER_SECOND, key_space=1000, call_timeout_seconds=TIMEOUT_SECONDS)
    outcome = runner.run(target, workloads.put(), size, WRITER)
    return outcome.all_latencies().percentile(99) / 1e9, outcome.errors


def _use_only_idle_time() -> None:
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))


def _latency_figures(name: str, quiet: float, flooded: float) -> Figures:
    return {f"{name}-quiet": quiet, f"{name}-flooded": flooded, f"{name}-ratio": flooded / quiet}


def _flood_figures(name: str, solo: float, shared: float, errors: int) -> Figures:
    share = shared / solo if solo else 0.0
    return {f"{name}-solo": solo, f"{name}-shared": shared, f"{name}-share": share, f"{name}-errors": errors}


def two_users(flood: Flood, cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures one user's writes to the leader, while another user floods the leader and then a follower."""
    keys, seconds, found = wanted.calls(50_000), max(8 * wanted.scale, MIN_PHASE_SECONDS), Figures()
    leader, target = cluster.leader(), cluster.target(leader_only=True)
    follower = next(member for member in cluster.members if member is not leader)
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as generator:
        generator.submit(_use_only_idle_time).result()  # Its later threads inherit the policy.
        runner.fill(target, runner.Size(key_space=keys, call_timeout_seconds=TIMEOUT_SECONDS), FLOOD)
        enable_auth(target, {"writer": WRITER, "flooder": FLOOD})
        writer, flooder = target.logged_in("writer", PASSWORD), target.logged_in("flooder", PASSWORD)
        cluster.wait_healthy()
        time.sleep(SETTLING_SECONDS)
        quiet, quiet_errors = _write_steadily(writer, seconds)
        for via, member in (("leader", leader), ("follower", follower)):
            flooder = replace(flooder, endpoints=cluster.target_of(member).endpoints)
            solo = generator.submit(flood, flooder, keys, seconds / 2).result()
            shared = generator.submit(flood, flooder, keys, seconds)
            flooded, errors = _write_steadily(writer, seconds)
            found |= _latency_figures(via, quiet, flooded)
            found |= _flood_figures(via, solo, shared.result(), quiet_errors + errors)
    return found


def _p99_seconds(phase: tenants.Phase) -> Figures:
    """Returns the p99 write latency of each group of well-behaved tenants."""

    def of(*names: str) -> float:
        latencies = sorted(latency for name in names for latency in phase.latencies[name])
        return latencies[len(latencies) * 99 // 100] if latencies else float("inf")

    fast = phase.measured["percentiles_seconds"]["99"]
    return {"fast": fast, "slow": of(*tenants.STEADY), "api": of(tenants.KUBERNETES)}


def twenty_tenants(setup: Setup, column: str, wanted: Wanted) -> Figures:
    """Measures the tenants of `tests/interop/control_plane/tenants.py`. etcd has no quotas per prefix."""
    seconds, found = max(10 * wanted.scale, MIN_PHASE_SECONDS), Figures()
    etcd = setup.etcd / "etcd" if column.startswith("etcd") else None
    with TemporaryDirectory(dir=setup.disk) as root, tenants.hosted_tenants(Path(root), "disk", etcd) as hosted:

        def errors() -> int:
            return sum(len(hosted.writes[name].errors) for name in (tenants.KUBERNETES, *tenants.STEADY))

        hosted.flood_wrapper = ("chrt", "--idle", "0")
        hosted.quiet(WARM_UP_SECONDS)
        quiet = _p99_seconds(hosted.quiet(seconds))
        for flood in tenants.FLOODS:
            solo = hosted.flood_alone(flood, seconds / 2)["per_second"]
            errors_before = errors()
            contended = hosted.contended(flood, seconds)
            for group, p99 in _p99_seconds(contended).items():
                found |= _latency_figures(f"{flood}-{group}", quiet[group], p99)
            failed = errors() - errors_before + contended.measured["errors"]
            found |= _flood_figures(flood, solo, contended.flooder["per_second"], failed)
        return found | {"rejected": len(hosted.writes[tenants.FILLER].errors)}


FAIRNESS_COLUMNS: dict[str, Column] = {
    "etcd-users": Column("etcd, three members", "power", lambda s: EtcdCluster(3, s.etcd, s.disk, SERVER_FLAGS)),
    "disk-users": Column(
        "RaftKV, three members, disk mode", "power", lambda s: RaftKVCluster(3, s.disk, extra=SERVER_FLAGS)
    ),
}

FAIRNESS_STAGES: dict[str, Stage] = {
    **{f"flood-{name}": plain(partial(two_users, flood)) for name, (flood, _) in FLOODS.items()},
    "tenants": Stage(alone=twenty_tenants),
}


def _latency_rows(row: StageRows, name: str, writer: str, flood: str) -> Iterator[Row]:
    yield row(f"{name}-quiet", f"p99 of {writer}", "ms")
    yield row(f"{name}-flooded", f"the same, during a flood of {flood}", "ms")
    yield row(f"{name}-ratio", "the same, relative to no flood", "x", MAX_P99_RATIO)


def _flood_rows(row: StageRows, name: str, unit: str) -> Iterator[Row]:
    yield row(f"{name}-solo", "rate of that flood alone", unit)
    yield row(f"{name}-shared", "rate of that flood beside the other users", unit)
    yield row(f"{name}-share", "the same, relative to the flood alone", "x", MIN_FLOOD_SHARE, more=True)
    yield row(f"{name}-errors", "errors of the well-behaved users", "", 0)


def _two_user_rows() -> Iterator[Row]:
    for flood, via in itertools.product(FLOODS, ("leader", "follower")):
        row = StageRows(f"flood-{flood}", "disk-users", "etcd-users")
        yield from _latency_rows(row, via, "100 puts/s", f"{flood} to the {via}")
        yield from _flood_rows(row, via, FLOODS[flood][1])


def _tenant_rows() -> Iterator[Row]:
    row = StageRows("tenants", "disk-users", "etcd-users")
    for flood in tenants.FLOODS:
        for group, writer in (("fast", "100 puts/s"), ("slow", "16 slow writers"), ("api", "the API server")):
            yield from _latency_rows(row, f"{flood}-{group}", writer, flood)
        yield from _flood_rows(row, flood, "/s")
    yield row("rejected", "rejected writes of the tenant that fills its quota", "")


FAIRNESS_GROUPS: dict[str, list[Row]] = {"fairness": [*_two_user_rows()], "tenants": [*_tenant_rows()]}
