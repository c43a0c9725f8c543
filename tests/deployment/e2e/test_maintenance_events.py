"""Planned work on a healthy cluster causes no Warning Events."""

from __future__ import annotations

import pytest

from tests.deployment.e2e.trials import DISK

pytestmark = [pytest.mark.slow, pytest.mark.long]


def test_creation_restart_and_scale_in_cause_no_warning(new_cluster):
    trial = new_cluster("quiet", logBuffer=DISK)
    trial.create()
    trial.patch({"pod": {"annotations": {"raftkv.dev/restarted-at": "now"}}})
    trial.wait("the restart", trial.matches_spec)
    trial.scale(1)
    trial.wait("one member", trial.matches_spec)
    # The cluster and its PodDisruptionBudget have the same name.
    events = [one for one in trial.kubectl.get("events")["items"] if one["involvedObject"]["name"] == "quiet"]
    assert "MemberRestarted" in {one["reason"] for one in events}
    assert [(one["reason"], one["message"]) for one in events if one["type"] == "Warning"] == []
