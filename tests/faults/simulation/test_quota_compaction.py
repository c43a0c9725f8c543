"""The combined test with `--auto-compaction-when-full` and a quota that its load fills several times."""

from __future__ import annotations

import random

import pytest
from raftkv_node.server.consensus.quota_compaction import QuotaCompaction

from tests.faults.simulation.combined.configuration import Features, combined
from tests.faults.simulation.combined.scale import MIB
from tests.faults.simulation.soak_runs import Run, play


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 9))])
def test_compactions_of_a_full_database_violate_no_invariant(seed, monkeypatch):
    draw, tick, proposed = Features.__init__, QuotaCompaction.tick, set()

    def draw_small_quota(features, setup):
        draw(features, setup)
        features.quota_bytes, features.large_value_share = 32 * MIB, 0.6
        features.compacts_when_full, features.auto_compacts = True, False

    def record_tick(*arguments):
        proposed.add(revision := tick(*arguments))
        return revision

    monkeypatch.setattr(Features, "__init__", draw_small_quota)
    monkeypatch.setattr(QuotaCompaction, "tick", record_tick)
    outcome = play(Run("combined", seed, combined(random.Random(seed))))
    assert not outcome.rule, outcome.text
    assert proposed - {0}, "the run never filled its quota"
