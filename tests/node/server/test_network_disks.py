"""LMDB does not support network file systems. New clusters are rejected there, but existing ones keep running."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from raftkv_node.adr.disk_durability import Disks
from raftkv_node.adr.errors import EXIT_DURABILITY
from raftkv_node.pb import admin_pb2, rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.force_new_cluster import get, put
from tests.support.server.managed_members import Cluster as OperatedCluster
from tests.support.server.managed_members import ManagedMember, settings
from tests.support.server.processes import NodeProcess, channel, free_ports
from tests.support.server.reads import get as read
from tests.support.server.startup_errors import refused

ON_NFS = """import sys
from pathlib import Path
from raftkv_node.adr.environment import Environment
from raftkv_node.cli import main
Environment.mountinfo = Path(sys.argv.pop(1))
sys.exit(main())"""
WARNING = "the data directory is on a network file system"


class Remote(NodeProcess):
    """A member whose mount table reports NFS while `on_nfs` is set."""

    on_nfs = True

    def command(self) -> list[str]:
        command = super().command()
        return nfs(self.folder, command) if self.on_nfs else command


class RemoteOperated(ManagedMember):
    def command(self) -> list[str]:
        return nfs(self.folder, super().command())


def nfs(folder: Path, command: list[str]) -> list[str]:
    folder.mkdir(parents=True, exist_ok=True)
    mountinfo = folder / "mountinfo"
    mountinfo.write_text(f"1 1 {Disks().device_of(folder)} / / rw - nfs4 server:/export rw\n")
    return [sys.executable, "-c", ON_NFS, str(mountinfo), *command[1:]]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Remote]:
    made = Remote("n1", tmp_path / "n1", *free_ports(2))
    made.arguments = ["--initial-cluster", f"n1={made.peer_url}"]
    yield made
    if made.running:
        made.kill()


def test_a_new_cluster_refuses_to_start_on_nfs(node: Remote) -> None:
    """The rejection is independent of --minimum-durability."""
    for level in ("power", "process"):
        node.arguments[2:] = ["--minimum-durability", level]
        refused(node, EXIT_DURABILITY, str(node.data_dir), "nfs4", "new cluster", "local disk")
    assert [path.name for path in node.data_dir.iterdir()] == ["identity"]


def test_an_existing_cluster_runs_on_nfs_and_accepts_new_members(node: Remote, tmp_path: Path) -> None:
    node.on_nfs = False
    node.start()
    wait_until("healthy member", node.healthy)
    put(node, b"k", b"v")
    assert node.stop() == 0
    assert WARNING not in node.log_text()
    node.on_nfs = True
    node.start()
    wait_until("healthy member", node.healthy)
    assert WARNING in node.log_text()
    assert get(node, b"k") == b"v"
    joining = Remote("n2", tmp_path / "n2", *free_ports(2))
    with channel(node.endpoint) as connection:
        request = rpc_pb2.MemberAddRequest(peerURLs=[joining.peer_url])
        rpc_pb2_grpc.ClusterStub(connection).MemberAdd(request, timeout=20, wait_for_ready=True)
    joining.arguments = ["--initial-cluster", f"n1={node.peer_url},n2={joining.peer_url}"]
    joining.arguments += ["--initial-cluster-state", "existing"]
    joining.start()
    try:
        wait_until("healthy new member", joining.healthy)
        wait_until("data of the cluster", lambda: read(joining, b"k", serializable=True) == b"v")
        assert WARNING in joining.log_text()
    finally:
        joining.kill()


def test_bootstrap_is_rejected_on_nfs_but_join_is_allowed(tmp_path: Path) -> None:
    cluster = OperatedCluster(tmp_path, 2)
    first, second = cluster.nodes
    second.__class__ = RemoteOperated
    third = RemoteOperated("demo-3", tmp_path / "demo-3", *free_ports(2), arguments=[*first.arguments])
    third.number = 3
    third.arguments[third.arguments.index("--number") + 1] = "3"
    ring = tmp_path / "ring3"
    ring.mkdir()
    third.arguments[third.arguments.index("--adr-path") + 1] = str(ring)
    try:
        for one in (first, second, third):
            one.start()
        request = admin_pb2.BootstrapRequest(identity=third.identity(), settings=settings(1))
        with pytest.raises(Exception, match=r"UNAVAILABLE|closed"):
            third.call("Bootstrap", request)
        assert third.wait() == EXIT_DURABILITY
        refused(third, EXIT_DURABILITY, "new cluster")
        first.call("Bootstrap", admin_pb2.BootstrapRequest(identity=first.identity(), settings=settings(2)))
        identity = second.identity()
        cluster.change("AddMember", identity=identity)
        second.call("Join", admin_pb2.JoinRequest(identity=identity, peers=[first.identity()]))
        cluster.change("SetSettings", settings=settings(2, opened=True))
        wait_until("healthy second member", second.healthy)
    finally:
        for one in (first, second, third):
            if one.running:
                one.kill()
