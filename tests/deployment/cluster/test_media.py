"""Log buffers in memory and on local disks on the real cluster, with hosts that crash."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.deployment.cluster import hosts
from tests.deployment.cluster.helpers import ONE_PER_HOST, conditions, crashed, member_hosts
from tests.deployment.cluster.setup import WORKERS, wait_for_operator
from tests.deployment.e2e.host_control import real_hosts
from tests.deployment.e2e.kube import Kubectl
from tests.deployment.e2e.load import under_load
from tests.deployment.e2e.media import (
    LOCAL_CLAIM,
    LOCAL_DISK,
    MEMORY,
    buffer_claims,
    change_buffer,
    media,
    recover_as_offered,
    wait_for_medium,
    wait_for_replacement,
)
from tests.deployment.e2e.trials import DISK, Trial

NewCluster = Callable[..., Trial]
_MIN_SHUTDOWN_SECONDS = 15
"""The shortest time for a node's shutdown that docs/node-pools.md allows."""


@pytest.fixture
def kubectl() -> Iterator[Kubectl]:
    """A namespace for one test. The hosts are repaired afterwards."""
    with real_hosts(WORKERS) as inside:
        yield inside


def _restrict(kubectl: Kubectl) -> None:
    label = "pod-security.kubernetes.io/enforce=restricted"
    kubectl.run("label", "namespace", kubectl.namespace, label)


def _reboot(*nodes: str) -> None:
    """Crashes hosts and starts them again, which empties their pods' memory-backed volumes."""
    for node in nodes:
        hosts.kill(node)
    for node in nodes:
        hosts.start(node)
    wait_for_operator()


def _wait_for_move(trial: Trial, pod: str, old_host: str) -> None:
    """Waits until a member serves on another host. The status alone may be stale, because the operator can move too."""

    def has_moved() -> bool:
        pods = trial.kubectl.pods(f"raftkv.dev/cluster={trial.name}")
        ready = [one for one in pods if conditions(one)["Ready"]["status"] == "True"]
        return trial.host_of(pod) != old_host and len(ready) == len(trial.pods()) == trial.replicas

    trial.wait(f"the move of {pod}", lambda: has_moved() and trial.matches_spec())


@pytest.mark.parametrize("log_buffer", [LOCAL_DISK, LOCAL_CLAIM], ids=["hostPath", "claim"])
def test_local_disks_lose_nothing_when_all_hosts_crash(
    log_buffer: dict[str, Any], kubectl: Kubectl, new_cluster: NewCluster
) -> None:
    if log_buffer is LOCAL_CLAIM:
        _restrict(kubectl)
    trial = new_cluster("rebooted", logBuffer={**log_buffer, "minimumDurability": "kernel"}, scheduling=ONE_PER_HOST)
    with trial.under_writes():
        assert (media(trial), trial.status()["durability"]) == ({"local-disk"}, "kernel")
        with crashed(trial, *member_hosts(trial).values()):
            pass
        wait_for_operator()
    trial.check_no_member_replaced()


def test_a_member_with_a_buffer_in_memory_is_replaced_after_a_host_crash(
    kubectl: Kubectl, new_cluster: NewCluster
) -> None:
    _restrict(kubectl)
    trial = new_cluster("volatile", logBuffer=MEMORY, scheduling=ONE_PER_HOST)
    with trial.under_writes():
        leader = trial.leader()
        _reboot(trial.host_of(leader))
        wait_for_replacement(trial, leader)


def test_a_member_with_a_buffer_in_memory_survives_a_node_drain(kubectl: Kubectl, new_cluster: NewCluster) -> None:
    trial = new_cluster("evicted", logBuffer=MEMORY, storage={"storageClassName": "standard"})
    with trial.under_writes():
        pod = trial.leader()
        home = trial.host_of(pod)
        kubectl.run("drain", home, "--ignore-daemonsets", "--delete-emptydir-data", "--force", "--timeout=280s")
        _wait_for_move(trial, pod, home)
    trial.check_no_member_replaced()


@pytest.mark.parametrize("count", [1, 3], ids=["leader", "all"])
def test_a_buffer_in_memory_is_drained_in_a_short_node_shutdown(
    count: int, kubectl: Kubectl, new_cluster: NewCluster
) -> None:
    """The hosts have no systemd. A deletion with a grace period runs the same hook and signals as a node's shutdown."""
    trial = new_cluster("preempted", logBuffer=MEMORY, scheduling=ONE_PER_HOST, consensus={})
    with trial.under_writes():
        pods = [trial.leader(), *trial.followers()][:count]
        nodes, before = [trial.host_of(pod) for pod in pods], trial.pods()
        kubectl.run("cordon", *nodes)  # A node that is shutting down starts no pod.
        kubectl.run("delete", "pods", *pods, f"--grace-period={_MIN_SHUTDOWN_SECONDS}", "--wait=false")
        time.sleep(_MIN_SHUTDOWN_SECONDS)
        for node in nodes:
            hosts.kill(node)
        kubectl.run("uncordon", *nodes)
        for node in nodes:
            hosts.start(node)
        wait_for_operator()
        trial.wait("new pods", lambda: all(trial.pods()[pod] != before[pod] for pod in pods))
        trial.wait_for_writes()
    trial.check_no_member_replaced()


def test_a_member_leaves_the_host_of_its_buffer_claim_with_its_disk(new_cluster: NewCluster) -> None:
    trial = new_cluster("moving", logBuffer=LOCAL_CLAIM, storage={"storageClassName": "standard"})
    with trial.under_writes():
        pod = trial.leader()
        home = trial.host_of(pod)
        trial.patch({"scheduling": {"leaveHosts": [home]}})
        _wait_for_move(trial, pod, home)
        trial.wait("the deletion of the old claim", lambda: len(buffer_claims(trial)) == trial.replicas)
    trial.check_no_member_replaced()


def test_a_cluster_in_memory_stops_when_most_hosts_crash_and_recovers_on_request(
    kubectl: Kubectl, new_cluster: NewCluster
) -> None:
    trial = new_cluster("forgetful", logBuffer=MEMORY, scheduling=ONE_PER_HOST)
    trial.create()
    # The leader has every acknowledged write. `under_writes` would count the retained disks of the lost members.
    with under_load(kubectl, trial.name):
        survivor = trial.leader()
        _reboot(*map(trial.host_of, trial.followers()))
        assert recover_as_offered(trial) == survivor.removesuffix("-0")


def test_the_medium_changes_although_a_host_crashes(new_cluster: NewCluster) -> None:
    trial = new_cluster("changing", logBuffer=DISK, scheduling=ONE_PER_HOST)
    with trial.under_writes():
        host = trial.host_of(trial.followers()[0])
        hosts.kill(host)
        change_buffer(trial, LOCAL_CLAIM)
        hosts.start(host)
        wait_for_operator()
        wait_for_medium(trial, "local-disk")
    trial.check_no_member_replaced()
