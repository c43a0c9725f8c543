"""A sequence of user actions and failures on one running cluster, each while a client writes."""

from __future__ import annotations

import itertools
import json
import signal
import time
from collections.abc import Callable, Iterator

import pytest

from tests.deployment.e2e.host_control import require_disposable_cluster
from tests.deployment.e2e.kube import Kubectl, ScenarioError, default_class
from tests.deployment.e2e.trials import Trial

pytestmark = [pytest.mark.slow, pytest.mark.long]

FROZEN_SECONDS = 12.0
"""Longer than an election, but too short for the liveness probe to restart the container."""
_loads = itertools.count()


@pytest.fixture(scope="module")
def running(kubectl: Kubectl) -> Iterator[Trial]:
    """A cluster of three with log buffers."""
    trial = Trial(kubectl, "disrupted")
    trial.resource["spec"]["storage"]["size"] = "1Gi"
    trial.create()
    yield trial
    trial.remove()


def _recreated(trial: Trial, *pods: str) -> Callable[[], bool]:
    """Returns a function that reports whether these pods have been re-created since this call."""
    before = trial.pods()
    return lambda: all(trial.pods().get(pod, before[pod]) != before[pod] for pod in pods)


def _delete_pods(trial: Trial, *pods: str) -> None:
    anew = _recreated(trial, *pods)
    trial.kubectl.delete("pod", *pods)
    trial.wait("other pods", anew)


# --- pods ---


def a_followers_pod_is_deleted(trial: Trial) -> None:
    _delete_pods(trial, trial.followers()[0])


def the_leaders_pod_is_deleted(trial: Trial) -> None:
    _delete_pods(trial, trial.leader())


def all_pods_are_deleted(trial: Trial) -> None:
    _delete_pods(trial, *trial.pods())


def a_pod_is_deleted_by_force(trial: Trial) -> None:
    pod = trial.leader()
    anew = _recreated(trial, pod)
    trial.kubectl.run("delete", "pod", pod, "--force", "--grace-period=0")
    trial.wait("another pod", anew)


def the_leader_is_killed(trial: Trial) -> None:
    trial.signal(trial.leader(), signal.SIGKILL)


def all_members_are_killed(trial: Trial) -> None:
    for pod in trial.pods():
        trial.signal(pod, signal.SIGKILL)


def the_leader_freezes(trial: Trial) -> None:
    leader = trial.leader()
    trial.signal(leader, signal.SIGSTOP)
    try:
        trial.wait_for_writes()  # another member is the leader
        time.sleep(FROZEN_SECONDS)
    finally:
        trial.signal(leader, signal.SIGCONT)


def a_follower_freezes(trial: Trial) -> None:
    follower = trial.followers()[0]
    trial.signal(follower, signal.SIGSTOP)
    try:
        trial.wait_for_writes()
    finally:
        trial.signal(follower, signal.SIGCONT)


def each_host_is_drained(trial: Trial) -> None:
    require_disposable_cluster()
    for pod in sorted(trial.pods()):
        host = trial.host_of(pod)
        only = f"--pod-selector=raftkv.dev/cluster={trial.name}"
        trial.kubectl.run("drain", host, "--ignore-daemonsets", "--delete-emptydir-data", only, "--timeout=120s")
        trial.kubectl.run("uncordon", host)
        trial.wait("all members", trial.matches_spec)


# --- objects ---


def _comes_back(trial: Trial, kind: str, name: str) -> None:
    uid = trial.kubectl.get(kind, name)["metadata"]["uid"]
    trial.kubectl.delete(kind, name)
    trial.wait(f"another {kind} {name}", lambda: trial.kubectl.get(kind, name)["metadata"]["uid"] != uid)


def a_stateful_set_is_deleted(trial: Trial) -> None:
    _comes_back(trial, "statefulset", trial.leader().removesuffix("-0"))


def the_peers_service_is_deleted(trial: Trial) -> None:
    _comes_back(trial, "service", f"{trial.name}-peers")


def the_disruption_budget_is_deleted(trial: Trial) -> None:
    _comes_back(trial, "poddisruptionbudget", trial.name)


def a_stateful_set_is_scaled_manually(trial: Trial) -> None:
    pod = trial.followers()[0]
    anew = _recreated(trial, pod)
    trial.kubectl.run("scale", "statefulset", pod.removesuffix("-0"), "--replicas=0")
    trial.wait("another pod", anew)


def a_claim_is_deleted(trial: Trial) -> None:
    """The disk is deleted with the pod, so another member must have all data first."""
    claim = f"data-{trial.followers()[0].removesuffix('-0')}"
    trial.kubectl.run("delete", "pvc", claim, "--wait=false")
    trial.wait("another member", lambda: claim not in trial.claims() and trial.matches_spec())


# --- files ---


def a_disk_is_corrupt(trial: Trial) -> None:
    """The member reports the corruption and is replaced. Its files are kept until a user deletes them."""
    pod = trial.followers()[0]
    member = pod.removesuffix("-0")
    trial.signal(pod, signal.SIGKILL)  # first, because a running member keeps replacing files
    files = [path for path in trial.volume_of(pod).rglob("*") if path.is_file()]
    assert files
    for path in files:
        with path.open("r+b") as file:
            file.write(b"\xff" * 8192)
    names = lambda: {one["name"] for one in trial.status()["members"]}  # noqa: E731
    trial.wait("another member", lambda: member not in names() and len(trial.pods()) == 3)
    assert f"data-{member}" in trial.claims()
    trial.kubectl.run("delete", "pvc", f"data-{member}")


# --- edits ---


