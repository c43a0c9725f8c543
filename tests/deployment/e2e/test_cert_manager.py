"""With cert-manager, a cluster waits for its certificates, serves renewed ones, and reports why any are missing."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.deployment.e2e.cert_manager import GROUP, CertManager, cert_manager, is_installed
from tests.deployment.e2e.host_control import require_disposable_cluster
from tests.deployment.e2e.kube import Kubectl, member_pods
from tests.deployment.e2e.secure_clients import SECRET_RELOAD_SECONDS, presented_certificate, tls_client
from tests.deployment.e2e.trials import DISK, Trial

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.fixture
def issuing(kubectl: Kubectl) -> Iterator[CertManager]:
    require_disposable_cluster()
    if is_installed(kubectl):
        pytest.skip("this cluster has a cert-manager of its own")
    with cert_manager(kubectl) as found:
        yield found


def _certificates(trial: Trial) -> set[str]:
    return {presented_certificate(address) for address in member_pods(trial.kubectl, trial.name).values()}


def _look_now(trial: Trial, time: str) -> None:
    """Triggers a reconciliation, because an idle operator reads Certificates only every ten minutes."""
    trial.patch({"service": {"annotations": {"example.com/look": time}}})


def test_cert_manager_certificates_are_issued_and_renewed_and_failures_are_reported(
    issuing: CertManager, kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    trial = new_cluster("certified", logBuffer=DISK, tls={"issuerRef": {"name": "company"}})
    trial.apply()
    trial.wait(
        "what cert-manager says", lambda: trial.status_contains("cert-manager has not issued", "certificaterequests")
    )
    assert not trial.status().get("readyReplicas"), "no member starts without a certificate"
    issuer = {"apiVersion": f"{GROUP}/v1", "kind": "Issuer", "metadata": {"name": "company"}}
    kubectl.apply({**issuer, "spec": {"ca": {"secretName": "company"}}})
    trial.create()
    pods = trial.pods()
    with trial.under_more_writes(connect=tls_client(kubectl, trial.name)) as load:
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
        issuing.issuer_error = "the authority is on holiday"
        issuing.renew("certified-tls")
        _look_now(trial, "second")
        trial.wait("why nothing is renewed", lambda: trial.status_contains("NotRenewed", issuing.issuer_error))
        assert trial.matches_spec(), "the cluster stays healthy"
    assert trial.pods() == pods, "no member restarts"
    assert len(member_pods(kubectl, trial.name)) == 3
