"""Timing and ordering in `raftkv follow`, tested without clusters."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node.follow import progress
from raftkv_node.follow.leases import LeaseCopier


def test_reported_replication_lag_grows_while_the_source_cluster_is_unresponsive(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A silent source may have accepted more writes, so a lag of zero would understate the possible data loss."""
    now = [100.0]
    monkeypatch.setattr(progress, "time", SimpleNamespace(monotonic=lambda: now[0]))
    tracker = progress.Progress()
    tracker.source_at(7)
    now[0] += 20
    assert tracker.lag_seconds == 20
    tracker.reached(7)
    assert tracker.lag_seconds == 0
    for _ in range(9):
        now[0] += 1
        tracker.source_at(7)
        tracker.reached(7)
    assert tracker.lag_seconds == 0
    for _ in range(60):
        now[0] += 1
        tracker.reached(7)
    assert tracker.lag_seconds == 60
    tracker.source_at(7)
    assert tracker.lag_seconds == 0


def test_a_lease_just_copied_to_the_replica_cluster_by_a_second_replication_process_is_not_revoked() -> None:
    granted, steps = [1], list[dict[str, Any]]()

    def list_replica() -> list[int]:
        granted.append(2)
        return [1, 2]

    replica: Any = SimpleNamespace(leases=list_replica)
    source: Any = SimpleNamespace(leases=lambda: list(granted), granted_seconds=lambda new: [(one, 60) for one in new])
    target: Any = SimpleNamespace(step=lambda _phase, **more: steps.append(more))
    LeaseCopier(source, replica, target, lambda: None).copy_all(1)
    assert [list(one) for one in steps] == [["leases"]]
