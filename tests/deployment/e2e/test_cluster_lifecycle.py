"""Complete lifecycles of separate clusters, each while a client writes."""

from __future__ import annotations

import signal
import statistics
from collections.abc import Callable
from typing import Any

import pytest

from tests.deployment.e2e.host_control import require_disposable_cluster
from tests.deployment.e2e.kube import Kubectl, default_class
from tests.deployment.e2e.load import under_load
from tests.deployment.e2e.trials import DISK, Trial
from tests.deployment.e2e.write_checks import check_writes

pytestmark = [pytest.mark.slow, pytest.mark.long]
NewCluster = Callable[..., Trial]


def test_a_recreated_cluster_adopts_its_retained_disks(new_cluster: NewCluster) -> None:
    keep = {"retentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Delete"}}
    trial = new_cluster("again", logBuffer=DISK, storage=keep)
    with trial.under_writes() as load:
        pass
    history, disks = load.writer.history, trial.claims()
    trial.remove()
    assert trial.claims() == disks
    trial.create()
    assert trial.claims() == disks
    check_writes(trial.kubectl, trial.name, history)
    with trial.under_more_writes(prefix="/again/"):
        trial.patch({"storage": {"retentionPolicy": {"whenDeleted": "Delete"}}})


def test_disks_that_cannot_grow_are_replaced_member_by_member(new_cluster: NewCluster) -> None:
    require_disposable_cluster()
    trial = new_cluster("rigid", logBuffer=DISK, storage={"storageClassName": "rigid", "size": "1Gi"})
    standard = default_class(trial.kubectl)
    kept = ("provisioner", "parameters", "reclaimPolicy", "volumeBindingMode")
    rigid = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "rigid"}}
    trial.kubectl.apply({**rigid, **{name: standard[name] for name in kept if name in standard}})
    with trial.under_writes():
        before = set(trial.claims())
        trial.patch({"storage": {"size": "2Gi"}})
        trial.wait("the reason", lambda: trial.status_contains("does not allow expanding its disk from 1Gi to 2Gi"))
        trial.wait("other disks", lambda: not before & set(trial.claims()) and trial.matches_spec())
    trial.kubectl.run("delete", "storageclass", "rigid")


def _zone(trial: Trial, pod: str) -> str:
    host = trial.host_of(pod)
    return trial.kubectl.get("node", host)["metadata"]["labels"].get("topology.kubernetes.io/zone", host)


def test_scale_in_from_eleven_removes_a_member_of_the_fullest_zone(new_cluster: NewCluster) -> None:
    trial = new_cluster("many", replicas=11, logBuffer=DISK)
    with trial.under_writes():
        zones = {f"data-{pod.removesuffix('-0')}": _zone(trial, pod) for pod in trial.pods()}
        trial.scale(10)
        trial.wait("ten members", trial.matches_spec)
        (removed,) = zones.keys() - trial.claims().keys()
        assert zones[removed] in statistics.multimode(zones.values()), (removed, zones)


def test_scale_in_removes_the_unhealthy_member_first(new_cluster: NewCluster, own_processes: Kubectl) -> None:
    trial = new_cluster("sick", replicas=4, logBuffer=DISK)
    with trial.under_writes():
        sick = trial.followers()[0]
        trial.signal(sick, signal.SIGSTOP)
        try:
            trial.wait("that it is not ready", lambda: trial.status()["readyReplicas"] == 3)
            trial.scale(3)
            trial.wait("its removal", lambda: _is_removed(trial, sick.removesuffix("-0")))
        finally:
            _resume(trial, sick)
        trial.wait("three members", trial.matches_spec)


def _is_removed(trial: Trial, member: str) -> bool:
    roles = {one["name"]: one.get("role", "") for one in trial.status()["members"]}
    return roles.get(member, "Removed") == "Removed"


def _resume(trial: Trial, pod: str) -> None:
    if pod in trial.pods():
        trial.signal(pod, signal.SIGCONT)


def test_broken_clusters_do_not_block_reconciling_a_healthy_one(new_cluster: NewCluster) -> None:
    """A healthy cluster is created and scaled normally next to the broken ones."""
    wrong: tuple[dict[str, Any], ...] = (
        {"image": {"repository": "raftvk"}},
        {"scheduling": {"nodeSelector": {"no-such": "host"}}},
        {"storage": {"storageClassName": "no-such-class"}},
    )
    broken = [new_cluster(f"broken-{number}", **{"logBuffer": DISK, **spec}) for number, spec in enumerate(wrong * 2)]
    for one in broken:
        one.apply()
    trial = new_cluster("healthy", replicas=1, logBuffer=DISK)
    with trial.under_writes():
        trial.scale(3)
        trial.wait("three members", trial.matches_spec)
    assert not any(one.matches_spec() for one in broken)


def test_same_named_clusters_in_two_namespaces_are_independent(new_cluster: NewCluster, kubectl: Kubectl) -> None:
    there = Kubectl(kubectl.kubeconfig, "next-door")
    kubectl.run("create", "namespace", there.namespace)
    here = new_cluster("twin", replicas=1, logBuffer=DISK)
    other = Trial(there, "twin", replicas=1, logBuffer=DISK)
    with here.under_writes(), other.under_writes():
        here.scale(3)
        here.wait("three members", here.matches_spec)
    kubectl.run("delete", "namespace", there.namespace, "--timeout=180s")
    with under_load(kubectl, "twin", prefix="/after/"):
        pass
