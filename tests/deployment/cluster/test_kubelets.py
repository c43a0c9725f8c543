"""Behaviour that only real kubelets, the real scheduler and real admission can show. No test here disturbs a host."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import pytest

from tests.deployment.cluster import hosts
from tests.deployment.cluster.helpers import ONE_PER_HOST
from tests.deployment.e2e.kube import START_SECONDS, Kubectl
from tests.deployment.e2e.restore_checks import CLAIM, claim_volume, resource, save
from tests.deployment.e2e.trials import DISK, PMEM_BUFFER, Trial
from tests.deployment.e2e.write_checks import check_writes

NewCluster = Callable[..., Trial]
_HOSTNAME = "kubernetes.io/hostname"


def _on_host(operator: str, host: str) -> dict[str, Any]:
    return {"matchExpressions": [{"key": _HOSTNAME, "operator": operator, "values": [host]}]}


@pytest.mark.parametrize("mode", ["ReadWriteOnce", "ReadWriteOncePod"])
def test_static_local_volumes_bind_without_an_access_mode_in_the_spec(
    mode: str, kubectl: Kubectl, new_cluster: NewCluster
) -> None:
    name = f"static-{kubectl.namespace}"
    storage_class = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
    metadata = {"name": name, "labels": {"test": name}}
    kubectl.apply({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": metadata, **storage_class})
    for host in hosts.running_workers():
        (hosts.VOLUMES / f"{name}-{host}").mkdir()
        spec = {
            "capacity": {"storage": "100Gi"},
            "accessModes": [mode],
            "storageClassName": name,
            "local": {"path": f"/mnt/volumes/{name}-{host}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [_on_host("In", host)]}},
        }
        metadata = {**metadata, "name": f"{name}-{host}"}
        kubectl.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec})
    try:
        with new_cluster("static", storage={"storageClassName": name}, scheduling=ONE_PER_HOST).under_writes():
            assert [claim["spec"]["accessModes"] for claim in kubectl.get("pvc")["items"]] == [[mode]] * 3
    finally:
        kubectl.run("delete", "pv,storageclass", "-l", f"test={name}", "--wait=false")


def test_a_backup_on_a_node_local_claim_is_restored(kubectl: Kubectl, new_cluster: NewCluster) -> None:
    claim = {
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": "local",
        "resources": {"requests": {"storage": "1Gi"}},
    }
    kubectl.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": CLAIM}, "spec": claim})
    with new_cluster("source", replicas=1).under_writes() as load:
        pass
    backup, _ = save(kubectl, "source")
    host = kubectl.get("pvc", CLAIM)["metadata"]["annotations"]["volume.kubernetes.io/selected-node"]
    # Unless the operator prevents it, the scheduler now binds the first member's disk away from the backup.
    elsewhere = {"weight": 100, "preference": _on_host("NotIn", host)}
    scheduling = {**ONE_PER_HOST, "nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [elsewhere]}}
    new_cluster("restored", scheduling=scheduling, bootstrap={"restore": {"backup": backup}}).create()
    check_writes(kubectl, "restored", load.writer.history)


def test_the_status_reports_an_oom_kill_with_the_limit(new_cluster: NewCluster) -> None:
    trial = new_cluster("hungry", replicas=1, resources={"limits": {"memory": "20Mi"}})
    trial.apply()
    trial.wait("the OOM kill", lambda: trial.status_contains("OOMKilled", "20Mi"))
    trial.patch({"resources": {"limits": {"memory": "512Mi"}}})
    trial.wait("a member that runs", lambda: trial.matches_spec() and not trial.status_contains("OOMKilled"))


def test_an_unwritable_log_buffer_directory_is_reported_with_its_host_and_path(new_cluster: NewCluster) -> None:
    for host in hosts.running_workers():
        (hosts.log_buffers(host).parent / "owned-by-root").mkdir(mode=0o755, exist_ok=True)
    path = "/mnt/pmem0/owned-by-root"
    trial = new_cluster("unwritable", replicas=1, logBuffer={**PMEM_BUFFER, "source": {"hostPath": {"path": path}}})
    trial.apply()
    trial.wait("the host and the path", lambda: re.search(rf"(?=.*{path})(?=.*node-\d)", trial.status()["message"]))


def test_pending_members_are_scheduled_once_anti_affinity_is_preferred(new_cluster: NewCluster) -> None:
    trial = new_cluster("crowded", scheduling=ONE_PER_HOST)
    with trial.under_writes():
        trial.scale(5)
        trial.wait("a member without a host", lambda: trial.status_contains("anti-affinity"))
        trial.patch({"scheduling": {"antiAffinity": "Preferred"}})
        trial.wait("five members", trial.matches_spec)
    assert "RestartBlocked" not in trial.events()


def test_planned_work_causes_no_warning_events(kubectl: Kubectl, new_cluster: NewCluster) -> None:
    trial = new_cluster("quiet")
    with trial.under_writes():
        before = set(trial.pods().values())
        trial.patch({"resources": {"requests": {"cpu": "1m"}}})
        trial.wait("restarted members", lambda: not before & set(trial.pods().values()) and trial.matches_spec())
        for replicas in (5, 3):
            trial.scale(replicas)
            trial.wait(f"{replicas} members", trial.matches_spec)
    warnings = kubectl.get("events", "--field-selector=type=Warning")["items"]
    ours = [one for one in warnings if one["involvedObject"]["kind"] in ("RaftKVCluster", "PodDisruptionBudget")]
    assert [f"{one['reason']}: {one['message']}" for one in ours] == []


def test_all_pods_run_under_a_resource_quota(kubectl: Kubectl, new_cluster: NewCluster) -> None:
    hard = {f"{bound}.{name}": "100Gi" for bound in ("requests", "limits") for name in ("cpu", "memory")}
    kubectl.apply({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "all"}, "spec": {"hard": hard}})
    kubectl.run("wait", "resourcequota/all", "--for=jsonpath={.status.used}", f"--timeout={START_SECONDS:.0f}s")
    resources = {"requests": {"cpu": "10m", "memory": "64Mi"}, "limits": {"cpu": "2", "memory": "512Mi"}}
    spec = {"replicas": 1, "logBuffer": DISK, "resources": resources, "helperPods": {"resources": resources}}
    claim_volume(kubectl)
    with new_cluster("limited", **spec).under_writes() as load:
        kubectl.apply(resource("RaftKVBackupSchedule", "archive", "limited", archive={"every": "1s"}))
        kubectl.run("wait", "rkvbs/archive", "--for=condition=Archiving", f"--timeout={START_SECONDS:.0f}s")
    kubectl.apply(resource("RaftKVBackup", "last", "limited", deletionPolicy="Delete"))
    kubectl.run("wait", "rkvb/last", "--for=condition=Complete", f"--timeout={START_SECONDS:.0f}s")
    new_cluster("restored", bootstrap={"restore": {"backup": "last"}}, **spec).create()
    check_writes(kubectl, "restored", load.writer.history)
    kubectl.run("delete", "rkvb/last", f"--timeout={START_SECONDS:.0f}s")  # a pod deletes the file
