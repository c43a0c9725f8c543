"""Backpressure (D6) on a member whose disk stalls, as seen in responses, health checks and metrics."""

from __future__ import annotations

import dataclasses
import io
from collections.abc import Iterator
from pathlib import Path

import pytest
from raftkv_node.adr.log import ALARM_FULL, ALARM_STALLED, PRESSURE_FULL, PRESSURE_SHRINK
from raftkv_node.server.member import environment, storage
from raftkv_node.server.services.metric_values import metric_values

from tests.support.adr.faults import FaultyDisk
from tests.support.adr.harness import until
from tests.support.server.single_member import SingleMember

RING_BYTES = 4 << 20
LOAD = 64
"""Writes that clients have in flight."""


@pytest.fixture
def disk() -> FaultyDisk:
    return FaultyDisk()


@pytest.fixture
def lines() -> io.StringIO:
    return io.StringIO()


@pytest.fixture
def lone(
    tmp_path: Path, disk: FaultyDisk, lines: io.StringIO, monkeypatch: pytest.MonkeyPatch
) -> Iterator[SingleMember]:
    options = storage.LogOptions
    monkeypatch.setattr(
        storage,
        "LogOptions",
        lambda **given: dataclasses.replace(options(**given), stalled_after_seconds=0.1),
    )
    monkeypatch.setattr(environment, "WaitingFiles", lambda: disk)
    member = SingleMember(tmp_path, disk, lines)
    yield member
    disk.flowing.set()
    member.close()


@pytest.mark.interpreted("watches what is taken")
def test_d6_a_full_log_buffer_blocks_writes_but_not_reads_until_the_disk_recovers(
    lone: SingleMember, disk: FaultyDisk, lines: io.StringIO
) -> None:
    log, engine = lone.member.log, lone.engine
    assert lone.put()[0] in engine.answers
    until(lambda: log.lag_seconds() == 0)
    assert lone.health() == {"health": "true", "reason": ""}
    disk.flowing.clear()

    lone.fill(PRESSURE_SHRINK)
    taken: list[int] = []
    take = lone.member.writes.take
    lone.member.writes.take = lambda *given, **named: taken.append(named["small"]) or take(*given, **named)  # type: ignore[method-assign, func-returns-value]
    lone.put()
    assert taken == [True], "entries shrink from 75% usage"
    until(lambda: lone.turn(0.0) or any(ALARM_STALLED in alarm for alarm in lone.describe().alarms))
    assert lone.health() == {"health": "true", "reason": ""}, "writes still succeed"

    lone.fill(PRESSURE_FULL)
    durable, waiting = log.durable_lsn, lone.put(LOAD)
    for _ in range(5):
        lone.turn()
    assert not engine.answers.keys() & set(waiting), "proposals wait from 90% usage"
    assert log.durable_lsn == durable
    assert log.pressure() < 1.0
    assert lone.get() in engine.answers, "reads continue"
    until(lambda: lone.turn(0.0) or ALARM_FULL in log.alarms())
    assert lone.health() == {"health": "false", "reason": f"ALARM {ALARM_FULL}"}
    assert lone.health(f"/health?exclude={ALARM_FULL}")["health"] == "true"
    assert ALARM_FULL in lines.getvalue()

    late = lone.put()
    for _ in range(80):
        lone.turn()
    assert {engine.errors[one] for one in [*waiting, *late]} == {"etcdserver: request timed out"}

    figures = metric_values(lone)  # type: ignore[arg-type]
    assert figures["adr_ring_backpressure_seconds_total"] > 0
    assert (figures["adr_drain_stalled"], figures["adr_degraded"]) == (1.0, 1.0)

    disk.flowing.set()
    until(lambda: lone.turn(0.0) or not log.alarms())
    assert lone.put()[0] in engine.answers
    until(lambda: log.lag_seconds() == 0)
    assert lone.describe().alarms == []
    assert lone.health() == {"health": "true", "reason": ""}
    assert "the log has recovered" in lines.getvalue()
    figures = metric_values(lone)  # type: ignore[arg-type]
    assert (figures["adr_drain_stalled"], figures["adr_degraded"]) == (0.0, 0.0)


def test_metrics_for_flushing_the_log_buffer_to_disk_are_exported(lone: SingleMember) -> None:
    lone.put(3)
    until(lambda: lone.member.log.lag_seconds() == 0)
    figures = metric_values(lone)  # type: ignore[arg-type]
    assert figures["adr_drain_last_success_timestamp_seconds"] > 1e9
    assert figures["adr_drain_duration_seconds"].count > 0
    assert figures["adr_drain_fsync_duration_seconds"].count > 0
    assert figures["adr_log_fence_total"] > 0
    assert set(figures["adr_drain_errors_total"]) == {("space",), ("io",), ("sync",)}


def test_the_event_loop_does_not_spin_while_an_entry_waits_for_space_in_the_log_buffer(
    lone: SingleMember, disk: FaultyDisk
) -> None:
    disk.flowing.clear()
    member = lone.member
    lone.fill(PRESSURE_SHRINK)
    for _ in range(2):  # The second entry stays in the Raft core as pending output.
        member.raft.propose(bytes(3 << 19))
        assert not lone.frontend.advance(lone.now)
        assert member.replica.blocked
