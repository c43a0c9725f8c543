"""Removed members, stale disks and standby members, with real processes (M4, M5, M13, M15)."""

from __future__ import annotations

import shutil
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock, patch

import grpc
import pytest
from raftkv_node.adr.errors import EXIT_MISMATCH, EXIT_PROVEN_LOST
from raftkv_node.api.methods import Method
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.services.cluster import ClusterService

from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, NodeProcess, channel, cluster
from tests.support.server.reads import get

DISK = ("--minimum-durability", "process")
LOSES_FORWARDED_RESPONSES = """
import sys
from raftkv_node.server import lifecycle
from raftkv_node.server.peers.forwarded import PeerCall

PeerCall.ok = lambda *_: None
sys.exit(lifecycle.main(sys.argv[3:]))
"""


def put(node: NodeProcess, key: bytes, value: bytes) -> None:
    with channel(node.endpoint) as connection:
        request = rpc_pb2.PutRequest(key=key, value=value)
        rpc_pb2_grpc.KVStub(connection).Put(request, timeout=20, wait_for_ready=True)


def status(node: NodeProcess) -> rpc_pb2.StatusResponse:
    with channel(node.endpoint) as connection:
        stub = rpc_pb2_grpc.MaintenanceStub(connection)
        return stub.Status(rpc_pb2.StatusRequest(), timeout=20, wait_for_ready=True)


@pytest.mark.slow
def test_m4_a_member_removed_while_down_is_rejected_and_causes_no_election(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "disk", DISK) as under_test:
        leader = under_test.leader()
        away = next(one for one in under_test.members if one is not leader)
        gone = status(away).header.member_id
        away.kill()
        with channel(leader.endpoint) as connection:
            stub = rpc_pb2_grpc.ClusterStub(connection)
            stub.MemberRemove(rpc_pb2.MemberRemoveRequest(ID=gone), timeout=20)
        term = status(leader).raftTerm
        away.start()
        refused = f"member {gone:x} has been permanently removed from the cluster"
        for _ in range(2):
            wait_until("refusal", lambda: refused in away.log_text())
            for number in range(30):  # longer than several elections
                put(leader, b"k", b"%d" % number)
            assert status(leader).raftTerm == term
            assert leader.leads()
            away.kill()
            (away.folder / "log").unlink()
            away.start()
        wait_until("refusal once more", lambda: refused in away.log_text())
        assert away.get("/health")[0] != 200


def test_m4_a_removed_member_cancels_its_watches_and_exits(tmp_path: Path) -> None:
    """A removed member does not receive its removal entry, and learns of it when its peers reject it.

    Regression: its watchers waited forever, and it kept serving serializable reads. It must also exit, because clients
    send writes to every listening endpoint and do not retry rejected writes.
    """
    with cluster(tmp_path, 3, "disk", DISK) as under_test:
        leader = under_test.leader()
        gone = next(one for one in under_test.members if one is not leader)
        put(gone, b"k", b"1")
        ended: list[grpc.RpcError] = []

        def watch(ready: threading.Event) -> None:
            with channel(gone.endpoint) as connection:
                create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k"))
                hold = threading.Event()

                def requests() -> Iterator[rpc_pb2.WatchRequest]:
                    yield create
                    hold.wait(60)

                try:
                    for _ in rpc_pb2_grpc.WatchStub(connection).Watch(requests(), timeout=40):
                        ready.set()
                except grpc.RpcError as error:
                    ended.append(error)
                hold.set()

        ready = threading.Event()
        watcher = threading.Thread(target=watch, args=(ready,))
        watcher.start()
        assert ready.wait(20)
        with channel(gone.endpoint) as connection:  # The member still responds to its own removal.
            stub = rpc_pb2_grpc.ClusterStub(connection)
            remove = rpc_pb2.MemberRemoveRequest(ID=status(gone).header.member_id)
            assert len(stub.MemberRemove(remove, timeout=20).members) == 2
        put(leader, b"k", b"2")
        watcher.join(20)
        assert [error.details() for error in ended] == ["raftkv: this member was removed from the cluster"]
        assert gone.wait() == 0
        assert gone.log_text().count('stopping reason="removed from the cluster"') == 1
        assert get(leader, b"k") == b"2"


