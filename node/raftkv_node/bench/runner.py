"""Prepares the keys that a workload reads, runs the workload and reports progress. Ctrl-C stops the run early."""

from __future__ import annotations

import random
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from raftkv_node._engine import Histogram, Load, LoadSnapshot
from raftkv_node.bench import workloads
from raftkv_node.bench.target import Target
from raftkv_node.bench.templates import Shape
from raftkv_node.bench.workloads import LoadPlan
from raftkv_node.remote.client import RemoteError

_INTERVAL_SECONDS = 1.0
_FILL_CLIENTS = 200


@dataclass(frozen=True)
class Size:
    """The size of a workload: its concurrency, length, rate and key space."""

    clients: int = 100
    connections: int = 10
    total: int | None = 10_000
    duration_seconds: float | None = None
    rate: float | None = None
    key_space: int = 100_000
    sequential: bool = False
    """Whether keys are chosen in sequence instead of at random."""
    ordered: bool = False
    """Whether keys sort in the order of their numbers instead of being scattered over the key range."""
    new_keys: float = 0.0
    """The fraction of puts that create a new key."""
    call_timeout_seconds: float = 10.0
    seed: int = 0
    """The seed for choosing keys. 0 selects a different seed for each run."""


@dataclass(frozen=True)
class Interval:
    """The statistics of one interval of a run's timeline."""

    at_seconds: float
    calls: int
    errors: int
    per_second: float
    p50_ms: float
    p99_ms: float
    max_ms: float


@dataclass
class Outcome:
    """The results of a workload run."""

    plan: LoadPlan
    size: Size
    shape: Shape
    snapshot: LoadSnapshot
    interrupted: bool
    cpu_seconds: float
    """CPU time that this process used during the run."""
    wall_seconds: float
    intervals: list[Interval] = field(default_factory=list)

    def all_latencies(self) -> Histogram:
        """Returns one histogram with the latencies of all successful calls."""
        return merged([operation.latency for operation in self.snapshot.operations])

    @property
    def errors(self) -> int:
        return sum(count for _, _, _, count in self.snapshot.errors)


IntervalCallback = Callable[[LoadSnapshot, Interval], None]
StopCondition = Callable[[LoadSnapshot], bool]


def merged(parts: list[Histogram]) -> Histogram:
    """Returns a new histogram that combines the given histograms."""
    combined = Histogram()
    for part in parts:
        combined.merge(part)
    return combined


def build(target: Target, plan: LoadPlan, size: Size, shape: Shape) -> Load:
    """Creates the native load generator for a plan, without starting it.

    Raises:
        RemoteError: if an endpoint is unreachable.
        ValueError: if the size parameters are inconsistent.
    """
    load = Load(
        target.addresses(),
        connections=min(size.connections, size.clients),
        clients=size.clients,
        key_space=size.key_space,
        key_digits=shape.digits,
        total=size.total,
        duration=size.duration_seconds,
        rate=size.rate,
        tls=target.tls(),
        call_timeout=size.call_timeout_seconds,
        dial_timeout=target.timeout_seconds,
        sequential=size.sequential,
        ordered=size.ordered,
        fresh_per_mille=round(size.new_keys * 1000),
        seed=size.seed or random.SystemRandom().getrandbits(63) | 1,
        token=target.token,
    )
    workloads.add_to(load, plan, shape)
    if plan.knows_revisions:
        shapes = {one.memory: one.shape or shape for one in plan.operations if one.tracks_revisions}
        for memory, memory_shape in shapes.items():
            found = target.revisions(memory_shape.prefix, memory_shape.end)
            numbered = ((memory_shape.number(key, ordered=size.ordered), revision) for key, revision in found)
            load.remember([(n, revision) for n, revision in numbered if n is not None and n < size.key_space], memory)
    if plan.first_lease:
        load.remember([(number, plan.first_lease + number) for number in range(size.key_space)])
    return load


def run(
    target: Target,
    plan: LoadPlan,
    size: Size,
    shape: Shape,
    *,
    on_interval: IntervalCallback | None = None,
    interval_seconds: float = _INTERVAL_SECONDS,
    stop_when: StopCondition | None = None,
) -> Outcome:
    """Runs a workload until it finishes, ``stop_when`` returns True or Ctrl-C is pressed.

    Calls ``on_interval`` with each interval's statistics.
    """
    load = build(target, plan, size, shape)
    intervals: list[Interval] = []
    interrupted = False
    cpu, began = time.process_time(), time.monotonic()
    load.start()
    try:
        _watch(load, interval_seconds, intervals, on_interval, stop_when)
    except KeyboardInterrupt:
        interrupted = True
        load.stop()
        load.wait(10)
    return Outcome(
        plan=plan,
        size=size,
        shape=shape,
        snapshot=load.snapshot(),
        interrupted=interrupted,
        cpu_seconds=time.process_time() - cpu,
        wall_seconds=time.monotonic() - began,
        intervals=intervals,
    )


