"""The metrics that etcd's dashboards and alerts read, and a load balancer's check, compared with a real etcd."""

from __future__ import annotations

import os
import re
import socket
from collections import defaultdict
from pathlib import Path

import pytest

from tests.interop.moves.harness import Client
from tests.support.polling import wait_until
from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import NodeProcess, cluster

EQUAL = """
    etcd_server_has_leader etcd_server_is_leader etcd_server_learner_promote_successes
    etcd_network_active_peers etcd_mvcc_put_total etcd_debugging_mvcc_keys_total
    etcd_debugging_mvcc_current_revision etcd_debugging_lease_granted_total grpc_server_started_total
    grpc_server_handled_total grpc_server_msg_received_total grpc_server_msg_sent_total
    grpc_server_handling_seconds_count
"""
SIMILAR = """
    etcd_network_client_grpc_received_bytes_total etcd_network_client_grpc_sent_bytes_total
    etcd_network_peer_sent_bytes_total etcd_network_peer_received_bytes_total etcd_disk_wal_write_bytes_total
"""


def totals(*members: NodeProcess) -> dict[str, float]:
    """Sums each metric over the members and labels. It reads the text, because Python's parser appends `_total`."""
    found: dict[str, float] = defaultdict(float)
    for member in members:
        for name, value in re.findall(r"^(\w+)(?:\{.*\})? (\S+)$", member.get("/metrics")[1], re.MULTILINE):
            found[name] += float(value)
    return dict(found)


def measure(directory: Path, make: type[NodeProcess]) -> dict[str, float]:
    with cluster(directory, 3, "disk", ("--metrics=extensive",), make) as running:
        leader = running.leader()
        client = Client(leader.endpoint)
        client.grant(1, 600)
        for number in range(40):
            client.put(b"k%d" % number, os.urandom(50_000))
        client.range()
        running.wait_healthy()
        wait_until("all peer connections", lambda: totals(*running.members)["etcd_network_active_peers"] == 6)
        found = totals(*running.members)
        assert found["etcd_server_health_success"] >= 3
        assert {"etcd_server_health_failures", "etcd_server_slow_apply_total"} <= found.keys()
        assert 0 < found["os_fd_used"] < found["os_fd_limit"] == found["process_max_fds"]

        with socket.create_connection(("127.0.0.1", leader.client_port), 30) as connection:
            connection.sendall(b"OPTIONS /health HTTP/1.0\r\n\r\n")  # HAProxy's `option httpchk /health`
            assert connection.recv(100).split()[1] == b"200"

        failures = "etcd_network_peer_sent_failures_total"
        stopped, *others = sorted(running.members, key=lambda member: member is leader)
        before = totals(*others).get(failures, 0)
        stopped.kill()
        wait_until("continuing send failures", lambda: totals(*others).get(failures, 0) > before + 3)
        return found


@pytest.mark.slow
def test_metrics_match_those_of_etcd_under_the_same_load(tmp_path: Path) -> None:
    etcd, raftkv = measure(tmp_path / "etcd", EtcdProcess), measure(tmp_path / "raftkv", NodeProcess)
    assert {name: raftkv[name] for name in EQUAL.split()} == {name: etcd[name] for name in EQUAL.split()}
    for name in SIMILAR.split():
        assert raftkv[name] == pytest.approx(etcd[name], rel=0.6), name  # Either leader may resend entries.
