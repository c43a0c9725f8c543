"""Standalone members compare the source addresses of their peers with the certificates, without losing a quorum."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography.x509 import IPAddress
from raftkv_node.server.datadir import identity as identities

from tests.support.engine.certificates import CertificateAuthority
from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, NodeProcess

pytestmark = pytest.mark.slow
REJECTED, ACCEPTED, ENFORCED = "source address matches no", "no peer's address is enforced yet", "is now required"


@pytest.fixture
def ca(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


@pytest.fixture
def running(tmp_path: Path, ca: CertificateAuthority) -> Iterator[Cluster]:
    """Two members with peer TLS, which need each other for a quorum. They are not started."""
    server, client = ca.pair("server"), ca.pair("client")
    flags = (
        *("--peer-tls=required", f"--peer-trusted-ca-file={ca.file}"),
        *(f"--peer-cert-file={server.cert}", f"--peer-key-file={server.key}"),
        *(f"--peer-client-cert-file={client.cert}", f"--peer-client-key-file={client.key}"),
    )
    made = Cluster(tmp_path, 2, None, flags)
    yield made
    made.kill_all()


def issue_for(ca: CertificateAuthority, address: str) -> None:
    """Replaces the certificate with which the members connect from 127.0.0.1."""
    ca.pair("client", names=[IPAddress(ip_address(address))])


def restart(running: Cluster, logged: str) -> None:
    running.kill_all()
    for member in running.members:
        (member.folder / "log").unlink(missing_ok=True)
        member.start()
    wait_until(logged, lambda: all(logged in member.log_text() for member in running.members))


def identity_of(member: NodeProcess) -> identities.Identity:
    return identities.load_or_format(member.data_dir, 0, member.name)


def test_a_new_cluster_rejects_a_wrong_address_until_the_check_is_skipped(running: Cluster, ca) -> None:
    issue_for(ca, "127.0.0.9")
    restart(running, REJECTED)
    assert not any("peer link is up" in member.log_text() for member in running.members)
    for member in running.members:
        member.arguments.append("--peer-skip-client-san-verification")
    restart(running, "peer link is up")
    running.wait_healthy()


def test_an_upgraded_cluster_enforces_the_check_once_all_peers_have_passed(running: Cluster, ca) -> None:
    running.start()
    running.kill_all()
    for member in running.members:  # Earlier releases do not write this field.
        identities.save(member.data_dir, replace(identity_of(member), checks_peer_addresses=False))
    issue_for(ca, "127.0.0.9")
    restart(running, ACCEPTED)
    running.wait_healthy()
    assert not any(identity_of(member).checks_peer_addresses for member in running.members)
    issue_for(ca, "127.0.0.1")
    restart(running, ENFORCED)
    issue_for(ca, "127.0.0.9")
    restart(running, REJECTED)
