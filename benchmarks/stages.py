"""The stages of the comparison, which take measurements on a running cluster. Rows select from their results.

A stage is a function that takes a cluster and the names of the requested figures, and returns those figures. etcd and
RaftKV run the same stage with the same calls, keys and seeds. Times are in seconds, sizes in bytes, and CPU time in
microseconds.
"""

from __future__ import annotations

import re
import resource
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path

from raftkv_node._engine import Histogram
from raftkv_node.bench import workloads
from raftkv_node.bench.runner import Size, grant
from raftkv_node.bench.target import Target
from raftkv_node.bench.templates import Shape
from raftkv_node.bench.workloads import LoadPlan, Watchers

from benchmarks.clusters import Cluster
from benchmarks.load_generator import KEY_BYTES, PREFIX, VALUE_BYTES, Result, run_plan
from benchmarks.slow_disk import SlowDisk
from tests.support.machine import memory_bytes
from tests.support.server.processes import NodeProcess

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
STALL_AFTER_SECONDS = 1.5
STALL_SECONDS = 2.0
_LOOP_SECONDS = 5.0
_PACED_PER_SECOND = 8_000.0
_PACED_CONNECTIONS = 500
_PACED_SECONDS = 60.0
_PACED_KEY_BYTES = 276
_MEBIBYTE = 1 << 20
_FILL_IN_FLIGHT_BYTES = 4 * _MEBIBYTE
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


