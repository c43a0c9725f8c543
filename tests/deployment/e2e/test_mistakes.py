"""Mistakes with kubectl are reported, and the commands in the status undo them."""

from __future__ import annotations

import shlex
from collections.abc import Callable

import pytest

from tests.deployment.cluster.helpers import plugin
from tests.deployment.e2e.trials import DISK, Trial

pytestmark = [pytest.mark.slow, pytest.mark.long]


def test_an_edited_stateful_set_is_reported_until_a_rolling_restart(new_cluster: Callable[..., Trial]) -> None:
    trial = new_cluster("edited", logBuffer=DISK)
    with trial.under_writes():
        assert trial.kubectl.get("pdb", trial.name)["spec"]["minAvailable"] == 2
        assert not trial.status_contains("StatefulSetEdited")
        trial.kubectl.run("set", "resources", "statefulset/edited-2", "--limits=memory=16Mi")
        trial.wait("the warning", lambda: trial.status_contains("StatefulSetEdited", "edited-2 (kubectl-set)"))
        assert plugin(trial.kubectl, "restart", trial.name).returncode == 0
        trial.wait("the restart", lambda: trial.matches_spec() and not trial.status_contains("StatefulSetEdited"))
        assert "16Mi" not in str(trial.kubectl.get("pod", "edited-2-0"))


def test_the_data_survives_the_deletion_of_all_claims(new_cluster: Callable[..., Trial]) -> None:
    trial = new_cluster("unclaimed", logBuffer=DISK)
    with trial.under_writes():
        claims = set(trial.claims())
        trial.patch({"paused": True})
        trial.kubectl.run("delete", "pvc", *claims, "--wait=false")
        trial.wait("all claims to be named", lambda: trial.status_contains("ClaimsDeleted", *claims))
        for action in ("RetainVolumes", "Resume"):
            trial.wait(action, lambda action=action: trial.status()["remedy"]["action"] == action)
            trial.kubectl.everywhere(*shlex.split(trial.status()["remedy"]["command"])[1:])
        trial.wait("new claims", lambda: trial.matches_spec() and claims.isdisjoint(trial.claims()))
