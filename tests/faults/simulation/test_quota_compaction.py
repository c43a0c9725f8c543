"""The combined test with `--auto-compaction-when-full` and a quota that its load can fill."""

from __future__ import annotations

import random

import pytest
from raftkv_node.server.consensus.quota_compaction import QuotaCompaction

from tests.faults.simulation.combined.configuration import Features, combined
from tests.faults.simulation.combined.scale import MIB
from tests.faults.simulation.soak_runs import Run, play

MAX_SEEDS = 20


@pytest.mark.slow
@pytest.mark.parametrize("full_runs", [1, pytest.param(5, marks=pytest.mark.long)])
def test_compactions_of_a_full_database_violate_no_invariant(full_runs, monkeypatch):
    draw, tick, proposed = Features.__init__, QuotaCompaction.tick, set()

    def draw_small_quota(features, setup):
        draw(features, setup)
        features.quota_bytes, features.large_value_share = 64 * MIB, 0.6
        features.compacts_when_full, features.auto_compacts = True, False

    def record_tick(*arguments):
        proposed.add(revision := tick(*arguments))
        return revision

    monkeypatch.setattr(Features, "__init__", draw_small_quota)
    monkeypatch.setattr(QuotaCompaction, "tick", record_tick)
    for seed in range(1, MAX_SEEDS):
        proposed.clear()
        outcome = play(Run("combined", seed, combined(random.Random(seed))))
        assert not outcome.rule, f"seed {seed}: {outcome.text}"
        full_runs -= any(proposed)
        if not full_runs:
            return
    pytest.fail("too few runs filled their quota")
