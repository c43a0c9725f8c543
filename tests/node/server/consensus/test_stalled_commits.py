"""`/health`, the metrics and Describe report commits that wait for stalled disks."""

from __future__ import annotations

import os
from pathlib import Path

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_playground.page.faults import Disks

from tests.support.polling import wait_until
from tests.support.server.force_new_cluster import put
from tests.support.server.processes import NodeProcess, channel, cluster

pytestmark = pytest.mark.slow
STEADY_LEADER = ("--heartbeat-interval=200", "--election-timeout=2000")
UNAFFECTED = ("/livez", "/readyz", "/health?serializable=true", "/health?exclude=DISK_STALLED")


class Stalling(NodeProcess):
    """A member whose disk stalls as it does in the playground."""

    def command_prefix(self) -> list[str]:
        self.disk = Disks(self.folder)
        return ["env", *(f"{name}={value}" for name, value in self.disk.variables(os.environ).items())]


@pytest.mark.parametrize(
    ("size", "positions"),
    [
        pytest.param(1, (0,), id="the only member"),
        pytest.param(3, (0, 1, 2), id="all", marks=pytest.mark.long),
        pytest.param(3, (1, 2), id="both followers", marks=pytest.mark.long),
        pytest.param(3, (0, 1), id="the leader and a follower", marks=pytest.mark.long),
    ],
)
def test_health_fails_on_every_member_while_stalled_disks_block_commits(
    tmp_path: Path, size: int, positions: tuple[int, ...]
) -> None:
    with cluster(tmp_path, size, "disk", STEADY_LEADER, Stalling) as running:
        leader = running.leader()
        members = sorted(running.members, key=lambda member: member is not leader)
        stalled = [members[position] for position in positions]
        for member in stalled:
            member.disk.stall(on=True)
        with channel(leader.endpoint) as connection, pytest.raises(grpc.RpcError):
            rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=b"waits"), 3)
        for member in members:
            wait_until("the alarm", lambda member=member: "ALARM DISK_STALLED" in member.get("/health")[1])
            assert [member.get(path)[0] for path in ("/health", *UNAFFECTED)] == [503, 200, 200, 200, 200]
            report = member.describe()
            assert report.commits_stalled and member.metric("raftkv_commits_stalled")
            assert report.blocked_by_disk == member.metric("raftkv_blocked_by_disk") == (member in stalled)
        for member in stalled:
            member.disk.stall(on=False)
        running.wait_healthy()
        put(leader, b"resumed", b"")


@pytest.mark.parametrize(
    ("size", "mode", "role"),
    [
        pytest.param(1, "adr", "leader", marks=pytest.mark.long),
        pytest.param(3, "disk", "leader", marks=pytest.mark.long),
        pytest.param(3, "disk", "follower", marks=pytest.mark.long),
    ],
)
def test_a_member_that_serves_writes_despite_its_stalled_disk_stays_healthy(
    tmp_path: Path, size: int, mode: str, role: str
) -> None:
    with cluster(tmp_path, size, mode, STEADY_LEADER, Stalling) as running:
        leader = running.leader()
        stalled = next(member for member in running.members if (member is leader) == (role == "leader"))
        stalled.disk.stall(on=True)
        put(stalled, b"first", b"")
        wait_until("a long stall", lambda: stalled.metric("adr_drain_lag_seconds") > 6)
        assert all(member.healthy() for member in running.members)
        assert stalled.describe().blocked_by_disk == (mode == "disk")
        put(stalled, b"second", b"")
