"""A namespace that contains a cluster can be deleted. None of the cluster's objects blocks the deletion."""

from __future__ import annotations

from collections.abc import Callable

import pytest
import yaml

from tests.deployment.e2e.kube import SAMPLE, START_SECONDS, Kubectl, settled, wait_until
from tests.deployment.e2e.trials import DISK, Trial

pytestmark = pytest.mark.slow

_SPACE = "shortlived"


def test_deleting_a_namespace_that_contains_a_cluster_completes(kubectl: Kubectl) -> None:
    kubectl.run("create", "namespace", _SPACE)
    inside = Kubectl(kubectl.kubeconfig, _SPACE)
    resource = yaml.safe_load(SAMPLE.read_text())
    resource["spec"]["replicas"] = 1
    inside.apply(resource)
    wait_until("one ready member", lambda: settled(inside, 1), START_SECONDS)
    kubectl.run("delete", "namespace", _SPACE, f"--timeout={START_SECONDS:.0f}s")
    assert not kubectl.run("get", "namespace", _SPACE, "--ignore-not-found")
    bound = [one["spec"]["claimRef"] for one in kubectl.get("pv")["items"] if one["status"]["phase"] == "Bound"]
    assert _SPACE not in [claim["namespace"] for claim in bound]


@pytest.mark.long
def test_a_same_named_cluster_in_another_namespace_is_unaffected(
    kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    """Both clusters have the same names and labels. Only the namespace identifies the pods and disks to delete."""
    space = f"{_SPACE}-neighbour"
    kubectl.run("create", "namespace", space)
    doomed = Trial(Kubectl(kubectl.kubeconfig, space), "namesake", logBuffer=DISK)
    neighbour = new_cluster("namesake", logBuffer=DISK)
    doomed.apply()
    with neighbour.under_writes():
        doomed.wait("members", doomed.matches_spec)
        before = neighbour.pods()
        kubectl.run("delete", "namespace", space, f"--timeout={START_SECONDS:.0f}s")
        neighbour.check_no_member_replaced()
        assert neighbour.pods() == before, "no member restarts"
    assert not kubectl.run("get", "namespace", space, "--ignore-not-found")
