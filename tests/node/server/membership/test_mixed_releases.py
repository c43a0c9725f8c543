"""Clusters of real processes in which some members imitate earlier releases."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from raftkv_node import __version__
from raftkv_node.adr.feature_level import read_feature_level
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.releases import BASE_LEVEL, FEATURE_LEVEL
from raftkv_node.server.runtime.conditions import LEVEL_TOO_LOW

from tests.support.polling import wait_until
from tests.support.server.force_new_cluster import get, put
from tests.support.server.processes import Cluster, NodeProcess, channel
from tools.releases import PREVIOUS

pytestmark = [pytest.mark.slow, pytest.mark.interpreted("the imitation replaces methods and constants")]

IMITATION = """
import sys
from raftkv_node.server.member import member
from raftkv_node.server.membership.feature_levels import FeatureLevels
from raftkv_node.server.peers import admission, hello
FeatureLevels.tick = FeatureLevels.check = lambda self, now: None
member.BASE_LEVEL, hello.OLDEST_PEER, admission.RAFTKV_VERSION = 0, (0, 0), sys.argv.pop(1)
member.FEATURE_LEVEL = admission.FEATURE_LEVEL = 4
from raftkv_node.cli import main
sys.exit(main())
"""
"""Reports another release and its level, accepts every peer, and serves at level 0 without raising it."""


class Member(NodeProcess):
    """A member that imitates `release`, unless that is empty."""

    release = ""

    def command(self) -> list[str]:
        command = super().command()
        return [sys.executable, "-c", IMITATION, self.release, *command[1:]] if self.release else command

    def restart(self, release: str = "") -> None:
        assert self.stop() == 0
        self.release = release
        self.start()


@pytest.fixture
def old(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Three members of the release in the parameter. They hold one key, and never finalize an upgrade."""
    made = Cluster(tmp_path, 3, None, ("--finalize-upgrade-after", "never"))
    made.members = [Member(one.name, one.folder, one.client_port, one.peer_port, one.arguments) for one in made.members]
    for member in made.members:
        member.release = request.param
    try:
        made.start()
        put(made.leader(), b"key", b"old")
        yield made
    finally:
        made.kill_all()


def levels(cluster: Cluster) -> set[float]:
    return {one.metric("raftkv_feature_level") for one in cluster.members}


@pytest.mark.parametrize("old", [PREVIOUS], indirect=True)
def test_l5_a_member_rejects_writes_below_the_base_level_and_raises_the_level_as_leader(old: Cluster) -> None:
    leader = old.leader()
    upgraded = next(one for one in old.members if one is not leader)
    upgraded.restart()
    wait_until("the reason", lambda: LEVEL_TOO_LOW in upgraded.get("/readyz?verbose")[1])
    assert "UPGRADE NOT FINALIZED" in upgraded.get("/health")[1]
    with channel(upgraded.endpoint) as connection, pytest.raises(grpc.RpcError, match=LEVEL_TOO_LOW):
        rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=b"key", value=b"early"), timeout=30)
    assert (get(upgraded, b"key"), levels(old)) == (b"old", {0})
    wait_until("the logged reason", lambda: upgraded.log_text().count(LEVEL_TOO_LOW) == 1)

    with channel(upgraded.endpoint) as connection:
        status = rpc_pb2_grpc.MaintenanceStub(connection).Status(rpc_pb2.StatusRequest(), timeout=10)
    assert list(status.errors) == [f"raftkv: {LEVEL_TOO_LOW}"]
    with channel(leader.endpoint) as connection:
        request = rpc_pb2.MoveLeaderRequest(targetID=status.header.member_id)
        rpc_pb2_grpc.MaintenanceStub(connection).MoveLeader(request, timeout=10)
    wait_until("the base level", lambda: upgraded.healthy() and levels(old) == {BASE_LEVEL})
    put(upgraded, b"key", b"new")
    wait_until("the recorded level (L6)", lambda: read_feature_level(upgraded.data_dir) == BASE_LEVEL)


@pytest.mark.parametrize("old", ["0.7.0"], indirect=True)
def test_l7_a_cluster_before_the_previous_release_is_upgraded_only_by_stopping_all_members(old: Cluster) -> None:
    mistaken, other, _ = old.members
    mistaken.restart()
    wait_until("the remedy", lambda: all("stop all members" in one.log_text() for one in (mistaken, other)))
    assert not mistaken.healthy()
    mistaken.restart("0.7.0")
    old.wait_healthy()
    assert levels(old) == {0}

    for member in old.members:
        assert member.stop() == 0
        member.release = ""
    old.start()
    wait_until("the base level", lambda: levels(old) == {BASE_LEVEL})
    assert get(mistaken, b"key") == b"old"
    with channel(other.endpoint) as connection:
        downgrade = rpc_pb2_grpc.MaintenanceStub(connection).Downgrade
        assert downgrade(rpc_pb2.DowngradeRequest(version=PREVIOUS), timeout=10).version == __version__
        with pytest.raises(grpc.RpcError, match="invalid downgrade target"):
            downgrade(rpc_pb2.DowngradeRequest(version="0.7.0"), timeout=10)


def test_l3_a_new_cluster_reaches_the_highest_feature_level_although_upgrades_are_held(tmp_path: Path) -> None:
    made = Cluster(tmp_path, 3, None, ("--finalize-upgrade-after", "never"))
    try:
        first = made.members[0]
        first.start()
        wait_until("a member that waits for the others", lambda: first.get("/metrics")[0] == 200)
        assert first.stop() == 0
        made.start()
        wait_until("the level", lambda: levels(made) == {FEATURE_LEVEL}, 10)
    finally:
        made.kill_all()
