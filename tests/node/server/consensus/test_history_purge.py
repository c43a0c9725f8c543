"""The share of the event loop's time that the removal of compacted history takes."""

from __future__ import annotations

import time
from types import SimpleNamespace

import pytest
from raftkv_node.server.consensus.history_purge import IDLE_SECONDS, MAX_WORK_SECONDS, HistoryPurge

from tests.support.store.driver import Driver

SLICE_SECONDS = 0.0003
TURN_SECONDS = 0.00002


class EndlessSweep:
    """A store whose sweep never ends. Each slice advances the clock."""

    compacting = True

    def __init__(self):
        self.now = self.worked_seconds = 0.0
        self.puts_total = self.deletes_total = 0
        self.backend = SimpleNamespace(queue=SimpleNamespace())

    def background(self):
        self.now += SLICE_SECONDS
        self.worked_seconds += SLICE_SECONDS
        return True


def run_loop(inputs_per_second, puts_per_input=0, is_urgent=False):
    """Runs a loop that sleeps until input arrives or a slice is due. Returns the sweep's share and its longest turn."""
    store = EndlessSweep()
    purge = HistoryPurge(lambda: store.now)
    purge.is_urgent = is_urgent
    inputs, longest_seconds = 0, 0.0
    while store.now < 2:
        if store.now >= inputs / inputs_per_second:
            inputs += 1
            store.puts_total += puts_per_input
        began = store.now
        purge.run(store, inputs)
        longest_seconds = max(longest_seconds, store.now - began)
        store.now = max(store.now, min(purge.due_at, inputs / inputs_per_second)) + TURN_SECONDS
    return store.worked_seconds / store.now, longest_seconds


@pytest.mark.interpreted("a fake store")
@pytest.mark.parametrize(
    ("load", "share"),
    [
        pytest.param({"inputs_per_second": 10}, 0.45, id="only heartbeats"),
        pytest.param({"inputs_per_second": 200}, 0.05, id="light load"),
        pytest.param({"inputs_per_second": 5000}, 0.05, id="many reads"),
        pytest.param({"inputs_per_second": 5000, "puts_per_input": 20}, 0.2, id="heavy writes"),
        pytest.param({"inputs_per_second": 5000, "is_urgent": True}, 0.78, id="NOSPACE"),
    ],
)
def test_the_sweep_is_fast_only_if_the_member_is_idle_or_lacks_space(load, share):
    found, longest_seconds = run_loop(**load)
    assert found == pytest.approx(share, rel=0.15)
    assert longest_seconds <= MAX_WORK_SECONDS


def test_the_backend_thread_pauses_unless_a_compaction_runs_on_a_member_that_is_idle_or_lacks_space(tmp_path):
    driver = Driver(tmp_path, start_thread=True)
    store = driver.store

    def pauses(seconds_since_input, is_urgent):
        purge = HistoryPurge(lambda: time.monotonic() - seconds_since_input)
        purge.is_urgent = is_urgent
        purge.run(store, inputs=1)
        return store.backend.pause(0.001) > 0

    for _ in range(3):
        driver.put(b"key")
    store.pin(2)  # The compaction stays unfinished.
    assert pauses(IDLE_SECONDS, is_urgent=True)
    driver.compact(3)
    assert not pauses(IDLE_SECONDS, is_urgent=False)
    assert not pauses(0, is_urgent=True)
    assert pauses(-60, is_urgent=False)  # Input keeps arriving.
    driver.close()