def _watch(
    load: Load,
    interval_seconds: float,
    intervals: list[Interval],
    on_interval: IntervalCallback | None,
    stop_when: StopCondition | None,
) -> None:
    began = before = time.monotonic()
    errors_before = 0
    while not load.wait(interval_seconds):
        snapshot = load.snapshot(take_lately=True)
        now = time.monotonic()
        errors = sum(count for _, _, _, count in snapshot.errors)
        lately = merged([operation.lately for operation in snapshot.operations])
        interval = Interval(
            at_seconds=now - began,
            calls=lately.count,
            errors=errors - errors_before,
            per_second=lately.count / (now - before),
            p50_ms=lately.percentile(50) / 1e6,
            p99_ms=lately.percentile(99) / 1e6,
            max_ms=lately.max_ns / 1e6,
        )
        before, errors_before = now, errors
        intervals.append(interval)
        if on_interval is not None:
            on_interval(snapshot, interval)
        if stop_when is not None and stop_when(snapshot):
            load.stop()


def fill(target: Target, size: Size, shape: Shape) -> int:
    """Writes every key of the key space, unless enough keys already exist. Returns the number of keys written."""
    if target.count(shape.prefix, shape.end) >= size.key_space:
        return 0
    _once_for_each(target, workloads.put(), size, shape)
    return size.key_space


def grow(target: Target, size: Size, shape: Shape) -> int:
    """Extends the existing keys to the size of the key space. Returns the number of keys written.

    If there are more keys than the key space holds, all are deleted first, because lists would also read the surplus.
    """
    existing = target.count(shape.prefix, shape.end)
    if existing > size.key_space:
        target.delete(shape.prefix, shape.end)
        existing = 0
    missing = size.key_space - existing
    if not missing:
        return 0
    if existing == 0:
        return fill(target, size, shape)
    _prepare(target, workloads.put(), replace(size, key_space=existing, total=missing, new_keys=1.0), shape)
    return missing


def grant(target: Target, plan: LoadPlan, size: Size, shape: Shape) -> None:
    """Grants the leases that a keep-alive workload renews, one for each number in the key space."""
    _once_for_each(target, workloads.chosen_leases(plan.first_lease), size, shape)


def _once_for_each(target: Target, plan: LoadPlan, size: Size, shape: Shape) -> None:
    """Makes one call for each number in the key space. Raises `RemoteError` if any call fails."""
    _prepare(target, plan, replace(size, total=size.key_space, sequential=True, new_keys=0.0), shape)


def _prepare(target: Target, plan: LoadPlan, size: Size, shape: Shape) -> None:
    clients = min(_FILL_CLIENTS, size.total or 1)
    filling = replace(size, clients=clients, connections=10, duration_seconds=None, rate=None)
    outcome = run(target, plan, filling, shape)
    if outcome.interrupted:
        raise KeyboardInterrupt
    if outcome.errors or outcome.snapshot.failure:
        first = outcome.snapshot.failure or outcome.snapshot.errors[0][2]
        raise RemoteError(f"the workload could not be prepared: {outcome.errors} calls failed: {first}")


class Progress:
    """Prints a progress line to stderr."""

    def __init__(self, size: Size, *, in_place: bool) -> None:
        self._size = size
        self._in_place = in_place

    def __call__(self, snapshot: LoadSnapshot, interval: Interval) -> None:
        """Prints the progress after one interval."""
        done = sum(operation.latency.count + operation.failed for operation in snapshot.operations)
        parts = [f"{done:,} calls"]
        if self._size.total:
            parts.insert(0, f"{min(100.0, 100 * done / self._size.total):5.1f}%")
        elif self._size.duration_seconds:
            parts.insert(0, f"{min(100.0, 100 * interval.at_seconds / self._size.duration_seconds):5.1f}%")
        if snapshot.phase == "connecting":
            parts.append(f"connecting ({snapshot.connected} up, {snapshot.ready_streams} streams ready)")
        else:
            parts.append(f"{interval.per_second:,.0f}/s, p99 {interval.p99_ms:.2f} ms")
        if snapshot.events_expected:
            parts.append(f"{snapshot.events.count:,} of {snapshot.events_expected:,} events")
        if snapshot.errors:
            parts.append(f"{sum(count for *_, count in snapshot.errors):,} errors")
        line = ", ".join(parts)
        print(
            f"\r{line:<100}" if self._in_place else line,
            end="" if self._in_place else "\n",
            file=sys.stderr,
            flush=True,
        )

    def end(self) -> None:
        """Erases the progress line if it was being updated in place."""
        if self._in_place:
            print(f"\r{'':<100}\r", end="", file=sys.stderr, flush=True)
