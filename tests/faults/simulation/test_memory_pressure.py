"""The memory alarm in the combined test: scripted clusters, and random runs whose index fills the limit."""

from __future__ import annotations

import dataclasses
import random
from collections import Counter
from collections.abc import Callable

import pytest
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.raft import Raft
from raftkv_node.store.errors import NO_SPACE

from tests.faults.simulation.combined.configuration import Features, combined
from tests.faults.simulation.combined.memory_pressure import MEMORY_ALARM, SNAPSHOT_RESTART
from tests.faults.simulation.combined.scale import MIB
from tests.faults.simulation.combined.stage import Stage
from tests.faults.simulation.soak_runs import Run, play
from tests.support.combined import coverage

pytestmark = pytest.mark.slow

WEIGHT = 200
"""About twenty keys then fill a limit of 256 scaled MiB."""
MAX_KEYS = 40
MAX_SEEDS = 40


def long(*values: object) -> list[object]:
    return [pytest.param(value, marks=pytest.mark.long) for value in values]


def run(script: Callable[[Stage], None], *limits_mib: int, compacts: bool = False, **settings: object) -> None:
    """Runs a script on members with these memory limits, in the order of their IDs."""
    stage = Stage(script, len(limits_mib), "disk")
    features, config_of = stage.features, stage.features.config_of
    features.index_weight, features.quota_bytes = WEIGHT, 0
    features.compacts_when_full, features.auto_compacts = compacts, False
    features.config_of = lambda member, directory: dataclasses.replace(
        config_of(member, directory), memory_limit=limits_mib[member - 1] * MIB, **settings
    )
    stage.run()


def put(stage: Stage, number: int) -> str:
    call = stage.call(stage.leaders()[0], Method.PUT, rpc_pb2.PutRequest(key=b"k%02d" % number, value=b"v"))
    stage.wait(0.3)
    assert call.error in ("", NO_SPACE.message)
    return call.error


def fill(stage: Stage, first: int = 0) -> int:
    """Writes new keys until one is rejected, and returns its number."""
    return next((number for number in range(first, MAX_KEYS) if put(stage, number)), MAX_KEYS)


def delete_all(stage: Stage) -> int:
    request = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")
    return int(stage.call(stage.leaders()[0], Method.DELETE_RANGE, request).response.header.revision)


def compact(stage: Stage, revision: int) -> None:
    assert stage.call(stage.leaders()[0], Method.COMPACT, rpc_pb2.CompactionRequest(revision=revision)).response
    stage.wait(3)


@pytest.mark.parametrize("limits_mib", [(256,), (0, 256, 256), *long((256, 256, 256), (256, 0, 256), (256, 256, 1024))])
def test_d34_a_full_quorum_rejects_growth_until_keys_are_deleted_and_compacted(limits_mib):
    def script(stage):
        for _ in range(2):
            assert 10 < (capacity := fill(stage)) < MAX_KEYS
            revision = delete_all(stage)
            stage.wait(3)
            assert fill(stage, 30) - 30 < capacity / 3, "a deletion frees only the keys' reserve, until the compaction"
            compact(stage, revision)
            assert not put(stage, 0)
            compact(stage, revision + 1)

    run(script, *limits_mib)


@pytest.mark.parametrize("limits_mib", [(256, 1024, 1024), *long((1024, 256, 0), (0, 0, 256), (0, 0, 0))])
def test_d34_a_minority_with_a_smaller_limit_raises_no_alarm(limits_mib):
    def script(stage):
        assert fill(stage) == MAX_KEYS
        assert sum(node.member.memory_alarm.is_full for node in stage.nodes.values()) == limits_mib.count(256)

    run(script, *limits_mib)


def test_d34_the_alarm_outlasts_a_change_of_leader_and_clears_once_a_majority_has_a_larger_limit():
    def script(stage):
        keys = fill(stage)
        stage.transfer_now(stage.leader, stage.followers[0].id)
        for _ in range(10):
            stage.wait(0.3)
            assert stage.leader.member.store.alarms.is_active(rpc_pb2.NOSPACE)
        for node, is_rejected in zip(stage.followers, (True, False), strict=True):
            node.member.memory.limit_bytes *= 2
            stage.wait(3)
            assert bool(put(stage, keys)) == is_rejected

    run(script, 256, 256, 256)


@pytest.mark.parametrize("compacts", [True, False])
def test_d34_when_full_discards_the_oldest_history_before_any_write_is_rejected(compacts):
    def script(stage):
        errors = set()
        for number in range(MAX_KEYS):
            errors.add(put(stage, number))
            delete_all(stage)
        store = stage.leader.member.store
        assert errors == ({""} if compacts else {"", NO_SPACE.message})
        assert 0 < store.compact_revision < store.revision - 20 if compacts else store.compact_revision < 0

    run(script, 256, 256, 256, compacts=compacts)


def test_d34_when_full_keeps_the_history_while_live_keys_fill_the_memory():
    def script(stage):
        assert fill(stage) < MAX_KEYS
        stage.wait(5)
        assert stage.leader.member.store.compact_revision < 0
        delete_all(stage)
        stage.wait(5)
        assert not put(stage, 0)

    run(script, 256, 256, 256, compacts=True)


@pytest.mark.long
def test_d34_runs_whose_index_fills_the_memory_violate_no_invariant(weighted):
    counts = Counter()
    for seed in range(1, MAX_SEEDS):
        outcome = play(Run("combined", seed, combined(random.Random(seed))))
        assert not outcome.rule, f"seed {seed}: {outcome.text}"
        counts.update(outcome.counts)
        if all(counts[coverage.PREFIX + mechanism] for mechanism in (MEMORY_ALARM, SNAPSHOT_RESTART)):
            return
    pytest.fail("no run raised the alarm, or none restarted for a snapshot")


@pytest.mark.long
def test_d34_a_leader_that_ignores_full_members_is_detected(weighted, monkeypatch):
    monkeypatch.setattr(Raft, "quorum_lacks_memory", lambda _: False)
    outcomes = (play(Run("combined", seed, combined(random.Random(seed)))) for seed in range(1, MAX_SEEDS))
    assert any(outcome.rule == "MEMORY_ALARM" for outcome in outcomes)


@pytest.fixture
def weighted(monkeypatch):
    draw = Features.__init__

    def draw_weighted(features, setup):
        draw(features, setup)
        features.index_weight = WEIGHT

    monkeypatch.setattr(Features, "__init__", draw_weighted)
