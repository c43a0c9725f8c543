"""The operator's packets to the members are dropped, as under a default-deny NetworkPolicy (J20, J21)."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

from raftkv_operator.decide.membership.evidence import ELECTION_GRACE_PERIOD

from tests.deployment.cluster import hosts
from tests.deployment.cluster.helpers import condition
from tests.deployment.cluster.setup import NAMESPACE, RELEASE, wait_for_operator
from tests.deployment.e2e.kube import CLIENT_PORT, Kubectl
from tests.deployment.e2e.trials import Trial


@contextmanager
def _operator_blocked(kubectl: Kubectl) -> Iterator[None]:
    """Drops the packets on the operator's hosts, which route all their pods' traffic. The CNI enforces no policies."""
    wait_for_operator()
    with ExitStack() as rules:
        for pod in Kubectl(kubectl.kubeconfig, NAMESPACE).pods(f"app.kubernetes.io/instance={RELEASE}"):
            if address := pod["status"].get("podIP"):
                host = pod["spec"]["nodeName"]
                rule = ("FORWARD", "-s", address, "-p", "tcp", "--dport", str(CLIENT_PORT), "-j", "DROP")
                hosts.execute(host, "iptables", "--wait", "--insert", *rule)
                rules.callback(hosts.execute, host, "iptables", "--wait", "--delete", *rule)
        yield


def test_a_blocked_operator_reports_an_unknown_quorum_and_never_abandons_the_cluster(
    kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    trial, workers = new_cluster("blocked"), hosts.running_workers()

    def advises_to_allow_traffic() -> bool:
        status = trial.status()
        assert status["quorum"] != "Lost" and "recovery" not in status, trial.diagnostics()
        return status.get("remedy", {}).get("action") == "AllowTraffic"

    with trial.under_writes():
        cluster_id = trial.status()["clusterID"]
        with _operator_blocked(kubectl):
            trial.wait("the remedy AllowTraffic", advises_to_allow_traffic)
            available = condition(trial, "Available")
            assert (trial.status()["quorum"], available["status"]) == ("Unknown", "Unknown")
            assert "DEADLINE_EXCEEDED" in available["message"] or "UNAVAILABLE" in available["message"]
            trial.wait_for_writes()

            trial.patch({"recovery": {"clusterID": cluster_id, "member": f"{trial.name}-1"}})
            trial.wait("the declined recovery", lambda: "RecoveryDeclined" in trial.events())
            # The cordon keeps the members down for longer than a request that was still pending would wait.
            kubectl.run("cordon", *workers)
            try:
                kubectl.delete("pods", f"--selector=raftkv.dev/cluster={trial.name}")
                trial.wait("a lost quorum", lambda: trial.status()["quorum"] == "Lost")
                time.sleep(1.5 * ELECTION_GRACE_PERIOD.total_seconds())
            finally:
                kubectl.run("uncordon", *workers)
        trial.wait("a safe quorum", lambda: trial.status()["quorum"] == "Safe")
        trial.wait_for_writes()
    assert trial.status()["clusterID"] == cluster_id
    trial.check_no_member_replaced()
