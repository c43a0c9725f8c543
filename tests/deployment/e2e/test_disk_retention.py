"""User actions and host failures of any duration cause no loss of a healthy disk or an acknowledged write.

Each trial waits longer than the operator's grace period, which is at least a minute. All trials therefore run
concurrently on one playground, each with its own cluster, and the tests only check their results.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from tests.deployment.e2e.host_control import FOREIGN, own_hosts, switch_off, switch_on
from tests.deployment.e2e.kube import Kubectl
from tests.deployment.e2e.load import REPORT_PROPERTIES
from tests.deployment.e2e.timeouts import NODE_GRACE_SECONDS
from tests.deployment.e2e.trials import DISK, Trial

pytestmark = pytest.mark.slow

HOSTS = {"for-drained": (1, 2, 3), "for-outage": (4, 5, 6), "for-others": (7, 8, 9)}
"""Node numbers by label. No trial disrupts the last group."""


def host_drained(kubectl: Kubectl) -> None:
    """The disk can attach anywhere, but no other host is available, so the member waits for one."""
    trial = Trial(kubectl, "drained", "for-drained", logBuffer=DISK)
    with trial.under_writes():
        host = trial.host_of("drained-3-0")
        kubectl.run("drain", host, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=120s")
        trial.wait("the scheduler's message", lambda: trial.status_contains("were unschedulable"))
        trial.wait_without_replacement()
        kubectl.run("uncordon", host)
    trial.check_no_member_replaced()


def image_misspelt(kubectl: Kubectl) -> None:
    """The first restarted member waits for the image. The others keep running the old image."""
    trial = Trial(kubectl, "misspelt", "for-others")
    with trial.under_writes():
        trial.patch({"image": {"repository": "raftvk"}})
        trial.wait("the kubelet's message", lambda: trial.status_contains("failed to pull", "raftvk"))
        trial.wait_without_replacement()
        trial.patch({"image": {"repository": "raftkv"}})
    trial.check_no_member_replaced()


def setting_refused(kubectl: Kubectl) -> None:
    """A member rejects a setting that its host cannot satisfy, and stays down until the setting is corrected."""
    trial = Trial(kubectl, "refused", "for-others")
    with trial.under_writes():
        trial.patch({"logBuffer": {"minimumDurability": "power"}})
        trial.wait("the refusal", lambda: trial.status_contains("DurabilityTooWeak"))
        trial.wait_without_replacement()
        trial.patch({"logBuffer": {"minimumDurability": "process"}})
    trial.check_no_member_replaced()


def stopped_manually(kubectl: Kubectl) -> None:
    """Manual maintenance of one member while the operator is paused."""
    trial = Trial(kubectl, "paused", "for-others")
    with trial.under_writes():
        trial.patch({"paused": True})
        trial.wait("pause", lambda: trial.status()["phase"] == "Paused")
        kubectl.run("scale", "statefulset", "paused-2", "--replicas=0")
        trial.wait_without_replacement()
        trial.patch({"paused": False})
    trial.check_no_member_replaced()


def only_disk_deleted(kubectl: Kubectl) -> None:
    """The claim is deleted with its pod, so the pod is kept, despite edits, until another member has all data."""
    trial = Trial(kubectl, "single", "for-others", replicas=1)
    with trial.under_writes():
        kubectl.run("delete", "pvc", "data-single-1", "--wait=false")
        trial.patch({"consensus": {"heartbeatInterval": "250ms"}})


def quorum_lost_and_back(kubectl: Kubectl) -> None:
    """One host is down until its member is due for replacement, and a second is lost. Then the first returns."""
    trial = Trial(kubectl, "outage", "for-outage", storage={"storageClassName": "local"})
    with trial.under_writes():
        away, lost = trial.host_of("outage-1-0"), trial.host_of("outage-2-0")
        switch_off(kubectl, away)
        trial.wait("replacement", lambda: trial.status()["identity"]["nextNumber"] > 4)
        switch_off(kubectl, lost)
        kubectl.run("delete", "node", lost)
        trial.wait("loss of the quorum", lambda: trial.status()["quorum"] == "Lost")
        switch_on(kubectl, away)
        trial.wait_for_writes()
        trial.check_disks_kept(1, 3)
        kubectl.run("label", "node", "node-9", "for-outage=yes")  # replaces the lost host
    trial.check_disks_kept(1, 3)


Properties = list[tuple[str, object]]


def _run_trial(trial: Callable[[Kubectl], None], kubectl: Kubectl) -> Properties:
    """Runs the trial in its own thread, and returns the properties for its report."""
    noted: Properties = []
    REPORT_PROPERTIES.set(noted)
    trial(kubectl)
    return noted


TRIALS: tuple[Callable[[Kubectl], None], ...] = (
    host_drained,
    image_misspelt,
    setting_refused,
    stopped_manually,
    only_disk_deleted,
    quorum_lost_and_back,
)


@pytest.fixture(scope="module")
def running(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[dict[str, Future[Properties]]]:
    """Starts all selected trials."""
    asked = [item.callspec.params["trial"] for item in request.session.items if item.path == request.path]
    if FOREIGN:
        pytest.skip("needs nine nodes, node-1 to node-9, whose power can be switched")
    made = own_hosts(tmp_path_factory.mktemp("playground"), 9, f"--node-grace={NODE_GRACE_SECONDS}")
    with made as kubectl, ThreadPoolExecutor() as pool:
        for label, numbers in HOSTS.items():
            kubectl.run("label", "node", *(f"node-{number}" for number in numbers), f"{label}=yes")
        yield {trial.__name__: pool.submit(_run_trial, trial, kubectl) for trial in asked}


@pytest.mark.long
@pytest.mark.parametrize("trial", TRIALS, ids=lambda trial: trial.__name__)
def test_no_member_with_a_healthy_disk_is_replaced(
    trial: Callable[[Kubectl], None], running: dict[str, Future[Properties]], request: pytest.FixtureRequest
) -> None:
    request.node.user_properties += running[trial.__name__].result()
