"""Released members on the playground are upgraded and rolled back by edits of the resource while a client writes."""

from __future__ import annotations

import json
import os
import shlex
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import pytest
from raftkv_node.releases import FEATURE_LEVEL, FIRST_RELEASE

from tests.deployment.e2e.kube import Kubectl, ScenarioError, playground
from tests.deployment.e2e.released_operator import released_operator
from tests.deployment.e2e.secure_clients import secret_data
from tests.deployment.e2e.trials import Trial
from tests.releases.upgrade.access import CALL_SECONDS, CLUSTERS, LAST_OPEN_RELEASE, Access, with_auth
from tests.releases.upgrade.members import PRESENT, TESTED_RELEASES, is_too_old_after_finalizing, level_of
from tests.support.writer import insecure_channel
from tools.releases import program

UNTOUCHED_SECONDS = 20.0
WITHOUT_TLS = "0.1.0"


@pytest.mark.parametrize("released", TESTED_RELEASES)
@pytest.mark.parametrize("size", [3] if "SHORT" in os.environ else [3, 5])
def test_a_cluster_changes_its_version_by_edits_of_its_resource(tmp_path: Path, size: int, released: str) -> None:
    with playground(tmp_path, "--nodes", str(size), *_released_image(released)) as kubectl:
        kubectl.run("label", "node", "--all", "upgraded=yes")
        trial = Trial(kubectl, "demo", "upgraded", size, version=released, upgrade={"finalizeAfter": "Never"})
        with trial.under_writes(connect=insecure_channel):
            _wait_for_version(trial, released)
            for version in (PRESENT, released, PRESENT):
                if version == WITHOUT_TLS:
                    _disable_tls(trial)
                trial.patch({**_keep_access(trial), "version": version})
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


def _playground_without_operator(directory: Path, released: str) -> AbstractContextManager[Kubectl]:
    all_nodes = ("get", "nodes", "node-1", "node-2", "node-3")  # a node that registered later would lack the label
    return playground(directory, "--no-operator", *_released_image(released), ready=all_nodes)


def _keep_access(trial: Trial) -> dict[str, Any]:
    """Returns the fields that the status asks for before a change of the version."""
    return dict(json.loads(trial.status().get("keepAccess", "{}")))


def _disable_tls(trial: Trial) -> None:
    """Rolls back to the last release whose members can run without TLS, and disables it there."""
    trial.patch({"version": LAST_OPEN_RELEASE})
    _wait_for_version(trial, LAST_OPEN_RELEASE)
    trial.patch({"tls": None, "auth": None})
    trial.wait("no TLS", lambda: trial.matches_spec() and not trial.status().get("tls"))


def _has_version(trial: Trial, version: str) -> bool:
    return trial.matches_spec() and {member.get("version") for member in trial.status()["members"]} == {version}


def _wait_for_version(trial: Trial, version: str) -> None:
    """Waits until the cluster matches its spec and all members report this version.

    A single read of the status is not enough. It has no version for a member that responded late to the last pass.
    """
    trial.wait(f"version {version}", lambda: _has_version(trial, version))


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


@pytest.mark.parametrize("released", [version for version in TESTED_RELEASES if version != LAST_OPEN_RELEASE])
def test_an_operator_upgrade_or_rollback_restarts_no_member(tmp_path: Path, released: str) -> None:
    """Upgrades and rolls back the operator, each time with its own CRD, while members run the earlier release."""
    with _playground_without_operator(tmp_path, released) as kubectl:
        kubectl.run("label", "node", "--all", "upgraded=yes")
        trial = Trial(kubectl, "demo", "upgraded", version=released)
        with released_operator(kubectl, released) as operator, trial.under_writes(connect=insecure_channel):
            pods = trial.pods()
            for version in (PRESENT, released, PRESENT):
                operator.switch_to(version)
                trial.wait_without_replacement(UNTOUCHED_SECONDS)
                trial.wait("the desired state", trial.matches_spec)
                assert trial.pods() == pods, f"the operator of {version} has restarted members"


@pytest.mark.parametrize("create", [with_auth] if "SHORT" in os.environ else CLUSTERS)
def test_an_upgrade_and_its_rollback_fail_no_request_and_widen_no_access(
    tmp_path: Path, create: Callable[[Trial], Access]
) -> None:
    """Follows the upgrade steps and the rollback steps of the release that closed clusters by default."""
    with (
        _playground_without_operator(tmp_path, LAST_OPEN_RELEASE) as kubectl,
        released_operator(kubectl, LAST_OPEN_RELEASE) as operator,
    ):
        kubectl.run("label", "node", "--all", "upgraded=yes")
        trial = Trial(kubectl, "demo", "upgraded", version=LAST_OPEN_RELEASE)
        access = create(trial)

        def wait(what: str, condition: Callable[[], bool]) -> None:
            trial.wait(what, lambda: access.rejects_strangers() and condition())
            trial.wait_for_writes()
            access.check_unchanged()

        def switch_operator(version: str) -> None:
            pods, end = trial.pods(), time.monotonic() + UNTOUCHED_SECONDS
            operator.switch_to(version)
            # Only an operator that runs acknowledges this edit, which changes no pod.
            trial.patch({"service": {"annotations": {"example.com/operator": version}}})
            wait(f"the operator of {version}", lambda: time.monotonic() > end and trial.matches_spec())
            assert trial.pods() == pods, f"the operator of {version} has restarted members"

        def change_version(version: str) -> None:
            trial.patch({**_keep_access(trial), "version": version})
            wait(f"version {version}", lambda: _has_version(trial, version))

        with trial.under_more_writes(connect=access.root, wait_for_ready=True, deadline_seconds=CALL_SECONDS) as load:
            if access.workload:
                assert all(access.peer_ports_accept(access.workload)), "the probe must detect the former way in"
            switch_operator(PRESENT)
            with pytest.raises(ScenarioError, match="keepAccess"):
                trial.patch({"version": PRESENT})
            change_version(PRESENT)
            assert trial.status()["tls"]["peers"] == "Required"
            assert not any(access.peer_ports_accept(access.workload or secret_data(kubectl, "demo-tls-client")))

            change_version(LAST_OPEN_RELEASE)
            if kubectl.get("rkv", trial.name)["spec"]["auth"].get("managed") is False:
                trial.patch({"auth": None})
            switch_operator(LAST_OPEN_RELEASE)
        assert load.writer.history.errors == {}
        trial.check_no_member_replaced()
