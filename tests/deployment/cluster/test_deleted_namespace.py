"""One of the two namespaces of a limited operator is deleted, and with it the operator's Role there (J20)."""

from __future__ import annotations

import urllib.request
from collections.abc import Callable, Iterator

import pytest
from raftkv_operator.readiness_check import address

from tests.chart.helm import CHART, helm
from tests.deployment.cluster import setup
from tests.deployment.cluster.shell import shell
from tests.deployment.e2e.host_control import own_namespace
from tests.deployment.e2e.kube import Kubectl
from tests.deployment.e2e.trials import DISK, Trial
from tests.support import procedures
from tests.support.polling import wait_until

_REPORT_SECONDS = 300


@pytest.fixture
def second_namespace(kubectl: Kubectl) -> Iterator[Kubectl]:
    """Limits the operator to the test's namespace and this one."""
    with own_namespace(kubectl.kubeconfig) as second:
        limit = f"--set=namespaces={{{kubectl.namespace},{second.namespace}}}"
        options = (f"--namespace={setup.NAMESPACE}", "--reuse-values", limit)
        try:
            helm("upgrade", setup.RELEASE, str(CHART), *options, kubeconfig=kubectl.kubeconfig)
            setup.wait_for_operator()
            yield second
        finally:
            setup.install_chart()


def _wait_for_metrics(kubectl: Kubectl, *, present: str, absent: str) -> None:
    def is_exported() -> bool:
        pods = Kubectl(kubectl.kubeconfig, setup.NAMESPACE).pods(f"app.kubernetes.io/instance={setup.RELEASE}")
        without_proxy, text = urllib.request.build_opener(urllib.request.ProxyHandler({})), ""
        for endpoint in filter(None, map(address, pods)):
            with without_proxy.open(f"http://{endpoint}/metrics", timeout=10) as response:
                text += response.read().decode()
        return present in text and absent not in text

    wait_until(f"metrics with {present} and without {absent}", is_exported, _REPORT_SECONDS, retry_on=(OSError,))


def test_the_other_namespace_is_still_managed_and_the_runbook_completes_the_deletion(
    kubectl: Kubectl, second_namespace: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    kept, deleted = new_cluster("kept", replicas=1, logBuffer=DISK), second_namespace.namespace
    Trial(second_namespace, "deleted", replicas=1, logBuffer=DISK, storage=kept.resource["spec"]["storage"]).create()
    with kept.under_writes():
        pods = kept.pods()
        kubectl.run("delete", "namespace", deleted, "--wait=false")
        _wait_for_metrics(kubectl, present=f'watched_namespace="{deleted}"}} 0', absent='cluster="deleted"')
        setup.wait_for_operator()

        kept.patch({"commonMetadata": {"labels": {"team": "a"}}})
        kept.scale(2)
        kept.wait("two members", kept.matches_spec)
        assert len(kubectl.get("statefulsets", "--selector=team=a")["items"]) == 2

        remove_finalizers, wait, upgrade = procedures.DELETED_NAMESPACE.steps()
        shell(remove_finalizers, {"team-b": deleted})
        shell(wait, {"team-b": deleted})
        shell(upgrade, {"team-a": kubectl.namespace})
        _wait_for_metrics(kubectl, present='cluster="kept"', absent=deleted)
        assert pods.items() <= kept.pods().items()
