"""Counters and clocks that start just below a power of two. The engine's own counters have Rust tests."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest
from raftkv_node.adr import scan
from raftkv_node.adr.records import hard_state, snapshot
from raftkv_node.adr.ring_log import DrainedLog
from raftkv_node.pb import rpc_pb2

from tests.faults.simulation.cluster import MemberWorld, run_of
from tests.support.adr.harness import LOCAL_DISK, Machine, Member, append_durably, entries
from tests.support.store.driver import Driver
from tests.support.store.watches import Watching, create

pytestmark = pytest.mark.slow

LIMITS = [1 << 31, 1 << 32, 1 << 53]


@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize("medium", ["memory", "local disk", "disk mode"])
def test_the_log_recovers_positions_indexes_and_terms_across_a_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, medium: str, limit: int
) -> None:
    def start_below_limit(state, result) -> None:
        state.index.reset(0, 0)
        result.end_lsn = limit - 4096

    member = Member(tmp_path, Machine(), medium != "disk mode", LOCAL_DISK if medium == "local disk" else {}).make()
    with monkeypatch.context() as patch:
        patch.setattr(scan, "_read_log", start_below_limit)
        log, _ = member.open()
    first, written = limit - 10, []
    append_durably(log, [hard_state(first, 1, 0), snapshot(first, first - 1)])
    for index in range(first, first + 40):
        if isinstance(log, DrainedLog):
            log.drain()
        written += entries(index, index, 1, bytes(1000))
        lsn = append_durably(log, [hard_state(index, 1, index - 1), written[-1]])
    log.close(False)
    log, recovered = member.open()
    with closing(log):
        assert lsn > limit and recovered.hard_state.term == recovered.last_index == first + 39
        assert [one.payload for one in log.read_entries(first, first + 40, 1 << 20)] == [one[4] for one in written]


@pytest.mark.parametrize("limit", LIMITS)
def test_the_store_recovers_and_replays_revisions_across_a_limit(tmp_path: Path, limit: int) -> None:
    with closing(Driver(tmp_path)) as driver:
        driver.store.mvcc.revision = driver.store.applied_index = limit - 5
        driver.store.set_durable_index(2 * limit)
        for _ in range(10):
            driver.apply(rpc_pb2.PutRequest(key=b"key"))
        driver.apply(rpc_pb2.CompactionRequest(revision=limit - 2))
        assert driver.store.backend.commit_now()
    with closing(Driver(tmp_path)) as driver:
        watching = Watching(driver)
        stream = watching.hub.open_stream(0.0)
        create(stream, b"k", b"l", start_revision=limit - 1, prev_kv=True)
        watching.catch_up()
        previous = [event.prev_kv.mod_revision for response in watching.take(stream) for event in response.events]
        assert previous == list(range(limit - 2, limit + 5))


@pytest.mark.interpreted("the simulation replaces parts of the server")
@pytest.mark.parametrize("limit_seconds", [(1 << 31) / 1000, (1 << 32) / 1000, 1 << 32])
def test_a_simulated_cluster_runs_while_its_clock_passes_a_limit(
    monkeypatch: pytest.MonkeyPatch, limit_seconds: float
) -> None:
    seconds = MemberWorld.seconds
    monkeypatch.setattr(MemberWorld, "seconds", lambda world: limit_seconds - 5 + seconds(world))
    world = run_of(3).run()
    assert world.acknowledged and world.seconds() > limit_seconds