def writes(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures puts on a growing set of 50,000 keys with 1,000, 100 and 1 in flight, then reads and a mixed load."""
    if wanted.any(["one-client"]):
        record_idle_cpus(cluster)
    session = Session(cluster, wanted)
    session.fill(50_000)
    found: Figures = {}
    if wanted.any(["puts-1000", "p99-1000", "cpu"]):
        before = cluster.cpu_seconds()
        result = session.puts(1000, 60_000, seed=11)
        found["cpu"] = (cluster.cpu_seconds() - before) / result.ok * 1e6
        found["puts-1000"], found["p99-1000"] = result.per_second, result.p99_us / 1e6
    if wanted.any(["puts-100"]):
        found["puts-100"] = session.puts(100, 30_000, seed=13).per_second
    if wanted.any(["one-client"]):
        session.settle()  # exclude background work from the preceding puts
        found["one-client"] = session.puts(1, 1_500, seed=17).mean_us / 1e6
    for name, serializable in (("reads-l", False), ("reads-s", True)):
        if wanted.any([name]):
            plan = workloads.read(serializable=serializable, limit=1)
            found[name] = session.load(plan, 1000, 100_000, seed=19).per_second
    if wanted.any(["mixed"]):
        found["mixed"] = session.load(workloads.mixed(1, 9, serializable=False), 1000, 60_000, seed=23).per_second
    return found


def renewals(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures compare-and-put, Kubernetes' most frequent write, on 50,000 keys with 1,000 and 100 in flight.

    Also measures its CPU cost on the leader's busiest thread and on a follower, and the ratio of the cluster's cost for
    a failed comparison to that for a successful one.
    """
    session = Session(cluster, wanted)
    session.fill(50_000)
    found: Figures = {}
    cost = ("renewal-leader", "renewal-follower")
    if wanted.any(["renewals-1000", "renewal-refused", *cost]):
        leader = cluster.leader()
        followers = [member for member in cluster.members if member is not leader] or [leader]
        threads, before = leader.thread_seconds(), sum(member.cpu_seconds() for member in followers)
        of_all = cluster.cpu_seconds()
        result = session.load(workloads.cas(), 1000, 60_000, seed=67)
        following = sum(member.cpu_seconds() for member in followers) - before
        busiest, of_all = busiest_seconds(leader, threads), cluster.cpu_seconds() - of_all
        found["renewals-1000"] = _renewed_per_second(result)
        found |= dict(zip(cost, (busiest / result.ok * 1e6, following / len(followers) / result.ok * 1e6), strict=True))
        if wanted.any(["renewal-refused"]):
            found["renewal-refused"] = _refused_seconds(session) / max(of_all, TICK_SECONDS)
    if wanted.any(["renewals-100"]):
        found["renewals-100"] = _renewed_per_second(session.load(workloads.cas(), 100, 30_000, seed=71))
    return found


def busiest_seconds(member: NodeProcess, before: dict[int, float]) -> float:
    """Returns the CPU time that the member's busiest thread has used since the sample ``before``."""
    return max(now - before.get(thread, 0.0) for thread, now in member.thread_seconds().items())


def _renewed_per_second(result: Result) -> float:
    """Returns the rate of successful renewals. If two clients renew the same key at once, the later one fails."""
    return (result.ok - result.outcome.snapshot.operations[0].missed) / result.seconds


def _refused_seconds(session: Session) -> float:
    """Returns all members' CPU time for the same number of renewals when every revision comparison fails."""
    before = session.cluster.cpu_seconds()
    result = session.load(LoadPlan([replace(workloads.cas_operation(), captures=())]), 1000, 60_000, seed=73)
    if result.outcome.snapshot.operations[0].missed != result.ok:
        raise RuntimeError("some renewals succeeded although they compared a wrong revision")
    return max(session.cluster.cpu_seconds() - before, TICK_SECONDS)


_LEASES = 10_000


def leases(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures lease grants, and keep-alives of 10,000 leases on streams, with 1,000 and 100 in flight."""
    session = Session(cluster, wanted)
    found: Figures = {}
    for in_flight, calls in (1000, 60_000), (100, 30_000):
        if wanted.any([f"grants-{in_flight}"]):
            found[f"grants-{in_flight}"] = session.load(workloads.grants(), in_flight, calls, seed=59).per_second
    alive = [in_flight for in_flight in (1000, 100) if wanted.any([f"keep-alives-{in_flight}"])]
    if alive:
        plan, session.keys = workloads.keep_alives(), wanted.calls(_LEASES)
        grant(session.target, plan, Size(key_space=session.keys), Shape(PREFIX, KEY_BYTES, 0))
        for in_flight in alive:
            found[f"keep-alives-{in_flight}"] = session.load(plan, in_flight, 200_000, seed=61).per_second
    return found


def slow_flushes(disk: SlowDisk, milliseconds: int) -> Callable[[Cluster, Wanted], Figures]:
    """Returns a stage that measures the puts of `writes`, with 100 and 1 in flight, while each flush is delayed.

    The delay is off while the members settle between the measurements, because it would only prolong the wait.
    """

    def measure(cluster: Cluster, wanted: Wanted) -> Figures:
        record_idle_cpus(cluster)
        session = Session(cluster, wanted)
        session.fill(20_000)
        with disk.flushes_take(milliseconds):
            together = session.puts(100, 20_000, seed=13).per_second
        session.settle()
        with disk.flushes_take(milliseconds):
            alone = session.puts(1, 400, seed=17).mean_us / 1e6
        return {"puts-100": together, "one-client": alone}

    return measure


@dataclass(frozen=True)
class Stalled:
    """The results of an open loop before and during a stall of all disks, and the leader changes during the latter."""

    rate: float
    before: Result
    during: Result
    elections: int
    ended_at: float
    """The time at which the stall ended, on the monotonic clock."""


def run_through_stall(cluster: Cluster, wanted: Wanted, disk: SlowDisk) -> Stalled:
    """Runs an open loop for five seconds, and then again while all flushes block for two of those seconds.

    The rate is half of the cluster's throughput with 100 in flight. Latencies count from a put's scheduled time.
    """
    record_idle_cpus(cluster)
    session = Session(cluster, wanted)
    session.fill(20_000)
    rate = session.puts(100, 20_000, seed=13).per_second / 2
    calls = int(rate * _LOOP_SECONDS / wanted.scale)
    session.settle()  # exclude background work from the preceding puts from the baseline
    before = session.load(workloads.put(), 1000, calls, seed=47, rate=rate, interval_seconds=0.1)
    elections = cluster.leader_changes()
    ends: list[float] = []

    def trouble() -> None:
        time.sleep(STALL_AFTER_SECONDS)
        with disk.stalled():
            time.sleep(STALL_SECONDS)
            ends.append(time.monotonic())

    stalling = threading.Thread(target=trouble)
    stalling.start()
    during = session.load(workloads.put(), 1000, calls, seed=53, rate=rate, interval_seconds=0.1)
    stalling.join()
    return Stalled(rate, before, during, cluster.leader_changes() - elections, ends[0])


def stall(disk: SlowDisk) -> Callable[[Cluster, Wanted], Figures]:
    """Returns a stage that measures the effect of a stall of all disks."""

    def measure(cluster: Cluster, wanted: Wanted) -> Figures:
        seen = run_through_stall(cluster, wanted, disk)
        return {
            "stall-p99": seen.during.p99_us / seen.before.p99_us,
            "stall-p99-before": seen.before.p99_us / 1e6,
            "stall-p99-during": seen.during.p99_us / 1e6,
            "stall-slowest": seen.during.max_us / 1e6,
            "stall-slowest-before": seen.before.max_us / 1e6,
            "stall-elections": seen.elections,
            "stall-rate": seen.rate,
        }

    return measure


def large_range(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures one client that reads 10,000 keys of 1 KiB in one Range."""
    record_idle_cpus(cluster)
    session = Session(cluster, wanted)
    session.fill(10_000, value_bytes=1024)
    session.settle()
    result = session.load(workloads.read(serializable=False, limit=0), 1, 30, seed=29)
    received = result.outcome.snapshot.operations[0].answer_bytes
    if received < result.ok * session.keys * 1024:
        raise RuntimeError(f"{received} bytes are too few for {result.ok} responses of {session.keys} keys")
    return {"range-10000": result.p50_us / 1e6}


def range_stream(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures one client that reads 100,000 keys of 1 KiB, and the peak growth of the member's memory meanwhile.

    Uses RangeStream if it is supported (etcd 3.7 and later), and otherwise Range. The first read warms the cache and is
    not measured.
    """
    record_idle_cpus(cluster)
    session = Session(cluster, wanted)
    session.fill(100_000, value_bytes=1024)
    plan = workloads.read(serializable=False, limit=0, stream=cluster.range_stream)
    run_plan(session.target, plan, in_flight=1, requests=1, existing_keys=session.keys)
    session.settle()
    leader = cluster.leader()
    leader.reset_peak()
    before = leader.resident_bytes()
    result = session.load(plan, 1, 50, seed=29)
    received = result.outcome.snapshot.operations[0].answer_bytes
    if received < result.ok * session.keys * 1024:
        raise RuntimeError(f"{received} bytes are too few for {result.ok} responses of {session.keys} keys")
    return {"range-stream": result.p50_us / 1e6, "range-stream-memory": leader.peak_bytes() - before}


def watch_latency(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the latency from put to event for 1,000 watchers on 50 streams, at 20 puts per second."""
    session = Session(cluster, wanted)
    session.fill(1_000)
    result = session.load(workloads.put(Watchers(1_000, 50)), 10, 200, seed=31, rate=20.0)
    events = _all_events(result)
    return {"watch-p50": events.percentile(50) / 1e9, "watch-p99": events.percentile(99) / 1e9}


def watch_events(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the events per second that 10,000 watchers on 100 streams receive during puts at the full rate."""
    session = Session(cluster, wanted)
    session.fill(1_000)
    result = session.load(workloads.put(Watchers(10_000, 100)), 20, 200, seed=37)
    snapshot = result.outcome.snapshot
    return {"watch-events": _all_events(result).count / snapshot.events_elapsed_seconds}


def _all_events(result: Result) -> Histogram:
    snapshot = result.outcome.snapshot
    if snapshot.events.count != snapshot.events_expected:
        raise RuntimeError(f"{snapshot.events.count} of {snapshot.events_expected} events were received")
    return snapshot.events


def memory(keys: int) -> Callable[[Cluster, Wanted], Figures]:
    """Returns a stage that measures the resident memory of all idle members, with and without their log buffers."""

    def measure(cluster: Cluster, wanted: Wanted) -> Figures:
        record_idle_cpus(cluster)
        session = Session(cluster, wanted)
        found: Figures = {}
        for name, kind in ("idle-memory", "VmRSS"), ("idle-anonymous", "RssAnon"):
            if wanted.any([name]):
                found[name] = statistics.mean(memory_bytes(member.pid, kind) for member in cluster.members)
        session.fill(keys)
        session.settle()
        return found | {
            f"memory-{keys}": cluster.resident_bytes(shared=not cluster.has_log_buffer),
            f"memory-{keys}-ring": cluster.resident_bytes(),
        }

    return measure


def restart(cluster: Cluster, wanted: Wanted) -> Figures:
    """Measures the time from starting a stopped member with 1,000,000 keys to its first linearizable read."""
    Session(cluster, wanted).fill(1_000_000)
    (member,) = cluster.members
    member.stop()
    began = time.monotonic()
    member.start()
    cluster.wait_healthy()
    return {"restart": time.monotonic() - began, "database": cluster.database_bytes()}


def cpu_growth(*sizes: int) -> Callable[[Cluster, Wanted], Figures]:
    """Returns a stage that measures the CPU time per put for each number of keys, relative to the smallest number."""

    def measure(cluster: Cluster, wanted: Wanted) -> Figures:
        record_idle_cpus(cluster)
        session = Session(cluster, wanted)
        found: Figures = {}
        for keys in sizes:
            session.fill(keys - session.keys)
            session.settle()
            before = cluster.cpu_seconds()
            result = session.load(workloads.put(), 1000, 60_000, seed=41)
            found[f"cpu-{keys}"] = (cluster.cpu_seconds() - before) / result.ok * 1e6
            found[f"cpu-growth-{keys}"] = found[f"cpu-{keys}"] / found[f"cpu-{sizes[0]}"]
        return found

    return measure


def check_perf(etcdctl: Path, load: str) -> Callable[[Cluster, Wanted], Figures]:
    """Returns a stage that runs ``etcdctl check perf``, which sends puts at a given rate for a minute.

    The figures are the verdict (1 for PASS), puts per second, the maximum and standard deviation of the latency, and
    the CPUs used by the members and by etcdctl.
    """

    def measure(cluster: Cluster, wanted: Wanted) -> Figures:
        command = [str(etcdctl), "check", "perf", f"--load={load}", f"--endpoints={cluster.endpoints()}"]
        own, members, began = resource.getrusage(resource.RUSAGE_CHILDREN), cluster.cpu_seconds(), time.monotonic()
        done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
        seconds, after = time.monotonic() - began, resource.getrusage(resource.RUSAGE_CHILDREN)
        text = done.stdout + done.stderr
        if "PASS" not in text and "FAIL" not in text:
            raise RuntimeError(f"etcdctl check perf: {text[-500:]}")
        return {
            f"check-perf-{load}": float(re.search(r"^PASS$", text, flags=re.MULTILINE) is not None),
            f"check-perf-{load}-rate": _parse_number(r"Throughput (?:is )?(?:too low: )?(\d+) writes/s", text),
            f"check-perf-{load}-slowest": _parse_number(r"[Ss]lowest request took (?:too long: )?([\d.]+)s", text),
            f"check-perf-{load}-stddev": _parse_number(r"Stddev (?:is|too high:) ([\d.]+)s", text),
            f"check-perf-{load}-members": (cluster.cpu_seconds() - members) / seconds,
            f"check-perf-{load}-etcdctl": (after.ru_utime + after.ru_stime - own.ru_utime - own.ru_stime) / seconds,
        }

    return measure


def _parse_number(pattern: str, text: str) -> float:
    found = re.search(pattern, text)
    if found is None:
        raise RuntimeError(f"the output of etcdctl check perf does not match {pattern}: {text[-500:]}")
    return float(found[1])


def paced(cluster: Cluster, wanted: Wanted) -> Figures:
    """Sends the puts of ``etcdctl check perf --load=l`` from a generator that keeps to its schedule.

    For one minute, 500 connections to all members write new keys of 276 bytes with values of 1 KiB. Latency counts from
    a put's scheduled time. In contrast, etcdctl waits for a token before each put and can save at most one token, so it
    cannot catch up after a delay.
    """
    session = Session(cluster, wanted)
    session.target = cluster.target()
    result = session.load(
        workloads.put(),
        in_flight=_PACED_CONNECTIONS,
        calls=int(_PACED_PER_SECOND * _PACED_SECONDS),
        seed=59,
        rate=_PACED_PER_SECOND,
        connections=_PACED_CONNECTIONS,
        new_per_mille=1000,
        key_bytes=_PACED_KEY_BYTES,
        value_bytes=1024,
    )
    return {
        "paced-rate": result.per_second,
        "paced-slowest": result.max_us / 1e6,
        "paced-stddev": result.stddev_us / 1e6,
        "paced-p50": result.p50_us / 1e6,
        "paced-p99": result.p99_us / 1e6,
    }


_FILLER = """
import os, sys
from pathlib import Path
from raftkv_node._engine import RingFull
from raftkv_node.adr.level import Level
from raftkv_node.adr.log import Log
from raftkv_node.adr.options import Identity, LogOptions
from raftkv_node.adr.records import entry, hard_state
data, ring, fill = Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3] == "fill"
options = LogOptions(data_dir=data, adr_path=ring, identity=Identity(1, 1, 1, bytes(16)),
    minimum_durability=Level.PROCESS, drain_interval_seconds=3600, drain_size_bytes=1 << 40, begun=not fill)
import time
began = time.perf_counter()
log, recovered = Log.open(options)
taken = time.perf_counter() - began
payload, index = bytes(300), 0
while fill:
    try:
        log.append([entry(1, index + n, 0, payload) for n in range(1, 301)] + [hard_state(1, 1, index)])
    except RingFull:
        break
    index += 300
print(taken, index, recovered.replayed, recovered.last_index, flush=True)
os._exit(0)
"""


def log_buffer_recovery(disk: Path | None, ring: Path) -> Figures:
    """Measures opening a log after a crash, when its 64 MiB log buffer is full of records that were not drained."""
    with tempfile.TemporaryDirectory(dir=disk) as data, tempfile.TemporaryDirectory(dir=ring) as place:

        def run(what: str) -> list[float]:
            command = [sys.executable, "-c", _FILLER, data, place, what]
            done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
            return [float(part) for part in done.stdout.split()]

        _, written, _, _ = run("fill")
        taken, _, replayed, last = run("open")
        if last != written or replayed * 300 < 48 * _MEBIBYTE:
            raise RuntimeError(f"the log buffer was not full: {written} written, {last} recovered, {replayed} replayed")
        return {"ring-recovery": taken}