@pytest.mark.interpreted("replaces a method of the member")
def test_m4_a_member_confirms_its_own_removal_if_the_response_of_the_leader_is_lost(tmp_path: Path) -> None:
    """The leader closes the connection at its next tick, which can directly follow the response."""
    with (
        patch.object(NodeProcess, "command_prefix", lambda _: [sys.executable, "-c", LOSES_FORWARDED_RESPONSES]),
        cluster(tmp_path, 3, "disk", DISK) as under_test,
    ):
        leader = under_test.leader()
        gone, other = (one for one in under_test.members if one is not leader)
        with channel(gone.endpoint) as connection:
            remove = rpc_pb2.MemberRemoveRequest(ID=status(gone).header.member_id)
            response = rpc_pb2_grpc.ClusterStub(connection).MemberRemove(remove, timeout=20)
        assert {one.ID for one in response.members} == {status(one).header.member_id for one in (leader, other)}
        assert gone.wait() == 0


@pytest.mark.slow
def test_m5_m15_a_stale_copy_of_a_data_directory_taken_while_running_is_detected(tmp_path: Path) -> None:
    """In disk mode, the copy's next generation is valid, but the copy lacks acknowledged entries."""
    with cluster(tmp_path, 3, "disk", DISK) as under_test:
        leader = under_test.leader()
        copied = next(one for one in under_test.members if one is not leader)
        put(leader, b"k", b"1")
        assert get(copied, b"k") == b"1"
        shutil.copytree(copied.data_dir, tmp_path / "copy")
        for number in range(20):
            put(copied, b"k", b"later-%d" % number)
        copied.kill()
        shutil.rmtree(copied.data_dir)
        shutil.copytree(tmp_path / "copy", copied.data_dir)
        copied.start()
        assert copied.wait() in (EXIT_MISMATCH, EXIT_PROVEN_LOST), copied.log_text()
        put(leader, b"k", b"and on")


@pytest.mark.slow
def test_m5_a_restarted_member_waits_for_a_dead_voter_only_until_the_stale_disk_check_times_out(tmp_path: Path) -> None:
    """One of three members is permanently down. The others restart, and the cluster serves again."""
    with cluster(tmp_path, 3, "disk", (*DISK, "--newest-disk-patience", "2s")) as under_test:
        put(under_test.members[0], b"k", b"1")
        dead, restarted, other = under_test.members
        dead.kill()
        for one in (restarted, other):
            one.kill()
        for one in (restarted, other):
            one.start()
        wait_until("healthy members", lambda: restarted.healthy() and other.healthy())
        assert get(restarted, b"k") == b"1"
        assert "timed out waiting for unreachable voters" in restarted.log_text()


@pytest.mark.slow
def test_m5_a_restarted_member_waits_for_a_quorum_of_peers_if_the_stale_disk_check_has_no_timeout(
    tmp_path: Path,
) -> None:
    with cluster(tmp_path, 3, "disk", (*DISK, "--newest-disk-patience", "0s")) as under_test:
        put(under_test.members[0], b"k", b"1")
        dead, restarted, other = under_test.members
        for one in under_test.members:
            one.kill()
        for one in (restarted, other):
            one.start()
        wait_until("linked members", lambda: restarted.log_text().count("peer link is up") > 2)
        assert all(one.log_text().count("member is participating in consensus") == 1 for one in (restarted, other)), (
            "only at their first start"
        )
        dead.start()
        under_test.wait_healthy()
        assert get(restarted, b"k") == b"1"


def operated(root: Path, cluster_of: Cluster) -> list[NodeProcess]:
    """Starts two operator-managed members that will become a voter and a standby."""
    token = root / "token"
    token.write_text("t")
    for number, node in enumerate(cluster_of.members, 1):
        node.arguments = ["--operated", "--number", str(number), "--admin-token-file", str(token), *DISK]
        node.start()
    return cluster_of.members