def the_cluster_scales_to_zero_and_back(trial: Trial) -> None:
    before = trial.claims()
    trial.kubectl.run("scale", f"rkv/{trial.name}", "--replicas=0")
    trial.wait("sleep", lambda: trial.status()["phase"] == "Hibernated" and not trial.pods())
    trial.kubectl.run("scale", f"rkv/{trial.name}", f"--replicas={trial.replicas}")
    trial.wait("all members", trial.matches_spec)
    assert trial.claims() == before


def a_pod_is_lost_while_reconciliation_is_paused(trial: Trial) -> None:
    trial.patch({"paused": True})
    trial.wait("pause", lambda: trial.status()["phase"] == "Paused")
    trial.kubectl.delete("pod", trial.followers()[0])
    trial.patch({"paused": False})


def members_restart_for_an_edit(trial: Trial) -> None:
    """Followers first, the leader last."""
    before = trial.pods()
    asked = {"requests": {"cpu": f"{next(_loads) + 1}m"}}
    trial.patch({"resources": asked})
    trial.wait("new pods", lambda: not set(before.values()) & set(trial.pods().values()) and trial.matches_spec())


def the_leader_is_killed_while_members_restart(trial: Trial) -> None:
    before = trial.pods()
    trial.patch({"resources": {"requests": {"cpu": f"{next(_loads) + 101}m"}}})
    trial.wait("the first restart", lambda: trial.pods() != before)
    trial.kubectl.delete("pod", trial.leader())
    trial.wait("new pods", lambda: not set(before.values()) & set(trial.pods().values()) and trial.matches_spec())


def a_scale_out_is_reverted(trial: Trial) -> None:
    trial.kubectl.run("scale", f"rkv/{trial.name}", "--replicas=5")
    trial.wait("more members", lambda: len(trial.pods()) > 3)
    trial.kubectl.run("scale", f"rkv/{trial.name}", "--replicas=3")
    trial.wait("three members", lambda: len(trial.pods()) == 3 and trial.matches_spec())


def the_cluster_scales_to_one_and_back(trial: Trial) -> None:
    """The remaining member becomes the leader before the others are removed."""
    for size in (1, 3):
        trial.scale(size)
        trial.wait(f"{size} members", trial.matches_spec)


def the_disks_are_expanded(trial: Trial) -> None:
    if not default_class(trial.kubectl).get("allowVolumeExpansion"):
        pytest.skip("the default storage class lets no disk grow")
    pods, size = trial.pods(), f"{next(_loads) + 2}Gi"
    trial.patch({"storage": {"size": size}})

    def sizes() -> set[str]:
        items = trial.kubectl.get("pvc", "-l", f"raftkv.dev/cluster={trial.name}")["items"]
        return {one["status"]["capacity"]["storage"] for one in items if one["metadata"]["name"] in trial.claims()}

    trial.wait("larger disks", lambda: sizes() == {size})
    assert trial.pods() == pods, "no member restarts"


def bad_edits_are_refused(trial: Trial) -> None:
    """Each error names the field, and the cluster is unchanged."""
    before, spec = trial.pods(), trial.kubectl.get("rkv", trial.name)["spec"]
    for path, value in BAD_EDITS:
        patch: object = value
        for part in reversed(path.split(".")):
            patch = {part: patch}
        with pytest.raises(ScenarioError, match=path.rpartition(".")[2]):
            trial.kubectl.run("patch", "rkv", trial.name, "--type=merge", "-p", json.dumps({"spec": patch}))
    assert trial.kubectl.get("rkv", trial.name)["spec"] == spec
    assert trial.pods() == before


BAD_EDITS: tuple[tuple[str, object], ...] = (
    ("replicas", 51),
    ("replicas", "many"),
    ("storage.size", "1Mi"),
    ("storage.size", "20GB"),
    ("logBuffer.medium", "Disk"),
    ("consensus.maxVoters", 4),
    ("consensus.heartbeatInterval", "1h"),
    ("options.quotaBackendBytes", "-1"),
    ("resources.requests", {"cpu": "much"}),
    ("scheduling.nodeSelector", {"a b": "c"}),
)

ANYWHERE = (
    a_followers_pod_is_deleted,
    the_leaders_pod_is_deleted,
    all_pods_are_deleted,
    a_pod_is_deleted_by_force,
    each_host_is_drained,
    a_stateful_set_is_deleted,
    the_peers_service_is_deleted,
    the_disruption_budget_is_deleted,
    a_stateful_set_is_scaled_manually,
    a_claim_is_deleted,
    the_cluster_scales_to_zero_and_back,
    a_pod_is_lost_while_reconciliation_is_paused,
    members_restart_for_an_edit,
    the_leader_is_killed_while_members_restart,
    a_scale_out_is_reverted,
    the_cluster_scales_to_one_and_back,
    the_disks_are_expanded,
    bad_edits_are_refused,
)
TO_PROCESSES = (
    the_leader_is_killed,
    all_members_are_killed,
    the_leader_freezes,
    a_follower_freezes,
    a_disk_is_corrupt,
)
Disruption = Callable[[Trial], None]


def _run(disruption: Disruption, running: Trial) -> None:
    with running.under_more_writes(prefix=f"/load-{next(_loads)}/"):
        disruption(running)


@pytest.mark.parametrize("disruption", ANYWHERE, ids=lambda disruption: disruption.__name__)
def test_the_cluster_survives_disruptions_through_the_kubernetes_api(disruption: Disruption, running: Trial) -> None:
    _run(disruption, running)


@pytest.mark.parametrize("disruption", TO_PROCESSES, ids=lambda disruption: disruption.__name__)
def test_the_cluster_survives_disruptions_of_member_processes(
    disruption: Disruption, running: Trial, own_processes: Kubectl
) -> None:
    _run(disruption, running)
