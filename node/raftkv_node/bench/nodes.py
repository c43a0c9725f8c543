"""Simulates the load that a given number of Kubernetes nodes and a few API servers put on the store.

Each node renews its Lease every ten seconds and reports its status every five minutes. Both updates pass through an API
server, which sends a compare-and-swap on the last revision that it saw. API servers watch both kinds of objects, list
the Leases once a minute and compact the history every five minutes. Calls are not chosen at random. Each node follows
its own schedule.
"""

from __future__ import annotations

import sys
import time
from dataclasses import dataclass, replace
from typing import Any

from raftkv_node.bench.runner import Interval, IntervalCallback, Outcome, Size, grow, run
from raftkv_node.bench.target import Target
from raftkv_node.bench.workloads import LoadPlan, Operation, Schedule, Watchers, cas_operation, list_operations
from raftkv_node.remote.client import RemoteError

from .._engine import Histogram, LoadSnapshot
from . import report
from .templates import Shape

RENEW_SECONDS = 10.0
RENEW_JITTER_SECONDS = 0.4
"""A kubelet adds up to 4% of jitter to its ten-second renewal interval."""
STATUS_SECONDS = 300.0
LOST_SECONDS = 40.0
"""Time without a Lease renewal after which Kubernetes considers a node lost."""
LIST_SECONDS = 60.0
COMPACT_SECONDS = 300.0
CALL_SECONDS = 10.0
"""The kubelet's request timeout."""
_LEASE_BYTES = 300
_STATUS_BYTES = 2_048
_NAME = b"node-"
_DIGITS = 8


@dataclass(frozen=True)
class Heartbeats:
    """The parameters of the node heartbeat workload: the number of nodes and the behaviour of their API servers."""

    nodes: int
    api_servers: int = 3
    page: int = 500
    prefix: bytes = b"/bench/"

    def _shape(self, kind: bytes, value_bytes: int) -> Shape:
        prefix = self.prefix + kind + _NAME
        return Shape(prefix, len(prefix) + _DIGITS, value_bytes)

    @property
    def leases(self) -> Shape:
        """The key and value layout of the nodes' Lease objects."""
        return self._shape(b"registry/leases/kube-node-lease/", _LEASE_BYTES)

    @property
    def statuses(self) -> Shape:
        """The key and value layout of the Node objects."""
        return self._shape(b"registry/minions/", _STATUS_BYTES)

    def plan(self) -> LoadPlan:
        """Returns the workload's operations, their schedules and its watches."""
        leases, statuses = self.leases, self.statuses
        update = cas_operation(stamped=True, weight=0)
        renewals = Schedule(RENEW_SECONDS, RENEW_JITTER_SECONDS, self.nodes, LOST_SECONDS)
        first, following = (replace(operation, shape=leases) for operation in list_operations(self.page, 0))
        operations: list[Operation] = [
            replace(first, beat=Schedule(LIST_SECONDS / self.api_servers, 0.0, 1)),
            following,
            replace(update, label="renewal", shape=leases, beat=renewals),
            replace(update, label="status", shape=statuses, beat=Schedule(STATUS_SECONDS, 0.0, self.nodes), memory=1),
        ]
        ranges = ((leases.prefix, leases.end), (statuses.prefix, statuses.end))
        watchers = Watchers(self.api_servers, self.api_servers, ranges, like_api_servers=True)
        return LoadPlan(operations, watchers, knows_revisions=True)


class Compactor:
    """Compacts as kube-apiserver does: every five minutes, up to the revision that was current five minutes earlier."""

    def __init__(self, target: Target, key: bytes) -> None:
        self._target = target
        self._key = key
        self._seen = target.revision(key)
        self._at = time.monotonic()
        self.enabled = True
        self.compactions = 0
        """The number of compactions that the store has accepted."""

    def compact_if_due(self) -> None:
        """Compacts the history if a compaction is due. An error disables further compactions."""
        if not self.enabled or time.monotonic() - self._at < COMPACT_SECONDS:
            return
        try:
            before, self._seen, self._at = self._seen, self._target.revision(self._key), time.monotonic()
            self._target.compact(before)
            self.compactions += 1
        except RemoteError as error:
            self.enabled = False
            print(f"compaction failed and is now disabled: {error}", file=sys.stderr)


