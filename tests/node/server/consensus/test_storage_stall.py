"""Clusters in which data volumes stall while the log remains writable."""

from __future__ import annotations

import random
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.raft.messages import Message, MessageType
from raftkv_node.server.membership.leader_transfers import LeaderTransfers

from tests.support.polling import wait_until
from tests.support.server.fake_leader import TICK_SECONDS, Leader
from tests.support.server.force_new_cluster import get, put
from tests.support.server.processes import Cluster, NodeProcess, channel, cluster

STALLING = """
import os, sys, time
from raftkv_node.adr.ring_log import DrainedLog
from raftkv_node.launcher import main
from raftkv_node.store.backend.database import Backend

def stalling(function, marker=sys.argv.pop(1)):
    def wait_and_call(*arguments, **options):
        while os.path.exists(marker):
            time.sleep(0.05)
        return function(*arguments, **options)
    return wait_and_call

Backend._write, DrainedLog.drain = stalling(Backend._write), stalling(DrainedLog.drain)
sys.exit(main())
"""
VALUE = random.Random(1).randbytes(200_000)
PUTS = 250
"""Writes 50 MB, which is more than a stalled member may hold under the memory limit."""


class Stalling(NodeProcess):
    """A member whose backend and drain wait while the file `stall` exists."""

    def command(self) -> list[str]:
        return [sys.executable, "-c", STALLING, str(self.folder / "stall"), *super().command()[1:]]


@pytest.fixture(params=["disk", pytest.param("adr", marks=pytest.mark.long)])
def three(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    flags = ("--memory-limit=160Mi",) if request.param == "disk" else ("--adr-medium=local-disk",)
    with cluster(tmp_path, 3, request.param, flags, Stalling) as running:
        yield running


def status(member: NodeProcess) -> rpc_pb2.StatusResponse:
    with channel(member.endpoint) as connection:
        response: rpc_pb2.StatusResponse = rpc_pb2_grpc.MaintenanceStub(connection).Status(rpc_pb2.StatusRequest(), 30)
    return response


def write(member: NodeProcess, timeout_seconds: float, compare_fails: bool = False) -> None:
    request = rpc_pb2.TxnRequest(
        compare=[{"key": b"missing", "version": int(compare_fails)}],
        success=[{"request_put": {"key": b"large", "value": VALUE}}],
    )
    with channel(member.endpoint) as connection:
        for _ in range(PUTS):
            rpc_pb2_grpc.KVStub(connection).Txn(request, timeout_seconds)


@pytest.mark.slow
@pytest.mark.parametrize("compare_fails", [False, True], ids=["values stored", "nothing stored"])
def test_a_leader_with_a_stalled_disk_transfers_leadership_and_stops_accepting_entries(
    three: Cluster, compare_fails: bool
) -> None:
    """A restart loads all entries since the backend's last commit, including those that store nothing."""
    stalled = three.leader()
    follower = next(member for member in three.members if member is not stalled)
    (stalled.folder / "stall").touch()
    write(follower, 30, compare_fails)
    assert three.leader() is not stalled
    assert status(stalled).raftIndex < status(follower).raftIndex - PUTS // 4
    with channel(follower.endpoint) as connection:
        leases = rpc_pb2_grpc.LeaseStub(connection)
        leases.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=2), 30)
        wait_until("expiry", lambda: not leases.LeaseLeases(rpc_pb2.LeaseLeasesRequest(), 30).leases)
    put(follower, b"last", b"value")
    (stalled.folder / "stall").unlink()
    three.wait_healthy()
    assert get(stalled, b"last") == b"value"


@pytest.mark.long
def test_the_leader_does_not_change_if_the_disks_of_all_members_stall(three: Cluster) -> None:
    leader = three.leader()
    follower = next(member for member in three.members if member is not leader)
    term = status(leader).raftTerm
    for member in three.members:
        (member.folder / "stall").touch()
    with pytest.raises(grpc.RpcError):
        write(follower, 3)
    time.sleep(4)
    for member in three.members:
        (member.folder / "stall").unlink()
    put(follower, b"last", b"value")
    assert status(leader).raftTerm == term


@pytest.mark.parametrize(("stalled", "target"), [({2}, 3), ({3}, 2), ({2, 3}, 0)])
def test_leadership_is_not_transferred_to_a_stalled_voter(stalled: set[int], target: int) -> None:
    leader = Leader()
    leader.lead()
    transfers = LeaderTransfers(leader.raft, TICK_SECONDS)
    for _ in range(3):
        leader.tick()
        for voter in stalled:
            leader.raft.step(Message(MessageType.HEARTBEAT_RESPONSE, voter, 1, leader.raft.term, reason=1))
        transfers.tick({2, 3}, lambda: False, is_stalled=True)
    assert leader.raft.transferee == target
