"""Log buffers of each medium and source, and checks that several scenarios share."""

from __future__ import annotations

import json
import shlex
from typing import Any

from tests.deployment.e2e.kube import settled
from tests.deployment.e2e.trials import Trial

# The level is process, because a test's directories may be on any file system.
_SMALL = {"size": "8Mi", "minimumDurability": "process"}
MEMORY = {"medium": "Memory", **_SMALL}
LOCAL_DISK = {"medium": "LocalDisk", **_SMALL, "source": {"hostPath": {"path": "/mnt/nvme/raftkv"}}}
LOCAL_CLAIM = {**LOCAL_DISK, "source": {"volumeClaimTemplate": {"spec": {"storageClassName": "local"}}}}


def media(trial: Trial) -> set[str]:
    """Returns the media that the members report."""
    return {member.get("medium", "") for member in trial.status()["members"]}


def member_names(trial: Trial) -> set[str]:
    return {member["name"] for member in trial.status()["members"]}


def buffer_claims(trial: Trial) -> list[str]:
    """Returns the names of the cluster's log buffer claims."""
    selector = f"raftkv.dev/cluster={trial.name},raftkv.dev/log-buffer-of"
    return [claim["metadata"]["name"] for claim in trial.kubectl.get("pvc", "-l", selector)["items"]]


def change_buffer(trial: Trial, log_buffer: dict[str, Any]) -> None:
    """Replaces ``spec.logBuffer``. A merge patch would keep the old source."""
    patch = [{"op": "replace", "path": "/spec/logBuffer", "value": log_buffer}]
    trial.kubectl.run("patch", "rkv", trial.name, "--type=json", "-p", json.dumps(patch))


def wait_for_medium(trial: Trial, medium: str) -> None:
    """Waits until the cluster matches its spec and all members report this medium."""
    trial.wait(f"medium {medium}", lambda: trial.matches_spec() and media(trial) == {medium})


def wait_for_replacement(trial: Trial, pod: str) -> None:
    """Waits until the member of a pod has been replaced."""
    name = pod.removesuffix("-0")
    trial.wait(f"the replacement of {name}", lambda: name not in member_names(trial) and trial.matches_spec())


def recover_as_offered(trial: Trial) -> str:
    """Waits for the loss of the quorum, and runs the command in the status. Returns the member that it names."""
    before = trial.status()["clusterID"]
    trial.wait("the recovery command", lambda: "command" in trial.status()["recovery"])
    status = trial.status()
    assert (status["clusterID"], status.get("leader", "")) == (before, ""), "the cluster must not continue by itself"
    trial.kubectl.everywhere(*shlex.split(status["recovery"]["command"])[1:])
    trial.wait(
        "a new cluster",
        lambda: trial.status()["clusterID"] != before and settled(trial.kubectl, trial.replicas, trial.name),
    )
    return str(status["recovery"]["member"])
