"""A starting member frees the persistent memory that a removed member left on its host."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, channel


@pytest.fixture
def neighbours(tmp_path: Path) -> Iterator[Cluster]:
    """Three members whose log buffers share a directory, like operator-managed members on one host."""
    (tmp_path / "pmem").mkdir()
    flags = ("--adr-path", str(tmp_path / "pmem"), "--minimum-durability", "process", "--adr-size", "8Mi")
    found = Cluster(tmp_path, 3, None, flags)
    for number, one in enumerate(found.members, start=1):
        one.arguments += ["--number", str(number)]
    try:
        found.start()
        yield found
    finally:
        found.kill_all()


@pytest.mark.slow
def test_the_log_buffer_of_a_removed_member_is_deleted_after_its_retention(neighbours: Cluster, tmp_path: Path) -> None:
    first, second, last = neighbours.members
    (rings,) = (tmp_path / "pmem").iterdir()
    with channel(first.endpoint) as to_first:
        stub = rpc_pb2_grpc.ClusterStub(to_first)
        members = stub.MemberList(rpc_pb2.MemberListRequest(), timeout=10).members
        assert last.stop() == 0
        gone = next(one.ID for one in members if one.name == last.name)
        stub.MemberRemove(rpc_pb2.MemberRemoveRequest(ID=gone), timeout=10)
    with channel(second.endpoint) as to_second:
        stub, local = rpc_pb2_grpc.ClusterStub(to_second), rpc_pb2.MemberListRequest(linearizable=False)
        wait_until("the removal on another member", lambda: len(stub.MemberList(local, timeout=10).members) == 2)
    assert second.stop() == 0
    second.start()
    wait_until("health", second.healthy)
    assert second.stop() == 0
    assert {one.name for one in rings.iterdir()} == {"1", "2", "3"}
    os.utime(rings / "3" / "removed", (0, 0))
    second.start()
    wait_until("health", second.healthy)
    assert "deleted the log buffer of a removed member" in second.log_text()
    assert {one.name for one in rings.iterdir()} == {"1", "2"}
