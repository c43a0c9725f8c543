"""The stages about Kubernetes nodes measure the figures of their rows, on a cluster as small as they can do with."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from benchmarks import kubernetes_stages, stages
from benchmarks.clusters import RaftKVCluster
from benchmarks.kubernetes_targets import NODE_ROWS, NODE_STAGES
from benchmarks.stages import Figures, Wanted

_MEASURED: dict[str, Callable[[Any, Wanted], Figures]] = {
    "million": kubernetes_stages.million,
    "full-rate": kubernetes_stages.full_rate,
    "lease-watchers": kubernetes_stages.lease_watchers,
    "pages": kubernetes_stages.pages,
    "history": kubernetes_stages.history,
    "keys": kubernetes_stages.keys,
    "members": kubernetes_stages.members,
}


@pytest.fixture(scope="module")
def members() -> Iterator[RaftKVCluster]:
    memory = Path("/dev/shm")
    if not memory.is_dir():
        pytest.skip("no tmpfs at /dev/shm")
    with RaftKVCluster(3, None, memory) as made:
        assert isinstance(made, RaftKVCluster)
        yield made


@pytest.mark.long
@pytest.mark.parametrize("stage", NODE_STAGES)
def test_each_stage_measures_every_value_that_the_report_needs(
    stage: str, members: RaftKVCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kubernetes_stages, "_FEW_SECONDS", 0.4)
    monkeypatch.setattr(kubernetes_stages, "_PACE", 300.0)
    monkeypatch.setattr(stages, "_SAMPLE_SECONDS", 0.02)
    wanted = frozenset(row.figure for row in NODE_ROWS if row.stage == stage)
    found = _MEASURED[stage](members, Wanted(wanted, 0.001))
    # A difference between two costs may be lost in the noise of such a short run.
    assert wanted - {"watcher", "watcher-full", "watcher-growth", "member-cost"} <= set(found)
    assert found.pop("full-waits", 0.0) == 0
    assert all(0 < value < math.inf for value in found.values())
