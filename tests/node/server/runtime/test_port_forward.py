"""``kubectl port-forward`` connects to the pod's loopback address, so members listen there too."""

import urllib.request

import pytest
from raftkv_operator.api.tls import Tls
from raftkv_operator.api.types import ClusterSpec, Names
from raftkv_operator.resources.member import arguments
from raftkv_playground.kubelet.rewrite import Rewriter

from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess, free_ports

POD_IP = "127.0.0.2"


def listen_flags():
    flags = arguments(ClusterSpec(tls=Tls("Both")), Names("default", "demo"), 1)
    wanted = ("--listen-client-urls", "--listen-metrics-urls")
    return [flag.replace("$(POD_IP)", POD_IP) for flag in flags if flag.startswith(wanted)]


@pytest.mark.slow
def test_clients_and_metrics_are_served_on_the_pod_address_and_on_loopback(tmp_path):
    client, peer, metrics = free_ports(3)
    node = NodeProcess("demo-1", tmp_path, client, peer)
    node.arguments = [flag.replace(":2379", f":{client}").replace(":2381", f":{metrics}") for flag in listen_flags()]
    node.start()
    try:
        wait_until("a healthy member on loopback", node.healthy)
        for host in (POD_IP, "127.0.0.1"):
            for port in (client, metrics):
                with urllib.request.urlopen(f"http://{host}:{port}/livez", timeout=30) as answer:
                    assert answer.status == 200
    finally:
        node.kill()


def test_simulated_pods_that_share_a_host_listen_only_on_their_pod_address():
    rewritten = [Rewriter({}, POD_IP)(flag) for flag in listen_flags()]
    assert rewritten == [f"--listen-client-urls=http://{POD_IP}:2379", f"--listen-metrics-urls=http://{POD_IP}:2381"]
