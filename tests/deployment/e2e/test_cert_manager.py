"""With cert-manager, a cluster waits for its certificates, serves renewed ones, and reports why any are missing."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta

import pytest
import yaml

from tests.deployment.e2e.cert_manager import RunningCertManager, cert_manager, is_installed
from tests.deployment.e2e.host_control import require_disposable_cluster
from tests.deployment.e2e.kube import Kubectl, member_pods, metrics_of
from tests.deployment.e2e.secure_clients import SECRET_RELOAD_SECONDS, presented_certificate
from tests.deployment.e2e.trials import DISK, Trial
from tests.support import procedures
from tests.support.cert_manager import issue

pytestmark = [pytest.mark.slow, pytest.mark.long]
CA_REMAINING = timedelta(seconds=150)
"""Time for which a CA stays valid, so that the cluster can start before the expiry."""


@pytest.fixture
def issuing(kubectl: Kubectl) -> Iterator[RunningCertManager]:
    require_disposable_cluster()
    if is_installed(kubectl):
        pytest.skip("this cluster has a cert-manager of its own")
    with cert_manager(kubectl) as found:
        yield found


def _certificates(trial: Trial) -> set[str]:
    return {presented_certificate(address) for address in member_pods(trial.kubectl, trial.name).values()}


def _members_with_a_leader(trial: Trial) -> int:
    """Reads the metrics, because the operator cannot call a member whose certificate has expired."""
    try:
        pages = [metrics_of(address) for address in member_pods(trial.kubectl, trial.name).values()]
    except OSError:
        return 0  # a member is starting
    return sum("\netcd_server_has_leader 1" in page for page in pages)


def _look_now(trial: Trial, time: str) -> None:
    """Triggers a reconciliation, because an idle operator reads Certificates only every ten minutes."""
    trial.patch({"service": {"annotations": {"example.com/look": time}}})


def test_cert_manager_certificates_are_issued_and_renewed_and_failures_are_reported(
    issuing: RunningCertManager, kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    trial = new_cluster("certified", logBuffer=DISK, tls={"issuerRef": {"name": "demo-ca"}})
    trial.apply()
    trial.wait(
        "what cert-manager says", lambda: trial.status_contains("cert-manager has not issued", "certificaterequests")
    )
    assert not trial.status().get("readyReplicas"), "no member starts without a certificate"
    kubectl.apply(*yaml.safe_load_all(procedures.CERT_MANAGER_CA.steps()[0]))
    trial.create()
    pods = trial.pods()
    with trial.under_more_writes() as load:
        before = _certificates(trial)
        for one in ("certified-tls", "certified-tls-client"):
            issuing.renew(one)
        _look_now(trial, "first")
        trial.wait(
            "renewed certificates on all members",
            lambda: not before & _certificates(trial),
            SECRET_RELOAD_SECONDS,
        )
        load.wait_for_writes()
        issuing.controllers.issuer_error = "the authority is on holiday"
        issuing.renew("certified-tls")
        _look_now(trial, "second")
        trial.wait(
            "why nothing is renewed", lambda: trial.status_contains("NotRenewed", issuing.controllers.issuer_error)
        )
        assert trial.matches_spec(), "the cluster stays healthy"
    assert trial.pods() == pods, "no member restarts"
    assert len(member_pods(kubectl, trial.name)) == 3


def test_an_expired_ca_costs_no_quorum_and_the_runbook_readmits_the_clients(
    issuing: RunningCertManager, kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    self_signed, root, issuer = yaml.safe_load_all(procedures.CERT_MANAGER_CA.steps()[0])
    del root["spec"]["duration"], root["spec"]["privateKey"]["rotationPolicy"]
    kubectl.apply(issue(root["spec"], datetime.now(UTC) - timedelta(days=90) + CA_REMAINING), self_signed, issuer)
    trial = new_cluster("expiring", logBuffer=DISK, tls={"issuerRef": {"name": "demo-ca"}, "clientCertAuth": True})
    trial.create()
    assert trial.status_contains("NotRenewed", "CN=demo-root")
    cluster_id, claims = trial.status()["clusterID"], trial.claims()
    kubectl.apply(root)  # cert-manager renews the CA, and reissues neither certificate
    trial.wait("the expiry", lambda: trial.status_contains("CertificateExpired"), 2 * CA_REMAINING.total_seconds())
    kubectl.delete("pod/expiring-1-0", "pod/expiring-2-0")
    trial.wait("a leader on all members", lambda: _members_with_a_leader(trial) == 3)
    assert "cmctl renew" in trial.status()["remedy"]["command"]

    def is_repaired() -> bool:
        status = trial.status()
        assert "command" not in (status.get("recovery") or {}) and "SelfSigned" not in str(status)
        return trial.matches_spec()

    assert not is_repaired()
    patch, renew = map(shlex.split, procedures.REISSUE_CERTIFICATES.steps())
    kubectl.run(*patch[1:])
    for name in renew[2:]:
        issuing.renew(name.replace("demo", trial.name))
    trial.wait("the new certificates", is_repaired, SECRET_RELOAD_SECONDS)
    with trial.under_more_writes() as load:
        load.wait_for_writes()
    assert (trial.status()["clusterID"], trial.claims()) == (cluster_id, claims)
