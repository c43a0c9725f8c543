"""Released members on the playground are upgraded and rolled back by edits of the resource while a client writes."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import pytest
from raftkv_node.releases import FEATURE_LEVEL, FIRST_RELEASE

from tests.deployment.e2e.kube import playground
from tests.deployment.e2e.released_operator import released_operator
from tests.deployment.e2e.trials import Trial
from tests.releases.upgrade.members import PRESENT, TESTED_RELEASES, is_too_old_after_finalizing, level_of
from tools.releases import program

UNTOUCHED_SECONDS = 20.0


@pytest.mark.parametrize("released", TESTED_RELEASES)
@pytest.mark.parametrize("size", [3] if "SHORT" in os.environ else [3, 5])
def test_a_cluster_changes_its_version_by_edits_of_its_resource(tmp_path: Path, size: int, released: str) -> None:
    with playground(tmp_path, "--nodes", str(size), *_released_image(released)) as kubectl:
        kubectl.run("label", "node", "--all", "upgraded=yes")
        trial = Trial(kubectl, "demo", "upgraded", size, version=released, upgrade={"finalizeAfter": "Never"})
        with trial.under_writes():
            _wait_for_version(trial, released)
            for version in (PRESENT, released, PRESENT):
                trial.patch({"version": version})
                _wait_for_version(trial, version)
                trial.check_no_member_replaced()
            if is_too_old_after_finalizing(released):
                assert trial.status()["featureLevel"] == level_of(released)
                trial.patch({"upgrade": {"finalizeAfter": "1s"}})
                trial.wait("end of the upgrade", lambda: trial.status()["featureLevel"] == FEATURE_LEVEL)
                _is_refused(trial, released)
        trial.check_no_member_replaced()


def _released_image(released: str) -> tuple[str, str]:
    return "--image", f"raftkv:{released}={shlex.join(program(released))}"


def _wait_for_version(trial: Trial, version: str) -> None:
    """Waits until the cluster matches its spec and all members report this version.

    A single read of the status is not enough. It has no version for a member that responded late to the last pass.
    """

    def is_reached() -> bool:
        return trial.matches_spec() and {member.get("version") for member in trial.status()["members"]} == {version}

    trial.wait(f"version {version}", is_reached)


def _is_refused(trial: Trial, version: str) -> None:
    """Checks that a version that is too old restarts no member, and that correcting it restores a healthy status."""
    pods = trial.pods()
    trial.patch({"version": version})
    trial.wait("refusal", lambda: trial.status_contains("VersionTooOld", FIRST_RELEASE[FEATURE_LEVEL]))
    trial.wait_without_replacement(UNTOUCHED_SECONDS)
    trial.patch({"version": PRESENT})
    trial.wait("the desired state", trial.matches_spec)
    assert trial.pods() == pods


# -- another operator -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("released", TESTED_RELEASES)
def test_an_operator_upgrade_or_rollback_restarts_no_member(tmp_path: Path, released: str) -> None:
    """Upgrades and rolls back the operator, each time with its own CRD, while members run the earlier release."""
    all_nodes = ("get", "nodes", "node-1", "node-2", "node-3")  # a node that registered later would lack the label
    with playground(tmp_path, "--no-operator", *_released_image(released), ready=all_nodes) as kubectl:
        kubectl.run("label", "node", "--all", "upgraded=yes")
        trial = Trial(kubectl, "demo", "upgraded", version=released)
        with released_operator(kubectl, released) as operator, trial.under_writes():
            pods = trial.pods()
            for version in (PRESENT, released, PRESENT):
                operator.switch_to(version)
                trial.wait_without_replacement(UNTOUCHED_SECONDS)
                trial.wait("the desired state", trial.matches_spec)
                assert trial.pods() == pods, f"the operator of {version} has restarted members"
