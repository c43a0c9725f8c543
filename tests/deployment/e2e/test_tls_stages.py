"""Changes of a running cluster's TLS settings: its CA is rotated, and plaintext is accepted and rejected again."""

from __future__ import annotations

from collections.abc import Callable

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.kube import CLIENT_PORT, Kubectl, member_pods
from tests.deployment.e2e.secure_clients import (
    SECRET_RELOAD_SECONDS,
    client_of,
    logged_in,
    presented_certificate,
    secret_data,
    tls_client,
)
from tests.deployment.e2e.trials import Trial
from tests.support.writer import Connect, insecure_channel

pytestmark = [pytest.mark.slow, pytest.mark.long]


def _serves(address: str, connect: Connect) -> None:
    with connect(f"{address}:{CLIENT_PORT}") as channel:
        rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"x"), timeout=30)


def _wait_for_mode(trial: Trial, mode: str) -> None:
    trial.wait(f"clients: {mode}", lambda: trial.status()["tls"]["clients"] == mode and trial.matches_spec())


def test_rotating_the_ca_restarts_no_member_and_loses_no_write(
    kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    trial = new_cluster("rotated")
    with trial.under_writes():
        old, pods = client_of(kubectl, trial.name), trial.pods()
        before = {address: presented_certificate(address) for address in member_pods(kubectl, trial.name).values()}
        kubectl.run("annotate", "rkv", trial.name, "raftkv.dev/rotate-authority=now")
        for address, certificate in before.items():

            def renewed(address: str = address, certificate: str = certificate) -> bool:
                return presented_certificate(address) != certificate

            trial.wait(f"another certificate on {address}", renewed, SECRET_RELOAD_SECONDS)
            for client in (old, client_of(kubectl, trial.name)):
                _serves(address, client)
        assert trial.pods() == pods
        # Only a new connection shows that the members still trust each other.
        kubectl.delete("pod", trial.leader())


def test_plaintext_is_accepted_only_while_the_spec_allows_it(
    kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    trial = new_cluster("plaintext")
    with trial.under_writes():
        plaintext = logged_in(insecure_channel, "app", secret_data(kubectl, "plaintext-user-app")["password"].decode())
        trial.patch({"tls": {"clients": "Both"}})
        _wait_for_mode(trial, "Both")
        for address in member_pods(kubectl, trial.name).values():
            _serves(address, plaintext)
        trial.patch({"tls": {"clients": "Required"}})
        _wait_for_mode(trial, "Required")
        for address in member_pods(kubectl, trial.name).values():
            with pytest.raises(grpc.RpcError, match="failed to connect"):
                _serves(address, plaintext)


def test_a_cluster_with_client_certificates_rejects_other_clients(
    kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    """These are the settings for a Kubernetes API server, which cannot send a password."""
    trial = new_cluster("secure", tls={"clientCertAuth": True}, auth={"enabled": False})
    trial.create()
    client = tls_client(kubectl, trial.name)
    with trial.under_more_writes(connect=client):
        for address in member_pods(kubectl, trial.name).values():
            for stranger in (insecure_channel, tls_client(kubectl, trial.name, anonymous=True)):
                with pytest.raises(grpc.RpcError):
                    _serves(address, stranger)
            with client(f"{address}:{CLIENT_PORT}") as channel:
                members = rpc_pb2_grpc.ClusterStub(channel).MemberList(rpc_pb2.MemberListRequest(), timeout=30).members
            urls = [url for member in members for url in (*member.peerURLs, *member.clientURLs)]
            assert len(urls) == 6 and all(url.startswith("https://") for url in urls)
