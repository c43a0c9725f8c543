"""Notifications for a unit with ``Type=notify``."""

import io
import os
import socket
from types import SimpleNamespace

import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server import lifecycle
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.systemd import notify

from tests.support.server.added_member import add_member
from tests.support.server.processes import START_SECONDS, NodeProcess, channel, cluster, free_ports


@pytest.fixture
def manager(monkeypatch):
    name = f"raftkv-test-{os.urandom(8).hex()}"
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(f"\0{name}")
        receiver.settimeout(START_SECONDS)
        yield receiver


def test_a_member_reports_that_it_is_ready_and_that_it_is_stopping(manager, tmp_path):
    node = NodeProcess("n1", tmp_path, *free_ports(2))
    node.start()
    try:
        assert manager.recv(100) == b"READY=1"
        with channel(node.endpoint) as connection:
            listed = rpc_pb2_grpc.ClusterStub(connection).MemberList(rpc_pb2.MemberListRequest(), timeout=20)
        assert listed.members[0].clientURLs == [f"http://{node.endpoint}"]
        assert node.leads()
        assert node.stop() == 0
        assert manager.recv(100) == b"STOPPING=1"
    finally:
        node.kill()


@pytest.mark.parametrize("is_learner", [False, True])
def test_a_new_member_reports_readiness_only_once_it_is_a_voter_unless_it_was_added_as_a_learner(
    manager, tmp_path, is_learner
):
    # The leader promotes in a tick, so long ticks widen the time in which the new member is a learner.
    with cluster(tmp_path, 1, "disk", ("--heartbeat-interval=500", "--election-timeout=5000")) as one:
        assert manager.recv(100) == b"READY=1"
        added = add_member(one, is_learner=is_learner)
        assert manager.recv(100) == b"READY=1"
        assert added.metric("etcd_server_is_learner") == is_learner


@pytest.mark.parametrize(("leader_id", "is_published"), [(0, True), (1, False)])
def test_a_member_without_a_leader_or_published_urls_reports_readiness_after_a_bounded_wait(
    manager, monkeypatch, leader_id, is_published
):
    turns = []
    monkeypatch.setattr(lifecycle.run, "monotonic", lambda: len(turns))

    def run(until):
        while not until():
            turns.append(None)

    member = SimpleNamespace(opened=True, leader_id=leader_id, is_published=is_published)
    node = SimpleNamespace(stopping=False, member=member, run=run)
    lifecycle.run._notify_ready(node, Logger())
    assert len(turns) == lifecycle.run.READY_WAIT_SECONDS
    assert manager.recv(100) == b"READY=1"


def test_a_missing_notify_socket_is_logged_and_is_not_fatal(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NOTIFY_SOCKET", "notify")
    log = io.StringIO()
    notify("READY=1", Logger(stream=log))
    assert "cannot notify systemd" in log.getvalue()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind("notify")
        notify("READY=1", Logger(stream=log))
        assert receiver.recv(100) == b"READY=1"
