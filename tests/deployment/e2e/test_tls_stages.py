"""TLS is enabled, moved to another CA and disabled on a running cluster, without restarting its clients."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.kube import CLIENT_PORT, Kubectl, member_pods, wait_until
from tests.deployment.e2e.load import SERVING_TIMEOUT_SECONDS
from tests.deployment.e2e.secure_clients import SECRET_RELOAD_SECONDS, presented_certificate, tls_client
from tests.deployment.e2e.trials import Trial
from tests.support.writer import Connect, Writer

pytestmark = [pytest.mark.slow, pytest.mark.long]


def _serves(address: str, connect: Connect) -> None:
    with connect(f"{address}:{CLIENT_PORT}") as channel:
        rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"x"), timeout=30)


def _has(trial: Trial, side: str, mode: str) -> Callable[[], bool]:
    return lambda: (trial.status().get("tls") or {}).get(side) == mode and trial.matches_spec()


def test_enabling_tls_rotating_the_ca_and_disabling_tls_lose_no_write(
    kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    trial = new_cluster("moves")
    with trial.under_writes() as load:
        trial.patch({"tls": {}})
        trial.wait("TLS between members", _has(trial, "peers", "Required"))
        load.wait_for_writes()
        old = tls_client(kubectl, trial.name)
        service = kubectl.get("service", trial.name)["spec"]["clusterIP"]
        second = Writer(f"{service}:{CLIENT_PORT}", prefix="/by-tls/", threads=2, pause_seconds=0.05, connect=old)
        second.start()
        try:
            wait_until("writes by TLS", lambda: second.count() > 50, SERVING_TIMEOUT_SECONDS)
            before = {pod: presented_certificate(address) for pod, address in member_pods(kubectl, trial.name).items()}
            kubectl.run("annotate", "rkv", trial.name, "raftkv.dev/rotate-authority=now")
            for pod, address in member_pods(kubectl, trial.name).items():

                def renewed(pod: str = pod, address: str = address) -> bool:
                    return presented_certificate(address) != before[pod]

                trial.wait(f"another certificate on {pod}", renewed, SECRET_RELOAD_SECONDS)
                for client in (old, tls_client(kubectl, trial.name)):
                    _serves(address, client)
            assert member_pods(kubectl, trial.name).keys() == before.keys()
            load.wait_for_writes()
        finally:
            history = second.stop()
        trial.patch({"tls": None})
        trial.wait("no TLS", lambda: trial.status().get("tls") is None and trial.matches_spec())
    _check(service, history.acknowledged)


def _check(service: str, acknowledged: dict[str, str]) -> None:
    with grpc.insecure_channel(f"{service}:{CLIENT_PORT}") as channel:
        request = rpc_pb2.RangeRequest(key=b"/by-tls/", range_end=b"/by-tls0")
        answer: Any = rpc_pb2_grpc.KVStub(channel).Range(request, timeout=30)
    found = {one.key.decode(): one.value.decode() for one in answer.kvs}
    assert {key: found.get(key) for key in acknowledged} == acknowledged


def test_a_new_tls_cluster_rejects_plaintext_clients(kubectl: Kubectl, new_cluster: Callable[..., Trial]) -> None:
    trial = new_cluster("secure", tls={"clientCertAuth": True})
    trial.apply()
    trial.wait("members", _has(trial, "clients", "Required"))
    client = tls_client(kubectl, trial.name)
    with trial.under_more_writes(connect=client):
        for address in member_pods(kubectl, trial.name).values():
            _serves(address, client)
            with pytest.raises(grpc.RpcError):
                _serves(address, grpc.insecure_channel)
            with client(f"{address}:{CLIENT_PORT}") as channel:
                members = rpc_pb2_grpc.ClusterStub(channel).MemberList(rpc_pb2.MemberListRequest(), timeout=30).members
            urls = [url for member in members for url in (*member.peerURLs, *member.clientURLs)]
            assert len(urls) == 6 and all(url.startswith("https://") for url in urls)