@dataclass(frozen=True)
class HeartbeatResult:
    """The result of one run of the node heartbeat workload."""

    heartbeats: Heartbeats
    outcome: Outcome
    compactions: int
    """The number of compactions that were started during the run."""

    def _of(self, label: str) -> Any:
        labels = [operation.label for operation in self.outcome.plan.operations]
        return self.outcome.snapshot.operations[labels.index(label)]

    @property
    def renewals(self) -> Histogram:
        """The latencies of Lease renewals, measured from the time at which each renewal was due."""
        return self._of("renewal").latency  # type: ignore[no-any-return]

    @property
    def missed(self) -> int:
        """The number of renewals that failed, hit a revision conflict or were never sent."""
        renewal = self._of("renewal")
        return int(renewal.failed + renewal.missed + self.outcome.snapshot.unsent)

    @property
    def lost(self) -> int:
        """The number of times that a node went without a renewal long enough for Kubernetes to consider it lost."""
        return int(self._of("renewal").lost)

    def within(self, p999_seconds: float) -> bool:
        """Returns True if the store sustained this number of nodes.

        That requires that all calls succeeded, that the p99.9 renewal latency is at most `p999_seconds`, and that the
        API servers received every watch event.
        """
        snapshot = self.outcome.snapshot
        complete = not (self.missed or self.outcome.errors or snapshot.failure)
        followed = snapshot.events.count >= snapshot.events_expected
        return complete and followed and self.renewals.percentile(99.9) <= p999_seconds * 1e9

    def summary(self) -> str:
        """Returns a one-line summary of the measurements that decide whether the trial passed."""
        parts = [f"p99.9 of renewals {self.renewals.percentile(99.9) / 1e6:.1f} ms"]
        if self.missed:
            parts.append(f"{self.missed:,} missed")
        missing = self.outcome.snapshot.events_expected - self.outcome.snapshot.events.count
        if missing > 0:
            parts.append(f"{missing:,} events did not arrive")
        return ", ".join(parts)

    def as_json(self) -> dict[str, Any]:
        """Returns all measurements as a JSON-serializable dictionary."""
        of_nodes = {
            "nodes": self.heartbeats.nodes,
            "api_servers": self.heartbeats.api_servers,
            "missed_renewals": self.missed,
            "lost_nodes": self.lost,
            "compactions": self.compactions,
        }
        return {**of_nodes, **report.as_json(self.outcome)}

    def as_text(self) -> str:
        """Returns a short human-readable report."""
        snapshot = self.outcome.snapshot
        beats, seconds = self.heartbeats, snapshot.elapsed_seconds
        lines = [f"{beats.nodes:,} nodes and {beats.api_servers} API servers, {seconds:.0f} s:", _HEAD]
        for operation, measured in zip(self.outcome.plan.operations, snapshot.operations, strict=True):
            lines.append(_line(operation.label, measured.latency, seconds))
        lines += [
            _line("event", snapshot.events, snapshot.events_elapsed_seconds),
            "",
            f"Missed renewals: {self.missed:,}. Nodes without a renewal for {LOST_SECONDS:.0f} s: {self.lost:,}.",
            f"Compactions: {self.compactions}.",
        ]
        if snapshot.events.count < snapshot.events_expected:
            missing = snapshot.events_expected - snapshot.events.count
            lines.append(f"API servers fell behind: {missing:,} of {snapshot.events_expected:,} events did not arrive.")
        return "\n".join([*lines, *report.problem_lines(self.outcome)])


_HEAD = f"  {'':<10}{'per second':>12}{'p50':>12}{'p99':>12}{'p99.9':>12}{'slowest':>12}"


def _line(name: str, measured: Histogram, seconds: float) -> str:
    times = [measured.percentile(p) / 1e6 for p in (50, 99, 99.9)] + [measured.max_ns / 1e6]
    rate = measured.count / seconds if seconds else 0.0
    return f"  {name:<10}{rate:>12,.1f}" + "".join(f" {latency:>8.2f} ms" for latency in times)


def cannot_pass(snapshot: LoadSnapshot, plan: LoadPlan, max_renewals: float, p999_seconds: float) -> bool:
    """Returns True if a run of at most `max_renewals` will fail `HeartbeatResult.within`, however it continues."""
    renewal = snapshot.operations[[operation.label for operation in plan.operations].index("renewal")]
    slow = sum(count for lowest_ns, _, count in renewal.latency.buckets() if lowest_ns > p999_seconds * 1e9)
    return bool(snapshot.errors or renewal.missed) or slow > max_renewals / 1000


def run_heartbeats(
    target: Target,
    heartbeats: Heartbeats,
    size: Size,
    *,
    compactor: Compactor,
    on_interval: IntervalCallback | None = None,
    interval_seconds: float = 1.0,
    stop_above_p999_seconds: float | None = None,
) -> HeartbeatResult:
    """Creates any missing Lease and Node objects, then runs the heartbeat workload for the duration in `size`.

    If `stop_above_p999_seconds` is set, the run stops as soon as it can no longer pass with that limit.
    """
    size = replace(size, key_space=heartbeats.nodes, total=None, rate=None)
    for shape in (heartbeats.leases, heartbeats.statuses):
        if put := grow(target, size, shape):
            print(f"created {put:,} objects under {shape.prefix.decode(errors='replace')}...", file=sys.stderr)

    def after_interval(snapshot: LoadSnapshot, interval: Interval) -> None:
        compactor.compact_if_due()
        if on_interval is not None:
            on_interval(snapshot, interval)

    plan, compactions_before = heartbeats.plan(), compactor.compactions

    def has_failed(snapshot: LoadSnapshot) -> bool:
        if stop_above_p999_seconds is None or size.duration_seconds is None:
            return False
        max_renewals = heartbeats.nodes * (size.duration_seconds / RENEW_SECONDS + 1)
        return cannot_pass(snapshot, plan, max_renewals, stop_above_p999_seconds)

    outcome = run(
        target,
        plan,
        size,
        heartbeats.leases,
        on_interval=after_interval,
        interval_seconds=interval_seconds,
        stop_when=has_failed,
    )
    return HeartbeatResult(heartbeats, outcome, compactor.compactions - compactions_before)
