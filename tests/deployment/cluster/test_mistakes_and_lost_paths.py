"""Incidents that depend on the real namespace controller, scheduler and kubelet."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator

import pytest

from tests.deployment.cluster import hosts
from tests.deployment.cluster.helpers import ONE_PER_HOST, member_hosts, plugin
from tests.deployment.cluster.setup import KUBECTL
from tests.deployment.cluster.shell import shell
from tests.deployment.e2e.host_control import real_hosts
from tests.deployment.e2e.kube import ScenarioError, settled, wait_until
from tests.deployment.e2e.media import LOCAL_DISK
from tests.deployment.e2e.trials import DISK, RECOVERY_SECONDS, Trial


@pytest.fixture(scope="module", autouse=True)
def _four_hosts() -> Iterator[None]:
    """The first and the fourth host share a zone."""
    with real_hosts(4):
        yield


def _follow_remedy(trial: Trial, action: str) -> None:
    trial.wait(f"the remedy {action}", lambda: trial.status()["remedy"]["action"] == action)
    shell(trial.status()["remedy"]["command"])


def test_the_remedies_keep_a_protected_clusters_volumes_when_its_namespace_is_deleted(
    new_cluster: Callable[..., Trial],
) -> None:
    trial = new_cluster("demo", logBuffer=DISK, deletionProtection=True)
    trial.create()
    namespace, volumes = trial.kubectl.namespace, [trial.volume_of(pod).name for pod in trial.pods()]
    with pytest.raises(ScenarioError, match="claims of RaftKV cluster demo"):
        KUBECTL.run("delete", "namespace", namespace)
    KUBECTL.run("label", "namespace", namespace, "raftkv.dev/deletion-protection=disabled")
    KUBECTL.run("delete", "namespace", namespace, "--wait=false")
    _follow_remedy(trial, "RetainVolumes")
    _follow_remedy(trial, "RecoverNamespace")
    # After the denials, the namespace controller retries only once a minute, and it needs several attempts.
    wait_until("the deletion", lambda: not KUBECTL.run("get", "ns", namespace, "--ignore-not-found"), RECOVERY_SECONDS)
    KUBECTL.run("wait", "pv", *volumes, "--for=jsonpath={.status.phase}=Released")
    assert all(any((hosts.VOLUMES / name).rglob("data.mdb")) for name in volumes)
    KUBECTL.run("patch", "pv", *volumes, "-p", '{"spec":{"persistentVolumeReclaimPolicy":"Delete"}}')


def test_a_scale_in_under_a_new_leader_leaves_one_voter_in_each_zone(new_cluster: Callable[..., Trial]) -> None:
    trial = new_cluster("demo", logBuffer=DISK)

    def zones() -> dict[str, str]:
        labels = {pod: KUBECTL.get("node", host)["metadata"]["labels"] for pod, host in member_hosts(trial).items()}
        return {pod.removesuffix("-0"): found["topology.kubernetes.io/zone"] for pod, found in labels.items()}

    with trial.under_writes():
        trial.scale(5)
        trial.wait("five members", trial.matches_spec)
        before = zones()
        # Removing the newest followers would leave this leader in a zone with demo-1 or demo-2.
        leader = max(("demo-4", "demo-5"), key=lambda name: before[name] in (before["demo-1"], before["demo-2"]))
        moved = plugin(trial.kubectl, "move-leader", "demo", leader)
        assert moved.returncode == 0 or "already the leader" in moved.stderr, moved.stderr
        trial.wait("the new leader", lambda: trial.status()["leader"] == leader)
        trial.scale(3)
    assert sorted(zones().values()) == ["zone-a", "zone-b", "zone-c"]


def test_a_member_whose_volume_vanishes_during_a_reboot_is_replaced_and_its_claim_is_kept(
    new_cluster: Callable[..., Trial],
) -> None:
    trial = new_cluster("demo", logBuffer=DISK, scheduling=ONE_PER_HOST, nodeLossPolicy={"replaceAfter": "1h"})
    with trial.under_writes():
        pod = trial.followers()[0]
        host, volume = trial.host_of(pod), hosts.VOLUMES / trial.volume_of(pod).name
        hosts.kill(host)
        volume.rename(volume.with_suffix(".vanished"))
        hosts.start(host)
        # Until the kubelet reports the path, a short grace period could expire for the rebooting host instead.
        trial.wait("the kubelet's error", lambda: trial.status_contains(volume.name, "does not exist", "replaceAfter"))
        trial.patch({"nodeLossPolicy": {"replaceAfter": "1m"}})
        trial.wait("the replacement", lambda: pod not in trial.pods() and settled(trial.kubectl, 3))
        trial.check_disks_kept(1, 2, 3)
        volume.with_suffix(".vanished").rename(volume)
        trial.kubectl.run("delete", "pvc", f"data-{pod.removesuffix('-0')}")


def test_a_later_node_selector_moves_a_member_that_never_started_off_its_local_volume(
    new_cluster: Callable[..., Trial],
) -> None:
    label, directory = "test.raftkv.dev/prepared", f"prepared-{uuid.uuid4().hex[:6]}"
    unprepared, *prepared = hosts.running_workers()
    path = f"/mnt/nvme/raftkv/{directory}"
    for host in prepared:
        hosts.execute(host, "install", "-d", "-o", "65532", path)
    trial = new_cluster(
        "demo",
        logBuffer={**LOCAL_DISK, "source": {"hostPath": {"path": path}}},
        storage={"storageClassName": "local"},
        scheduling=ONE_PER_HOST,
    )
    KUBECTL.run("label", "node", *prepared, f"{label}=true", "--overwrite")
    KUBECTL.run("cordon", *prepared[2:])  # forces one member onto the unprepared host
    try:
        trial.apply()
        trial.wait("the kubelet's error", lambda: trial.status_contains("hostPath type check failed"))
    finally:
        KUBECTL.run("uncordon", *prepared[2:])
    (stranded,) = (pod for pod, host in member_hosts(trial).items() if host == unprepared)
    before = trial.claims()
    trial.patch({"scheduling": {"nodeSelector": {label: "true"}}})
    trial.wait("three members on the prepared hosts", trial.matches_spec)
    assert set(member_hosts(trial).values()) <= set(prepared)
    deleted = {name for name, _ in before.items() - trial.claims().items()}
    assert deleted == {f"data-{stranded.removesuffix('-0')}"}
