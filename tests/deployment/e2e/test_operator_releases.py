"""The operator is upgraded, rolled back and upgraded again, each time in the middle of an operation."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest
from raftkv_node import __version__ as PRESENT

from tests.deployment.e2e.host_control import EXISTING
from tests.deployment.e2e.kube import playground
from tests.deployment.e2e.released_operator import released_operator
from tests.deployment.e2e.trials import DISK, Trial
from tests.support.writer import insecure_channel
from tools.releases import PREVIOUS, is_known, program

_STEPS = ((PRESENT, 5), (PREVIOUS, 3), (PRESENT, 4))
"""The operator version that takes over, and the size to which the cluster is scaling at that time."""

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.mark.skipif(EXISTING is not None, reason="changes operators, which only a playground of its own lets")
@pytest.mark.skipif(not is_known(PREVIOUS), reason="this clone's history lacks the previous release")
def test_changing_the_operator_version_during_scaling_restarts_no_member(tmp_path: Path) -> None:
    """Each operator finishes the operation that the previous one started."""
    image = f"raftkv:{PREVIOUS}={shlex.join(program(PREVIOUS))}"
    with playground(tmp_path, "--no-operator", "--image", image) as kubectl:
        trial = Trial(kubectl, "handed", logBuffer=DISK, version=PREVIOUS)
        with released_operator(kubectl, PREVIOUS) as operator, trial.under_writes(connect=insecure_channel):
            for version, size in _STEPS:
                before = trial.pods()
                trial.scale(size)
                trial.wait("the first step", lambda before=before: trial.pods() != before)
                operator.switch_to(version)
                trial.wait(f"{size} members by the operator of {version}", trial.matches_spec)
                kept = before.keys() & trial.pods().keys()
                assert len(kept) == min(size, len(before))
                assert all(trial.pods()[pod] == before[pod] for pod in kept), f"{version} has restarted members"


@pytest.mark.skipif(EXISTING is not None, reason="changes operators, which only a playground of its own lets")
@pytest.mark.skipif(not is_known(PREVIOUS), reason="this clone's history lacks the previous release")
def test_a_cluster_with_the_present_defaults_restarts_no_member_in_a_rollback_and_an_upgrade(tmp_path: Path) -> None:
    with playground(tmp_path, "--no-operator") as kubectl, released_operator(kubectl, PRESENT) as operator:
        trial = Trial(kubectl, "defaulted", replicas=1, logBuffer=DISK)
        trial.create()
        pods = trial.pods()
        assert kubectl.get("pod", "defaulted-1-0")["status"]["qosClass"] == "Burstable"
        for number, version in enumerate((PREVIOUS, PRESENT)):
            operator.switch_to(version)
            trial.patch({"nodeLossPolicy": {"replaceAfter": f"{number + 2}m"}})  # proves that this operator has acted
            trial.wait(f"the operator of {version}", trial.matches_spec)
            assert trial.pods() == pods, f"{version} has restarted a member"
