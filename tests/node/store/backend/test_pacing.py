"""Backend commits keep up with writes, and a backlog is spread over several seconds."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st
from raftkv_node.store.backend.pacing import CATCH_UP_SECONDS, MIN_PASS_BYTES, NORMAL_PASS_SECONDS, Pacer

RATE = 8 << 20
"""Bytes written per second."""
INTERVAL_SECONDS = 0.1


@dataclass
class Run:
    """Simulates the commit thread, its clock and the incoming writes."""

    now: float = 100.0
    added: int = 0
    done: int = 0
    taken: list[int] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.pace = Pacer(self.now)

    @property
    def waits(self) -> int:
        return self.added - self.done

    def pass_after(self, seconds: float, rate: float = RATE) -> int:
        """Runs one pass `seconds` after the previous pass and returns its byte limit."""
        self.now += seconds
        self.added += int(rate * seconds)
        take = self.pace.take_bytes(self.added, self.done, self.now)
        self.taken.append(min(take, self.waits))
        self.done += self.taken[-1]
        return take


@pytest.fixture
def run() -> Run:
    run = Run()
    for _ in range(10):
        run.pass_after(INTERVAL_SECONDS)
    return run


@pytest.mark.parametrize("seconds", [0.02, INTERVAL_SECONDS, NORMAL_PASS_SECONDS])
def test_commits_keep_up_with_a_steady_write_rate(seconds: float) -> None:
    run = Run()
    for _ in range(20):
        run.pass_after(seconds)
        assert run.waits <= 1


def test_the_backlog_after_a_disk_stall_is_committed_over_several_seconds(run: Run) -> None:
    """Regression: after a disk stall all members committed two seconds of writes at once, doubling p99 put latency."""
    run.pass_after(2.0)
    backlog = run.waits
    assert backlog > 1.5 * RATE, "the pass at the end of the stall takes no more than a usual one"
    usual = RATE * INTERVAL_SECONDS
    waits = [backlog]
    while run.waits > MIN_PASS_BYTES:
        run.pass_after(INTERVAL_SECONDS)
        assert run.taken[-1] <= usual + max(MIN_PASS_BYTES, waits[-1] * INTERVAL_SECONDS / CATCH_UP_SECONDS) + 1
        waits.append(run.waits)
        assert waits[-1] < waits[-2]
    in_time = round(CATCH_UP_SECONDS / INTERVAL_SECONDS)
    assert 0.3 * backlog < waits[in_time] < 0.4 * backlog
    assert len(waits) < 4 * in_time


def test_consistently_slow_commits_keep_up_with_writes(run: Run) -> None:
    """A slow disk is not a stall. The backlog stays below the writes of a few passes."""
    waits = []
    for _ in range(60):
        run.pass_after(1.5)
        waits.append(run.waits)
    assert run.taken[-1] == pytest.approx(1.5 * RATE, rel=0.1)
    assert max(waits) == max(waits[:4]) < 2 * 1.5 * RATE
    assert waits[4:] == sorted(waits[4:], reverse=True) and waits[-1] < 0.1 * RATE


@pytest.mark.parametrize("short_passes", [1, 4, 10])
def test_occasional_slow_commits_do_not_grow_the_backlog(run: Run, short_passes: int) -> None:
    """Regression: with uneven flush times, each long pass that followed short passes was treated as a stall."""
    waits = []
    for _ in range(100):
        run.pass_after(1.5)
        waits.append(run.waits)
        for _ in range(short_passes):
            run.pass_after(0.15)
    assert max(waits[10:]) < 0.5 * RATE


def test_backlog_from_blocked_commits_is_committed_gradually(run: Run) -> None:
    """In disk mode nothing may be committed that is not durable in the log."""
    for _ in range(20):
        run.now += INTERVAL_SECONDS
        run.added += int(RATE * INTERVAL_SECONDS)
        run.pace.take_bytes(run.added, run.done, run.now)
    backlog = run.waits
    assert run.pass_after(INTERVAL_SECONDS) < 0.2 * backlog
    while run.waits > MIN_PASS_BYTES:
        run.pass_after(INTERVAL_SECONDS)
    assert len(run.taken) > 30


def test_small_write_after_a_long_idle_period_is_committed_immediately(run: Run) -> None:
    run.now += 3600.0
    run.added += MIN_PASS_BYTES
    assert run.pass_after(0.0) >= MIN_PASS_BYTES
    assert run.waits == 0


@pytest.mark.slow
@given(st.lists(st.tuples(st.floats(0.0, 30.0), st.integers(0, 100 << 20)), max_size=30))
def test_any_backlog_is_eventually_committed(steps: list[tuple[float, int]]) -> None:
    run = Run()
    for seconds, came in steps:
        run.added += came
        assert run.pass_after(seconds, 0.0) >= MIN_PASS_BYTES
    passes = -(-run.waits // MIN_PASS_BYTES)
    for _ in range(passes):
        run.pass_after(0.0, 0.0)
    assert run.waits == 0


def test_commit_pacing_continues_after_a_commit_writes_more_bytes_than_planned() -> None:
    """A commit includes whole chunks, including those that arrived after the pass started."""
    run = Run()
    run.pass_after(INTERVAL_SECONDS)
    run.added += 10 << 20
    run.done = run.added - 5
    assert run.pass_after(INTERVAL_SECONDS) >= MIN_PASS_BYTES
    assert run.waits == 0
