"""The counters and histograms that the event loop maintains.

The event loop only adds to plain integers and floats, once per batch. It needs no lock, no label lookup and no object
per observation. It copies the values when a scrape arrives. `table.py` defines the exported metrics. RaftKV's own
histograms have buckets that start at microseconds.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from raftkv_node.util.histogram import ETCD_BUCKETS, Histogram

STAGES = ("queue", "append", "replicate", "quorum", "apply", "reply")
"""The stages of a write. docs/reference/metrics.md defines where each stage begins and ends."""

COMMIT_BUCKETS = (
    5e-6, 10e-6, 20e-6, 50e-6, 100e-6, 200e-6, 500e-6,
    1e-3, 2e-3, 5e-3, 10e-3, 20e-3, 50e-3, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0,
)  # fmt: skip
_LATENCY_STEPS = (1, 1.2, 1.44, 1.7, 2, 2.4, 2.8, 3.3, 3.8, 4.4, 5, 6, 7.2, 8.5)
_FINE_BOUNDS = [float(f"{step}e{power}") for power in range(-5, 1) for step in _LATENCY_STEPS]
LATENCY_BUCKETS = tuple(sorted({*COMMIT_BUCKETS, *(bound for bound in _FINE_BOUNDS if 44e-6 <= bound <= 1.2)}))
"""From 50 µs to one second, a bound is at most 20% above the previous one. That limits the error of any quantile."""
APPEND_BUCKETS = tuple(0.5e-6 * 2**power for power in range(24))
ROUND_TRIP_BUCKETS = tuple(0.0001 * 2**power for power in range(16))
TURN_BUCKETS = (50e-6, 100e-6, 200e-6, 500e-6, 1e-3, 2e-3, 5e-3, 10e-3, 20e-3, 50e-3, 0.1, 0.5, 1.0)
BATCH_BUCKETS = tuple(float(2**power) for power in range(13))


class MethodCounters:
    """The grpc_server_* counters of one method. The engine counts the statuses, because every call ends there."""

    __slots__ = ("received", "sent", "started")

    def __init__(self) -> None:
        self.started = 0
        self.received = 0
        self.sent = 0


SNAPSHOT_BUCKETS = tuple(0.1 * 2**power for power in range(10))


class SnapshotMetrics:
    """Metrics for sent and received snapshots. The dictionaries are keyed by member ID."""

    def __init__(self) -> None:
        self.sending: dict[int, int] = {}
        self.receiving: dict[int, int] = {}
        self.installing = 0
        self.sent: dict[int, int] = {}
        self.send_failures: dict[int, int] = {}
        self.send_seconds: dict[int, Histogram] = {}
        self.received: dict[int, int] = {}
        self.receive_failures: dict[int, int] = {}
        self.receive_seconds: dict[int, Histogram] = {}
        self.install_seconds = Histogram(SNAPSHOT_BUCKETS)
        """Time from the first chunk of a snapshot until it is installed."""
        self.sync_seconds = Histogram(SNAPSHOT_BUCKETS)
        self.sent_bytes = 0
        self.received_bytes = 0

    def count(self, counts: dict[int, int], peer: int) -> None:
        """Increments the counter of `peer` in `counts`."""
        counts[peer] = counts.get(peer, 0) + 1

    def observe(self, durations: dict[int, Histogram], peer: int, seconds: float) -> None:
        """Records the duration of a transfer to or from `peer`."""
        if peer not in durations:
            durations[peer] = Histogram(SNAPSHOT_BUCKETS)
        durations[peer].add(seconds)


DEFRAGMENTATION_BUCKETS = tuple(0.1 * 2**power for power in range(13))


class DefragmentationStats:
    """The state and the outcomes of defragmentation since the process started."""

    def __init__(self) -> None:
        self.active = False
        """Whether a defragmentation is running or waiting to start."""
        self.seconds = Histogram(DEFRAGMENTATION_BUCKETS)
        self.failures = 0
        self.reclaimed_bytes = 0
        self.finished_unix_seconds = 0
        """The time at which the last defragmentation succeeded or failed, or 0."""
        self.last_reclaimed_bytes = 0
        self.error = ""
        """The reason why the last defragmentation failed. Empty if it succeeded."""


READ_STAGES: Final = ("queue", "read_index", "read")
OTHER_STAGES: Final = ("queue", "handle")
MAX_RECENT_BATCHES: Final = 256
MAX_RUNNING_CALLS: Final = 4096


class StageTimes:
    """The times at which recent calls passed from one stage to the next, for the slow-request log.

    The engine reports a slow call a turn or two after its response, so only the latest batches are needed. A call has
    one boundary fewer than stages, because the engine knows when the first stage begins and the last one ends.
    """

    def __init__(self) -> None:
        self._recent: deque[tuple[list[int], Sequence[str], Sequence[float]]] = deque(maxlen=MAX_RECENT_BATCHES)
        self._running: dict[int, tuple[Sequence[str], Sequence[float]]] = {}

    def note(self, call_ids: list[int], stages: Sequence[str], boundaries: Sequence[float]) -> None:
        """Notes the boundaries of a batch of calls that are about to be answered."""
        self._recent.append((call_ids, stages, boundaries))

    def running(self, call_id: int, stages: Sequence[str], boundaries: Sequence[float]) -> None:
        """Notes the boundaries of a call whose last stage may take many turns. The oldest such call is forgotten."""
        self._running[call_id] = (stages, boundaries)
        if len(self._running) > MAX_RUNNING_CALLS:
            del self._running[next(iter(self._running))]

    def keep(self, call_id: int) -> None:
        """Keeps the boundaries of a call from a recent batch, because a worker will answer it."""
        stages, boundaries = self.find(call_id)
        self.running(call_id, stages, boundaries)

    def find(self, call_id: int) -> tuple[Sequence[str], Sequence[float]]:
        """Returns the stages and boundaries of a call. Both are empty if the call is unknown."""
        for call_ids, stages, boundaries in reversed(self._recent):
            if call_id in call_ids:
                return stages, boundaries
        return self._running.get(call_id, ((), ()))


class Metrics:
    """All counters and histograms that the node updates while it runs."""

    def __init__(self) -> None:
        self.stages = {stage: Histogram(COMMIT_BUCKETS) for stage in STAGES}
        self.stage_times = StageTimes()
        self.commit = Histogram(LATENCY_BUCKETS)
        """Time from receipt to commit, for the writes of this member's own clients."""
        self.forwarded_stages = {stage: Histogram(COMMIT_BUCKETS) for stage in ("append", "replicate", "quorum")}
        self.forwarded_commit = Histogram(COMMIT_BUCKETS)
        self.append = Histogram(APPEND_BUCKETS)
        self.turn = Histogram(TURN_BUCKETS)
        self.batch_requests = Histogram(BATCH_BUCKETS)
        self.read_index = Histogram(COMMIT_BUCKETS)
        self.apply_duration = Histogram(ETCD_BUCKETS)
        self.quorum_completed: dict[int, int] = {}
        self.round_trips: dict[int, Histogram] = {}
        self.methods: dict[int, MethodCounters] = {}
        self.compactions_when_full = 0
        self.turns = 0
        self.proposals_failed = 0
        self.slow_applies = 0
        self.leader_changes = 0
        self.heartbeat_send_failures = 0
        self.peer_received_bytes: dict[int, int] = {}
        self.peer_sent_bytes: dict[int, int] = {}
        self.peer_sent_failures: dict[int, int] = {}
        self.peer_disconnections: dict[int, int] = {}
        self.learner_promote_successes = 0
        self.corruption_checks = 0
        self.audit_records = 0
        self.audit_dropped_records = 0
        self.password_queue_calls = 0
        self.health_success = 0
        self.health_failures = 0
        self.previous_stop_unix_seconds = 0.0
        self.huge_page_bytes = 0
        self.collapse_seconds = 0.0
        """Time that a background thread has spent on collapsing memory into huge pages."""
        self.certificates: dict[tuple[str, str], int] = {}
        """Expiry of each certificate as Unix time, by (port, kind)."""
        self.snapshots = SnapshotMetrics()
        self.defragmentation = DefragmentationStats()
        self.delayed_requests: dict[tuple[str, str], int] = {}
        self.rejected_requests: dict[tuple[str, str], int] = {}
        """Requests that were throttled, by (user, reason)."""
        self.waiting_requests: dict[str, int] = {}
        """The length of each throttling queue at the last tick."""

    def forget_members(self, removed: frozenset[int]) -> None:
        """Deletes the series of removed members."""
        snapshots = self.snapshots
        by_member: list[dict[int, Any]] = [
            self.quorum_completed,
            self.round_trips,
            self.peer_received_bytes,
            self.peer_sent_bytes,
            self.peer_sent_failures,
            self.peer_disconnections,
            snapshots.sent,
            snapshots.send_failures,
            snapshots.send_seconds,
            snapshots.received,
            snapshots.receive_failures,
            snapshots.receive_seconds,
        ]
        for series in by_member:
            for member_id in removed.intersection(series):
                del series[member_id]

    def method(self, method_id: int) -> MethodCounters:
        counters = self.methods.get(method_id)
        if counters is None:
            counters = self.methods[method_id] = MethodCounters()
        return counters


GRPC_CODES = (
    "OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists", "PermissionDenied",
    "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange", "Unimplemented", "Internal", "Unavailable",
    "DataLoss", "Unauthenticated",
)  # fmt: skip
