"""Released members on the playground are upgraded and rolled back by edits of the resource while a client writes."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import pytest
from raftkv_node.releases import FEATURE_LEVEL, FIRST_RELEASE

from tests.e2e.kube import ScenarioError, playground
from tests.e2e.released_operator import released_operator
from tests.e2e.trials import Trial
from tests.upgrade.members import PRESENT, TESTED_RELEASES, is_outgrown, level_of
from tools.releases import program

UNTOUCHED_SECONDS = 20.0


@pytest.mark.parametrize("released", TESTED_RELEASES)
@pytest.mark.parametrize("size", [3] if "SHORT" in os.environ else [3, 5])
def test_a_cluster_changes_its_version_by_edits_of_its_resource(tmp_path: Path, size: int, released: str) -> None:
    with playground(tmp_path, "--nodes", str(size), *_released_image(released)) as kubectl:
        kubectl.run("label", "node", "--all", "upgraded=yes")
        trial = Trial(kubectl, "demo", "upgraded", size, version=released, upgrade={"finalizeAfter": "Never"})
        with trial.under_writes():
            for version in (PRESENT, released, PRESENT):
                _assert_runs(trial, released if version == PRESENT else PRESENT)
                trial.patch({"version": version})
                trial.wait(f"version {version}", lambda v=version: trial.as_wished() and _versions(trial) == {v})
                trial.check_nobody_given_up()
            if is_outgrown(released):
                assert trial.status()["featureLevel"] == level_of(released)
                trial.patch({"upgrade": {"finalizeAfter": "1s"}})
                trial.wait("end of the upgrade", lambda: trial.status()["featureLevel"] == FEATURE_LEVEL)
                _is_refused(trial, released)
        trial.check_nobody_given_up()


def _released_image(released: str) -> tuple[str, str]:
    return "--image", f"raftkv:{released}={shlex.join(program(released))}"


def _versions(trial: Trial) -> set[str]:
    """Returns the versions that the members report."""
    return {member["version"] for member in trial.status()["members"]}


def _assert_runs(trial: Trial, version: str) -> None:
    if _versions(trial) != {version}:
        raise ScenarioError(f"not at {version}\n{trial.account()}")


def _is_refused(trial: Trial, version: str) -> None:
    """Checks that a version that is too old restarts no member, and that correcting it restores a healthy status."""
    pods = trial.pods()
    trial.patch({"version": version})
    trial.wait("refusal", lambda: trial.says("VersionTooOld", FIRST_RELEASE[FEATURE_LEVEL]))
    trial.bear(UNTOUCHED_SECONDS)
    trial.patch({"version": PRESENT})
    trial.wait("state as wished", trial.as_wished)
    assert trial.pods() == pods


# -- another operator -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("released", TESTED_RELEASES)
def test_an_operator_of_another_release_restarts_nobody(tmp_path: Path, released: str) -> None:
    """Upgrades and rolls back the operator, each time with its own CRD, while members run the earlier release."""
    with playground(tmp_path, "--no-operator", *_released_image(released), ready=("get", "nodes")) as kubectl:
        kubectl.run("label", "node", "--all", "upgraded=yes")
        trial = Trial(kubectl, "demo", "upgraded", version=released)
        with released_operator(kubectl, released) as operator, trial.under_writes():
            pods = trial.pods()
            for version in (PRESENT, released, PRESENT):
                operator.become(version)
                trial.bear(UNTOUCHED_SECONDS)
                trial.wait("state as wished", trial.as_wished)
                assert trial.pods() == pods, f"the operator of {version} has restarted members"
