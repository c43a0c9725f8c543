"""The stages of a write on the leader and on a Raft follower, with a controlled clock."""

from __future__ import annotations

import pytest
from raftkv_node.server.consensus.latency import WriteLatency
from raftkv_node.server.consensus.writes import NO_CALL, WriteLimits, Writes
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.store import commands
from raftkv_node.util.histogram import Histogram

RECEIVED, PROPOSED, BEGAN, COMMITTED, APPLIED = 100.0, 101.0, 103.0, 130.0, 135.0


def appended(metrics: Metrics, as_leader: bool, durable: float, acknowledged: float = 0.0) -> WriteLatency:
    """Times an append of the entries from index 7 on, which replaces an earlier append, and selects entry 8."""
    now = 1.0
    latency = WriteLatency(metrics, lambda: now)
    latency.append_began(1, 8, not as_leader)
    latency.durable(1)
    now = BEGAN
    latency.append_began(2, 7, as_leader)
    if now := acknowledged:
        latency.acknowledged(8)
    if now := durable:
        latency.durable(2)
    now = APPLIED
    latency.append_began(3, 9, as_leader)
    latency.applying(8)
    return latency


def totals(stages: dict[str, Histogram]) -> list[float]:
    return [histogram.total for histogram in stages.values()]


@pytest.mark.parametrize(
    ("as_leader", "durable", "acknowledged", "expected"),
    [
        (True, 110.0, 121.0, [3, 7, 11, 9]),
        (True, 121.0, 110.0, [3, 18, 0, 9]),
        (True, 133.0, 110.0, [3, 27, 0, 0]),
        (True, 0.0, 110.0, [3, 27, 0, 0]),
        (False, 110.0, 0.0, [1, 7, 2, 20]),
        (False, 0.0, 0.0, [1, 27, 2, 0]),
    ],
)
def test_write_stage_durations_add_up_to_the_commit_latency(
    as_leader: bool, durable: float, acknowledged: float, expected: list[float]
) -> None:
    metrics, writes = Metrics(), Writes(1, WriteLimits(), 60.0)
    writes.accept(commands.PUT, [1], [b"put"], RECEIVED)
    appended(metrics, as_leader, durable, acknowledged).record_own(writes.take(PROPOSED), COMMITTED, APPLIED)
    assert totals(metrics.stages) == [*expected, 5, 0]
    assert metrics.commit.total == sum(expected)


@pytest.mark.parametrize(("as_leader", "expected"), [(True, [7, 11, 9]), (False, [0, 0, 0])])
def test_only_the_leader_records_the_latency_of_forwarded_writes(as_leader: bool, expected: list[float]) -> None:
    metrics = Metrics()
    appended(metrics, as_leader, 110.0, 121.0).record_forwarded(COMMITTED)
    assert (totals(metrics.forwarded_stages), metrics.forwarded_commit.total) == (expected, sum(expected))
    assert metrics.commit.count == 0


def test_append_latency_includes_a_flush_that_finishes_after_the_entry_is_applied() -> None:
    metrics = Metrics()
    appended(metrics, False, 0.0).durable(2)
    assert metrics.append.total == APPLIED - BEGAN


def test_write_latency_metrics_count_only_the_client_writes_in_a_log_entry() -> None:
    metrics, writes = Metrics(), Writes(1, WriteLimits(), 60.0)
    for call_id, caller in ((1, b"ann"), (2, b"bob"), (NO_CALL, b"root")):
        writes.accept(commands.PUT, [call_id], [b"put"], RECEIVED, caller)
    proposal = writes.take(PROPOSED)
    appended(metrics, True, 110.0).record_own(proposal, COMMITTED, APPLIED)
    assert {histogram.count for histogram in (metrics.commit, *metrics.stages.values())} == {2}
    assert writes.pending == len(writes.refused(proposal.first_seq)) == 3
    assert writes.pending == 0
