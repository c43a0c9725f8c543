"""Changing a member's peer URL with MemberUpdate, before or after the member moves, as in etcd."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, NodeProcess, channel, cluster, free_ports

pytestmark = pytest.mark.slow

Code = grpc.StatusCode
URL_MISMATCH = "the cluster has a different peer URL for this member"


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with cluster(tmp_path, 3, "adr") as made:
        yield made


def members(at: NodeProcess) -> dict[str, Any]:
    """Returns the result of MemberList by member name."""
    with channel(at.endpoint) as connection:
        stub = rpc_pb2_grpc.ClusterStub(connection)
        request = rpc_pb2.MemberListRequest(linearizable=True)
        return {one.name: one for one in stub.MemberList(request, timeout=30, wait_for_ready=True).members}


def update(at: NodeProcess, member: int, *urls: str) -> Any:
    with channel(at.endpoint) as connection:
        stub = rpc_pb2_grpc.ClusterStub(connection)
        request = rpc_pb2.MemberUpdateRequest(ID=member, peerURLs=urls)
        return stub.MemberUpdate(request, timeout=30, wait_for_ready=True)


def put(at: NodeProcess, value: bytes) -> None:
    with channel(at.endpoint) as connection:
        request = rpc_pb2.PutRequest(key=b"k", value=value)
        rpc_pb2_grpc.KVStub(connection).Put(request, timeout=30, wait_for_ready=True)


def test_all_members_can_change_their_peer_urls_one_at_a_time(three: Cluster) -> None:
    """The first member is updated before it moves, and the others afterwards. --initial-cluster is unchanged."""
    listed = members(three.members[0])
    ports = free_ports(3)
    for one, port in zip(three.members, ports, strict=True):
        other = three.members[(three.members.index(one) + 1) % 3]
        before = one is three.members[0]
        if before:
            update(other, listed[one.name].ID, f"http://127.0.0.1:{port}")
        assert one.stop() == 0
        one.peer_port = port
        one.start()
        wait_until(f"healthy {one.name}", one.healthy)
        if not before:
            answer = update(other, listed[one.name].ID, one.peer_url)
            assert one.peer_url in {url for member in answer.members for url in member.peerURLs}
            assert URL_MISMATCH in one.log_text()
        put(one, one.name.encode())
    found = members(three.members[2])
    assert {name: list(one.peerURLs) for name, one in found.items()} == {
        one.name: [one.peer_url] for one in three.members
    }
    assert {one.ID for one in found.values()} == {one.ID for one in listed.values()}

    three.kill_all()
    for one in three.members:
        (one.folder / "log").unlink()
        one.start()
    three.wait_healthy()
    assert not any(URL_MISMATCH in one.log_text() for one in three.members)


def test_member_update_returns_etcd_errors_and_does_not_promote_a_learner(three: Cluster) -> None:
    at = three.members[0]
    listed = members(at)
    own, other = listed["n1"], listed["n2"]

    def refused(member: int, *urls: str) -> tuple[grpc.StatusCode, str]:
        with pytest.raises(grpc.RpcError) as raised:
            update(at, member, *urls)
        return raised.value.code(), raised.value.details()

    assert refused(1, "http://127.0.0.1:1") == (Code.NOT_FOUND, "etcdserver: member not found")
    assert refused(own.ID, *other.peerURLs) == (Code.FAILED_PRECONDITION, "etcdserver: Peer URLs already exists")
    for urls in ((), ("nonsense",)):
        assert refused(own.ID, *urls) == (Code.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid")
    assert {one.ID for one in update(at, own.ID, *own.peerURLs).members} == {one.ID for one in listed.values()}

    with channel(at.endpoint) as connection:
        stub = rpc_pb2_grpc.ClusterStub(connection)
        request = rpc_pb2.MemberAddRequest(peerURLs=["http://127.0.0.1:1"], isLearner=True)
        learner = stub.MemberAdd(request, timeout=30).member.ID
    found = {one.ID: one for one in update(at, learner, "http://127.0.0.1:2").members}[learner]
    assert (found.isLearner, list(found.peerURLs)) == (True, ["http://127.0.0.1:2"])
