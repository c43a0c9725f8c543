"""Measures puts on a new local cluster, with or without log buffers."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from math import ceil
from pathlib import Path
from typing import Final

from raftkv_node.bench import workloads
from raftkv_node.bench.log_buffer.options import MEMBERS, LogBuffer
from raftkv_node.bench.members import HOST, MEMBER, MemberProcess, define_cluster, running, wait_for_leader
from raftkv_node.bench.runner import Outcome, Size, run
from raftkv_node.bench.target import Target
from raftkv_node.bench.templates import Shape
from raftkv_node.remote.flags import Endpoint
from raftkv_node.util.scratch import scratch_directory

LOADS_BY_CLUSTER: Final = ((1, 100), (1000,))
"""The puts in flight of the loads that share a cluster. A put costs more in a larger database, so the mode that was
faster in a heavy load would be at a disadvantage in the next load."""
IN_FLIGHT: Final = tuple(in_flight for loads in LOADS_BY_CLUSTER for in_flight in loads)
SHAPE: Final = Shape(b"/bench/", 32, 256)
LEVELS: Final = ("process", "kernel", "power")
"""The durability levels, from weakest to strongest."""
_PUTS_PER_SECOND: Final = 30_000
"""A load stops after this many puts for each second of its duration, which bounds the disk space but not the rate."""
_WARM_UP: Final = Size(total=2000, duration_seconds=1.0, call_timeout_seconds=60.0)
_CALLS_PER_CONNECTION: Final = 20


@dataclass(frozen=True)
class Sample:
    """The result of one load."""

    per_second: float
    p50_seconds: float
    p99_seconds: float
    flush_seconds: float
    """The mean duration of the leader's log flushes."""


def max_puts(seconds: float) -> int:
    """Returns the maximum number of puts in a load of this duration."""
    return ceil(seconds * _PUTS_PER_SECOND)


def benchmark_flags(buffer: LogBuffer | None, election_timeout_ms: int) -> tuple[str, ...]:
    """Returns the flags of a measured member, except for its directories. Without a buffer, etcd accepts them too."""
    flags = ["--log-level=error", "--quota-backend-bytes=-1"]
    flags += [f"--election-timeout={election_timeout_ms}", f"--heartbeat-interval={election_timeout_ms // 10}"]
    if buffer is not None:
        flags += [f"--adr-medium={buffer.medium}", f"--adr-size={buffer.size_bytes}"]
        flags += ["--adr-survives-power-loss"] if buffer.survives_power_loss else []
    return tuple(flags)


def _plaintext(member: MemberProcess) -> Target:
    return Target((Endpoint(HOST, member.client_port),))


@dataclass(frozen=True)
class LocalCluster:
    """A running cluster."""

    members: Sequence[MemberProcess]
    buffer: LogBuffer | None
    target_of: Callable[[MemberProcess], Target] = _plaintext

    @property
    def flush_metric(self) -> str:
        """The histogram of the flushes for which a write waits."""
        is_mapped = self.buffer is not None and self.buffer.medium != "local-disk"
        return "adr_log_append_duration_seconds" if is_mapped else "etcd_disk_wal_fsync_duration_seconds"

    def run_puts(self, leader: MemberProcess, size: Size, interval_seconds: float = 1.0) -> Outcome:
        """Sends puts to the leader, so that no result depends on which member was elected. Raises if a put fails."""
        outcome = run(self.target_of(leader), workloads.put(), size, SHAPE, interval_seconds=interval_seconds)
        if outcome.interrupted:
            raise KeyboardInterrupt
        if outcome.errors or outcome.snapshot.failure:
            cause = outcome.snapshot.failure or outcome.snapshot.errors[0][2]
            raise leader.error(f"failed {outcome.errors:,} puts ({cause}); on a busy host, raise --election-timeout")
        return outcome

    def warm_up(self) -> None:
        """Waits for a leader, and sends puts that are not measured."""
        self.run_puts(wait_for_leader(self.members), _WARM_UP)

    def durability(self) -> str:
        """Returns the durability level that the members have detected."""
        samples = self.members[0].samples()
        return next(level for level in LEVELS if samples[f'adr_durability_level{{level="{level}"}}'])

    def measure(self, in_flight: int, seconds: float) -> Sample:
        """Keeps `in_flight` puts in flight for at most `seconds`."""
        leader = wait_for_leader(self.members)
        connections = ceil(in_flight / _CALLS_PER_CONNECTION)
        before = leader.samples()
        size = Size(in_flight, connections, max_puts(seconds), seconds, call_timeout_seconds=60.0)
        outcome = self.run_puts(leader, size)
        after, latencies = leader.samples(), outcome.all_latencies()
        if exited := next((one for one in self.members if not one.running), None):
            raise exited.error("has exited during the measurement")
        total, count = (
            after[self.flush_metric + part] - before[self.flush_metric + part] for part in ("_sum", "_count")
        )
        if not latencies.count or not count:
            raise leader.error(f"flushed no put within {seconds:g} s; raise --duration")
        return Sample(
            per_second=latencies.count / outcome.snapshot.elapsed_seconds,
            p50_seconds=latencies.percentile(50) / 1e9,
            p99_seconds=latencies.percentile(99) / 1e9,
            flush_seconds=total / count,
        )


@contextmanager
def local_cluster(data_dir: Path, buffer: LogBuffer | None, *, election_timeout_ms: int) -> Iterator[LocalCluster]:
    """Runs a warmed-up cluster in new subdirectories, which are deleted on exit."""
    with ExitStack() as stack:
        members = define_cluster(stack.enter_context(scratch_directory("data", data_dir)), MEMBERS)
        for member in members:
            member.arguments += benchmark_flags(buffer, election_timeout_ms)
            if buffer is not None:
                member.arguments += [f"--adr-path={stack.enter_context(scratch_directory('buffer', buffer.path))}"]
        stack.enter_context(running(members, [*MEMBER, "--minimum-durability=process"]))
        cluster = LocalCluster(members, buffer)
        cluster.warm_up()
        yield cluster