def admin(node: NodeProcess, name: str, request: object) -> admin_pb2.GetConfigurationResponse:
    with channel(node.endpoint) as connection:
        stub = admin_pb2_grpc.AdminStub(connection)
        answer = getattr(stub, name)(
            request, timeout=30, metadata=(("authorization", "Bearer t"),), wait_for_ready=True
        )
        assert not isinstance(answer, grpc.RpcError)
        return answer  # type: ignore[no-any-return]


def identity(node: NodeProcess, number: int) -> admin_pb2.Identity:
    shown = admin(node, "Describe", admin_pb2.DescribeRequest()).identity  # type: ignore[attr-defined]
    return admin_pb2.Identity(
        cluster_id=0xC1, member_id=0xA0 + number, number=number, disk_uuid=shown.disk_uuid, name=node.name,
        peer_url=node.peer_url, client_urls=[f"http://{node.endpoint}"],
    )  # fmt: skip


@pytest.mark.slow
def test_m13_a_standby_serves_reads_and_watches_and_forwards_writes(tmp_path: Path) -> None:
    made = Cluster(tmp_path, 2, None)
    try:
        voter, standby = operated(tmp_path, made)
        wanted = admin_pb2.Settings(replicas=2, max_voters=1)
        first, second = identity(voter, 1), identity(standby, 2)
        admin(voter, "Bootstrap", admin_pb2.BootstrapRequest(identity=first, settings=wanted))
        wait_until("leader", lambda: bool(described(voter).leader_id))
        change(voter, "AddMember", identity=second)
        admin(standby, "Join", admin_pb2.JoinRequest(identity=second, peers=[first]))
        wanted.opened = True
        change(voter, "SetSettings", settings=wanted)
        wait_until("ready standby", lambda: standby.get("/readyz")[0] == 200)
        assert described(standby).role == admin_pb2.ROLE_STANDBY
        put(standby, b"k", b"forwarded")
        assert get(standby, b"k") == b"forwarded"
        assert get(standby, b"k", serializable=True) == b"forwarded"
        assert not status(standby).isLearner, "clients must see a standby as a regular member"
        with channel(standby.endpoint) as connection:
            read = threading.Event()
            events = rpc_pb2_grpc.WatchStub(connection).Watch(watch(b"k", read), timeout=30)
            assert next(events).created
            assert next(events).events[0].kv.value == b"forwarded"
            read.set()
        # The standby is not part of the quorum, so the voter continues without it.
        standby.kill()
        put(voter, b"k", b"without")
        assert get(voter, b"k") == b"without"
    finally:
        made.kill_all()


def watch(key: bytes, until: threading.Event) -> Iterator[rpc_pb2.WatchRequest]:
    """Requests a watch from revision 1, and keeps the stream open."""
    yield rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=key, start_revision=1))
    until.wait(60)


def described(node: NodeProcess) -> admin_pb2.DescribeResponse:
    return admin(node, "Describe", admin_pb2.DescribeRequest())  # type: ignore[return-value]


def change(leader: NodeProcess, name: str, **fields: object) -> None:
    """Requests a change at the current configuration index, and retries until the leader accepts it."""

    def attempt() -> bool:
        try:
            index = admin(leader, "GetConfiguration", admin_pb2.GetConfigurationRequest()).configuration_index
            admin(leader, name, getattr(admin_pb2, f"{name}Request")(decided_at_index=index, **fields))
        except grpc.RpcError as error:
            assert error.code() != grpc.StatusCode.INVALID_ARGUMENT, error
            return False
        return True

    wait_until(name, attempt)


@pytest.mark.parametrize("method", [Method.MEMBER_ADD, Method.MEMBER_REMOVE, Method.MEMBER_UPDATE])
def test_m7_an_operator_managed_cluster_rejects_membership_changes_through_the_etcd_api(method: Method) -> None:
    member, call = Mock(), Mock(method=method)
    ClusterService(Mock(operated=True), member).dispatch(call, b"", 0.0)
    assert "the operator" in call.error.call_args.args[0].message
    member.changes.propose.assert_not_called()
