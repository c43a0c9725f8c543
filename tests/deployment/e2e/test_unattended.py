"""The defaults of a cluster that nobody watches, against Kubernetes' own eviction API and admission plugins."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.deployment.e2e.kube import Kubectl, ScenarioError
from tests.deployment.e2e.trials import DISK, Trial

pytestmark = [pytest.mark.slow, pytest.mark.long]
LOCAL_STORAGE = {"storageClassName": "local", "retentionPolicy": {"whenDeleted": "Delete"}}


def test_the_drain_of_a_hibernated_clusters_host_waits_for_the_override(
    new_cluster: Callable[..., Trial], own_processes: Kubectl
) -> None:
    trial = new_cluster("guarded", replicas=1, logBuffer=DISK, storage=LOCAL_STORAGE)
    trial.create()
    host = trial.host_of("guarded-1-0")
    drain = (
        "drain",
        host,
        "--pod-selector=app.kubernetes.io/instance=guarded",
        "--delete-emptydir-data",
        "--timeout=8s",
    )
    trial.patch({"replicas": 0})
    trial.wait("hibernation", lambda: trial.status()["phase"] == "Hibernated")
    try:
        with pytest.raises(ScenarioError, match="disruption budget"):
            own_processes.run(*drain)
        trial.patch({"disruptionBudget": {"singleVoter": "Allow"}})
        trial.wait("the release", lambda: not own_processes.pods("app.kubernetes.io/instance=guarded"))
        own_processes.run(*drain)
    finally:
        own_processes.run("uncordon", host)
    trial.patch({"replicas": 1})
    trial.wait("the member", trial.matches_spec)


@pytest.mark.parametrize(
    "bounds", [{"min": {"memory": "512Mi"}}, {"default": {"memory": "200Mi"}}], ids=["minimum", "default limit"]
)
def test_a_new_cluster_starts_under_a_limit_range(
    new_cluster: Callable[..., Trial], kubectl: Kubectl, bounds: dict[str, object]
) -> None:
    spec = {"limits": [{"type": "Container", **bounds}]}
    kubectl.apply({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "bounds"}, "spec": spec})
    try:
        trial = new_cluster("limited", replicas=1, logBuffer=DISK)
        trial.create()
    finally:
        kubectl.run("delete", "limitrange", "bounds")
    assert "memoryRequest" not in trial.status()["identity"]["defaults"]
