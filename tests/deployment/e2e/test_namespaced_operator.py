"""An operator that may not read Nodes restarts an only voter without letting a drain complete."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.chart.helm import CHART, helm, missing_prerequisite
from tests.deployment.e2e.host_control import EXISTING
from tests.deployment.e2e.kube import Kubectl, ScenarioError, playground
from tests.deployment.e2e.trials import Trial

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.skipif(missing_prerequisite() is not None, reason=missing_prerequisite() or ""),
    pytest.mark.skipif(EXISTING is not None, reason="installs its own operator on a playground"),
]
POD = "single-1-0"


@pytest.fixture
def namespaced(tmp_path: Path) -> Iterator[Kubectl]:
    (tmp_path / "nothing.yaml").touch()
    options = ("--nodes=2", "--no-operator", "--apply", str(tmp_path / "nothing.yaml"))
    with playground(tmp_path, *options) as kubectl:
        where = ("--namespace=raftkv-system", "--create-namespace", "--set=namespaces={default}")
        helm("install", "raftkv", str(CHART), *where, kubeconfig=kubectl.kubeconfig)
        yield kubectl


def test_a_node_drain_is_blocked_before_and_during_a_restart_of_the_only_member(namespaced: Kubectl) -> None:
    kubectl, trial = namespaced, Trial(namespaced, "single", replicas=1)
    trial.create()
    host, before = trial.host_of(POD), trial.pods()
    trial.wait("a current revision", lambda: kubectl.get("sts", "single-1")["status"]["updatedReplicas"] == 1, 60)

    kubectl.run("cordon", host)
    trial.patch({"pod": {"annotations": {"edit": "1"}}})
    trial.wait("the host check", lambda: trial.status_contains("may be cordoned", "unschedulable"))
    assert trial.pods() == before

    # The finalizer keeps the old pod, so that the next cordon falls within the restart.
    kubectl.run("patch", "pod", POD, "--type=merge", "-p", '{"metadata":{"finalizers":["raftkv.dev/test"]}}')
    kubectl.run("uncordon", host)
    trial.wait("the restart", lambda: not trial.pods())
    kubectl.run("cordon", host)
    kubectl.run("patch", "pod", POD, "--type=merge", "-p", '{"metadata":{"finalizers":null}}')
    trial.wait("the remedy", lambda: trial.status_contains(f"kubectl uncordon {host}"))
    with pytest.raises(ScenarioError, match=r"single-1-node-request.*disruption budget"):
        own_pods = "--pod-selector=app.kubernetes.io/instance=single"
        kubectl.run("drain", host, own_pods, "--delete-emptydir-data", "--timeout=8s")

    kubectl.run("uncordon", host)
    trial.wait("the member", trial.matches_spec)
    trial.wait("the end of the host check", lambda: "node-request" not in kubectl.run("get", "pods,pdb"))
