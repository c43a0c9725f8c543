"""Log buffers in memory and on local disks, and changes of the medium, while a client writes."""

from __future__ import annotations

import signal
from collections.abc import Callable

import pytest

from tests.deployment.e2e.kube import Kubectl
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

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.usefixtures("own_processes")]

NewCluster = Callable[..., Trial]


def _crash_container(trial: Trial, pod: str) -> None:
    """Kills a member's process, and waits until its container has restarted."""

    def restarts() -> int:
        return int(trial.kubectl.get("pod", pod)["status"]["containerStatuses"][0]["restartCount"])

    before = restarts()
    trial.signal(pod, signal.SIGKILL)
    trial.wait("the restart", lambda: restarts() > before and trial.matches_spec())


def _delete_pod(trial: Trial, pod: str, *, drains: bool) -> None:
    """Deletes a pod, and waits for its successor. Unless it ``drains``, the member cannot react to SIGTERM."""
    before = trial.pods()[pod]
    if not drains:
        trial.signal(pod, signal.SIGSTOP)
    trial.kubectl.delete("pod", pod, options=() if drains else ("--grace-period=1",))
    trial.wait("the next pod", lambda: trial.pods().get(pod) != before)


def test_a_buffer_in_memory_survives_a_crash_and_an_eviction_but_not_a_killed_pod(new_cluster: NewCluster) -> None:
    # The default grace period of ten minutes would outlast the wait for the replacement.
    trial = new_cluster("volatile", logBuffer=MEMORY, nodeLossPolicy={})
    with trial.under_writes():
        assert (media(trial), trial.status()["durability"]) == ({"memory"}, "process")
        first, second = trial.followers()
        _crash_container(trial, first)
        _delete_pod(trial, first, drains=True)
        trial.wait("the evicted member", lambda: trial.kubectl.get("pod", first) and trial.matches_spec())
        trial.wait_for_writes()
        trial.check_no_member_replaced()

        _delete_pod(trial, second, drains=False)
        wait_for_replacement(trial, second)


def test_a_cluster_can_be_recovered_after_a_majority_loses_its_in_memory_log_buffers(new_cluster: NewCluster) -> None:
    trial = new_cluster("forgetful", logBuffer=MEMORY)
    trial.create()
    survivor, lost = trial.leader(), trial.followers()
    for pod in lost:
        trial.signal(pod, signal.SIGSTOP)
    trial.kubectl.delete("pod", *lost, options=("--grace-period=1",))
    assert recover_as_offered(trial) == survivor.removesuffix("-0")
    assert media(trial) == {"memory"}


def test_a_buffer_on_a_claim_outlives_a_killed_pod_and_is_deleted_with_the_cluster(new_cluster: NewCluster) -> None:
    trial = new_cluster("claimed", logBuffer=LOCAL_CLAIM)
    with trial.under_writes():
        claims = buffer_claims(trial)
        assert (media(trial), len(claims)) == ({"local-disk"}, 3)
        _delete_pod(trial, trial.leader(), drains=False)
        trial.wait_for_writes()
    trial.check_no_member_replaced()
    assert buffer_claims(trial) == claims
    trial.remove()
    trial.wait("no claims", lambda: not buffer_claims(trial))


def test_the_medium_changes_although_a_member_is_killed_instead_of_drained(
    kubectl: Kubectl, new_cluster: NewCluster
) -> None:
    trial = new_cluster("changing", logBuffer=DISK)
    with trial.under_writes():
        # A suspended member cannot drain, so its first start on the new medium is refused.
        trial.signal("changing-1-0", signal.SIGSTOP)
        change_buffer(trial, LOCAL_DISK)
        trial.wait("the new template", lambda: "/mnt/nvme" in kubectl.run("get", "sts", "changing-1", "-o", "json"))
        kubectl.delete("pod", "changing-1-0", options=("--grace-period=1",))
        wait_for_medium(trial, "local-disk")

        change_buffer(trial, LOCAL_CLAIM)
        trial.wait("the claims", lambda: len(buffer_claims(trial)) == 3 and trial.matches_spec())
        change_buffer(trial, MEMORY)
        wait_for_medium(trial, "memory")
        trial.wait("no claims", lambda: not buffer_claims(trial))
    trial.check_no_member_replaced()
