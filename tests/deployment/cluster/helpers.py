"""Helpers that several tests of the real cluster share."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.deployment.cluster import hosts
from tests.deployment.e2e.kube import START_SECONDS, Kubectl, ScenarioError, wait_until
from tests.deployment.e2e.trials import Trial

ONE_PER_HOST = {"antiAffinity": "Required"}


def plugin(kubectl: Kubectl, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs `kubectl raftkv`."""
    place = (f"--kubeconfig={kubectl.kubeconfig}", f"--namespace={kubectl.namespace}")
    command = [str(Path(sys.executable).with_name("kubectl-raftkv")), *arguments, *place]
    return subprocess.run(command, capture_output=True, text=True, timeout=START_SECONDS, check=False)


def run_pod(kubectl: Kubectl, name: str, container: dict[str, Any], **spec: Any) -> str:
    """Runs a pod to completion and returns its log. Raises ScenarioError if the pod fails."""
    spec = {"restartPolicy": "Never", "containers": [{"name": name, **container}], **spec}
    kubectl.create({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})

    def phase() -> str:
        return str(kubectl.get("pod", name)["status"]["phase"])

    wait_until(f"pod {name} to finish", lambda: phase() in ("Succeeded", "Failed"), START_SECONDS)
    log = kubectl.run("logs", name)
    if phase() == "Failed":
        raise ScenarioError(f"pod {name} failed:\n{log}")
    kubectl.run("delete", "pod", name)
    return log


def conditions(resource: dict[str, Any]) -> dict[str, dict[str, str]]:
    """An object's conditions by type."""
    return {one["type"]: one for one in resource["status"].get("conditions", ())}


def condition(trial: Trial, name: str) -> dict[str, str]:
    """One condition of a RaftKV cluster."""
    return conditions({"status": trial.status()})[name]


def member_hosts(trial: Trial) -> dict[str, str]:
    """The node of each scheduled pod of a RaftKV cluster."""
    pods = trial.kubectl.pods(f"raftkv.dev/cluster={trial.name}")
    return {pod["metadata"]["name"]: pod["spec"]["nodeName"] for pod in pods if "nodeName" in pod["spec"]}


@contextmanager
def crashed(trial: Trial, *nodes: str) -> Iterator[None]:
    """Crashes hosts for the duration of the block. Afterwards, waits until their members run again."""
    with restarting(trial, *nodes):
        for node in nodes:
            hosts.kill(node)
        try:
            yield
        finally:
            for node in nodes:
                hosts.start(node)


@contextmanager
def restarting(trial: Trial, *nodes: str) -> Iterator[None]:
    """Waits after the block until the members on these hosts have restarted.

    The API server reports a dead host's pods as ready for a while, so only a new container is evidence of a restart.
    """

    def containers() -> dict[str, tuple[str, bool]]:
        pods = trial.kubectl.pods(f"raftkv.dev/cluster={trial.name}")
        statuses = {pod["metadata"]["name"]: pod["status"]["containerStatuses"][0] for pod in pods}
        return {name: (status["containerID"], status["ready"]) for name, status in statuses.items()}

    placed = member_hosts(trial)
    before = {pod: state[0] for pod, state in containers().items() if placed[pod] in nodes}

    def restarted() -> bool:
        now = containers()
        return all(now[pod][0] != old and now[pod][1] for pod, old in before.items())

    yield
    trial.wait("the crashed members to restart", restarted)
