"""The Admin API as the operator uses it: Describe, Bootstrap, Join, AddMember, roles, Open, RemoveMember, Retire."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import grpc
import pytest
from raftkv_node.api.methods import Method
from raftkv_node.config.loading import parse_arguments
from raftkv_node.pb import admin_pb2, rpc_pb2, rpc_pb2_grpc
from raftkv_node.releases import FEATURE_LEVEL, FIRST_RELEASE
from raftkv_node.server.datadir import identity as identities
from raftkv_node.server.membership.members import encode_attributes
from raftkv_node.server.services.admin import AdminService, TokenFile
from raftkv_operator.clients.members import Channels
from raftkv_operator.observe.admin_types import DefragmentationState, NodeView

from tests.support.polling import wait_until
from tests.support.server.managed_members import CLUSTER_ID, TOKEN, Cluster, form, put, settings
from tests.support.server.processes import channel
from tests.support.server.users import Client, enable, refusal

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path, 3)
    for node in made.nodes:
        node.start()
    yield made
    for node in made.nodes:
        if node.running:
            node.kill()


def test_the_first_member_leads_without_waiting_for_an_election_timeout(tmp_path: Path) -> None:
    (node,) = (alone := Cluster(tmp_path, 1)).nodes
    node.arguments += ["--election-timeout", "50000"]
    node.start()
    try:
        node.call("Bootstrap", admin_pb2.BootstrapRequest(identity=node.identity(), settings=settings(1)))
        wait_until("a leader", lambda: alone.configuration() is not None, 25)
    finally:
        node.kill()


def test_l3_the_first_member_bootstraps_at_its_highest_feature_level(tmp_path: Path) -> None:
    """A later level change would invalidate the configuration that the operator has read, and force a retry."""
    (node,) = (alone := Cluster(tmp_path, 1)).nodes
    node.start()
    try:
        wished = settings(1)
        wished.feature_level = 7
        node.call("Bootstrap", admin_pb2.BootstrapRequest(identity=node.identity(), settings=wished))
        seen: list[Any] = []
        wait_until("a leader", lambda: bool(seen.append(alone.configuration()) or seen[-1]))
        assert (seen[-1].settings.feature_level, seen[-1].changing) == (FEATURE_LEVEL, False)
        alone.change("SetSettings", settings=settings(1, opened=True))
        described = node.describe()
        assert (described.feature_level, described.highest_feature_level) == (FEATURE_LEVEL, FEATURE_LEVEL)
        assert described.oldest_release == FIRST_RELEASE[FEATURE_LEVEL]
    finally:
        node.kill()


def test_a_member_rejects_clients_while_it_waits_for_a_bootstrap_or_join_call(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    described = node.describe()
    assert described.phase == admin_pb2.PHASE_WAITING
    assert (described.identity.number, described.host, described.identity.member_id) == (1, "host-0", 0)
    assert len(described.identity.disk_uuid) == 16
    with pytest.raises(grpc.RpcError) as refused:
        put(node, b"k", b"v")
    assert refused.value.code() == grpc.StatusCode.UNAVAILABLE
    assert node.get("/livez")[0] == 200
    assert node.get("/readyz")[0] == 503
    for token in ("", "wrong"):
        with pytest.raises(grpc.RpcError) as unknown:
            node.call("Describe", admin_pb2.DescribeRequest(), token)
        assert unknown.value.code() == grpc.StatusCode.UNAUTHENTICATED


def test_bootstrap_is_idempotent_across_restarts_and_rejects_a_mismatched_member_identity(cluster: Cluster) -> None:
    """M1: idempotent for the same content, refused for any other, kept over a restart."""
    node, other = cluster.nodes[:2]
    identity = node.identity()
    for wrong in (other.identity(), admin_pb2.Identity(cluster_id=1, number=1, disk_uuid=identity.disk_uuid)):
        with pytest.raises(grpc.RpcError) as refused:
            node.call("Bootstrap", admin_pb2.BootstrapRequest(identity=wrong, settings=settings(3)))
        assert refused.value.code() == grpc.StatusCode.FAILED_PRECONDITION
    request = admin_pb2.BootstrapRequest(identity=identity, settings=settings(3))
    node.call("Bootstrap", request)
    node.call("Bootstrap", request)
    assert node.stop() == 0
    node.start()
    node.call("Bootstrap", request)
    assert node.describe().identity.member_id == 0xA1
    with pytest.raises(grpc.RpcError) as refused:
        node.call("Join", admin_pb2.JoinRequest(identity=identity))
    assert refused.value.code() == grpc.StatusCode.FAILED_PRECONDITION
    with pytest.raises(grpc.RpcError) as closed:
        put(node, b"k", b"v")
    assert closed.value.code() == grpc.StatusCode.UNAVAILABLE
    assert node.describe().phase == admin_pb2.PHASE_LATCHED
    unreachable = other.identity()
    unreachable.peer_url = "nonsense"
    with pytest.raises(grpc.RpcError) as refused:
        node.call("AddMember", admin_pb2.AddMemberRequest(identity=unreachable))
    assert refused.value.code() == grpc.StatusCode.INVALID_ARGUMENT


def test_a_cluster_of_three_forms_scales_down_and_wipes_the_removed_members(cluster: Cluster) -> None:
    """M2, M7, M8, M9, M10: the full lifecycle of a member."""
    form(cluster)
    for node in cluster.nodes:
        wait_until(f"ready {node.name}", lambda node=node: node.get("/readyz")[0] == 200)  # type: ignore[misc]
    put(cluster.nodes[1], b"k", b"v")
    with channel(cluster.nodes[0].endpoint) as connection:
        members = rpc_pb2_grpc.ClusterStub(connection)
        for by_hand in (
            lambda: members.MemberAdd(rpc_pb2.MemberAddRequest(peerURLs=["http://x:1"], isLearner=True), timeout=10),
            lambda: members.MemberRemove(rpc_pb2.MemberRemoveRequest(ID=0xA0), timeout=10),
        ):
            with pytest.raises(grpc.RpcError) as owned:
                by_hand()
            assert owned.value.code() == grpc.StatusCode.FAILED_PRECONDITION
            assert "spec.replicas" in owned.value.details()
    configuration = cluster.configuration()
    leader = next(node for node in cluster.nodes if 0xA0 + node.number == configuration.leader_id)
    with pytest.raises(grpc.RpcError) as stale:
        leader.call(
            "SetSettings",
            admin_pb2.SetSettingsRequest(
                decided_at_index=configuration.configuration_index - 1, settings=settings(1, opened=True)
            ),
        )
    assert stale.value.code() == grpc.StatusCode.ABORTED
    leaving = [node for node in cluster.nodes if node is not leader]
    ids = tuple(0xA0 + node.number for node in leaving)
    cluster.change("SetSettings", settings=settings(1, opened=True, leaving=ids))
    cluster.settle({leader.number})
    for node in leaving:
        index = cluster.change("RemoveMember", member_id=0xA0 + node.number)
        node.call(
            "Retire",
            admin_pb2.RetireRequest(
                cluster_id=CLUSTER_ID,
                member_id=0xA0 + node.number,
                disk_uuid=node.describe().identity.disk_uuid,
                configuration_index=index,
            ),
        )
        assert node.wait() == 0
        assert not any(node.data_dir.iterdir())
        ring = Path(node.arguments[node.arguments.index("--adr-path") + 1])
        assert not [name for _, _, names in os.walk(ring) for name in names]
    assert sorted(cluster.configuration().removed) == sorted(ids)
    put(leader, b"k", b"w")


def test_a_wipe_that_was_interrupted_is_finished_at_the_next_start(cluster: Cluster) -> None:
    """M10: the wipe request is saved durably before any file is deleted."""
    node = cluster.nodes[0]
    node.call("Bootstrap", admin_pb2.BootstrapRequest(identity=node.identity(), settings=settings(1)))
    node.kill()
    identities.save(node.data_dir, replace(identities.load_or_format(node.data_dir, 0, ""), retired=True))
    node.start()
    assert node.wait() == 0
    assert not any(node.data_dir.iterdir())
    ring = Path(node.arguments[node.arguments.index("--adr-path") + 1])
    assert not [name for _, _, names in os.walk(ring) for name in names]


@pytest.mark.parametrize("is_replaced", [False, pytest.param(True, marks=pytest.mark.long)])
def test_d32_a_member_without_its_data_directory_wipes_only_its_log_buffer(tmp_path: Path, is_replaced: bool) -> None:
    (node,) = (alone := Cluster(tmp_path, 1)).nodes
    node.start()
    try:
        identity = node.identity()
        node.call("Bootstrap", admin_pb2.BootstrapRequest(identity=identity, settings=settings(1)))
        wait_until("a leader", lambda: alone.configuration() is not None)
        moved = node.data_dir.rename(tmp_path / "moved")
        wait_until("the report", lambda: "is now at" in node.describe().integrity.cannot_restart)
        shutil.copytree(moved, node.data_dir) if is_replaced else shutil.rmtree(moved)
        before = set(node.data_dir.rglob("*"))
        ids = {"cluster_id": CLUSTER_ID, "member_id": identity.member_id, "disk_uuid": identity.disk_uuid}
        node.call("Retire", admin_pb2.RetireRequest(**ids, cluster_deleted=True))
        assert (node.wait(), node.data_dir.exists(), set(node.data_dir.rglob("*"))) == (0, is_replaced, before)
        ring = Path(node.arguments[node.arguments.index("--adr-path") + 1])
        assert not [name for _, _, names in os.walk(ring) for name in names]
    finally:
        if node.running:
            node.kill()


def test_a_member_that_is_not_removed_is_not_wiped(cluster: Cluster) -> None:
    """M10."""
    form(cluster)
    node = cluster.nodes[2]
    described = node.describe()
    request = admin_pb2.RetireRequest(
        cluster_id=CLUSTER_ID, member_id=0xA3, disk_uuid=described.identity.disk_uuid, configuration_index=1
    )
    with pytest.raises(grpc.RpcError) as refused:
        node.call("Retire", request)
    assert refused.value.code() == grpc.StatusCode.FAILED_PRECONDITION
    request.cluster_deleted = True
    request.disk_uuid = bytes(16)
    with pytest.raises(grpc.RpcError):
        node.call("Retire", request)
    assert node.running


def ticket(cluster: Cluster, member_id: int, index: int | None = None) -> Any:
    """Requests a restart ticket from the current leader."""
    configuration = cluster.configuration()
    leader = next(node for node in cluster.nodes if 0xA0 + node.number == configuration.leader_id)
    decided = configuration.configuration_index if index is None else index
    return leader.call("RestartTicket", admin_pb2.RestartTicketRequest(member_id=member_id, decided_at_index=decided))


def granted(cluster: Cluster, member_id: int) -> Any:
    """Retries until a restart ticket is granted, and returns it."""
    found: list[Any] = []

    def attempt() -> bool:
        if cluster.configuration() is None:
            return False
        answer = ticket(cluster, member_id)
        found[:] = [answer] if answer.granted else []
        return bool(found)

    wait_until(f"ticket for {member_id:x}", attempt)
    return found[0]


def test_the_admin_token_authorizes_only_operator_calls_with_auth_enabled(cluster: Cluster) -> None:
    """The admin token is valid only for the operator's calls. The Admin API accepts no other token."""
    form(cluster)
    root = enable(cluster.nodes[0])
    configuration = cluster.configuration()
    cluster.change("SetSettings", settings=settings(5, opened=True))
    leader = next(node for node in cluster.nodes if 0xA0 + node.number == configuration.leader_id)
    heir = next(node for node in cluster.nodes if node is not leader)
    move = rpc_pb2.MoveLeaderRequest(targetID=0xA0 + heir.number)
    assert refusal(Client(leader).maintenance.MoveLeader, move)[0] == grpc.StatusCode.INVALID_ARGUMENT
    operator = Client(leader, TOKEN)
    with channel(leader.endpoint) as connection:
        rpc_pb2_grpc.MaintenanceStub(connection).MoveLeader(
            move, timeout=10, metadata=(("authorization", f"Bearer {TOKEN}"),)
        )
    wait_until("another leader", lambda: (cluster.configuration() or configuration).leader_id == 0xA0 + heir.number)
    for call, request in (
        (operator.kv.Range, rpc_pb2.RangeRequest(key=b"k")),
        (operator.maintenance.HashKV, rpc_pb2.HashKVRequest()),
    ):
        assert refusal(call, request)[0] == grpc.StatusCode.UNAUTHENTICATED
    with channel(heir.endpoint) as connection:  # Backups work even if the operator does not manage the users.
        call = rpc_pb2_grpc.MaintenanceStub(connection).Snapshot
        with pytest.raises(grpc.RpcError):
            list(call(rpc_pb2.SnapshotRequest(), timeout=30))
        saved = call(rpc_pb2.SnapshotRequest(), timeout=30, metadata=(("authorization", f"Bearer {TOKEN}"),))
        assert sum(len(one.blob) for one in saved) > 0
    with channel(heir.endpoint) as connection:  # Resets a lost root password.
        rpc_pb2_grpc.AuthStub(connection).UserChangePassword(
            rpc_pb2.AuthUserChangePasswordRequest(name="root", password="found"),
            timeout=10,
            metadata=(("authorization", f"Bearer {TOKEN}"),),
        )
    assert root.log_in("root", "found").auth.UserList(rpc_pb2.AuthUserListRequest()).users == ["root"]
    found = root.log_in("root", "found")
    for stopped in (True, False):
        view = asyncio.run(_stop_writes(heir.endpoint, stopped=stopped))
        assert (view.writes_stopped, heir.get("/readyz")[0]) == (stopped, 200), "reads continue"
        if stopped:
            assert refusal(found.kv.Put, rpc_pb2.PutRequest(key=b"k"))[1] == "etcdserver: corrupt cluster"
        else:
            assert found.kv.Put(rpc_pb2.PutRequest(key=b"k")).header.revision == view.revision + 1
    assert (
        refusal(Client(heir).maintenance.Defragment, rpc_pb2.DefragmentRequest())[0] == grpc.StatusCode.INVALID_ARGUMENT
    )
    state = asyncio.run(_defragment(heir.endpoint))
    assert state is not None and state.file_bytes and (state.active or state.finished_at) and not state.error
    for token in (root.token, "", "wrong"):
        code, text = refusal(heir.call, "Describe", admin_pb2.DescribeRequest(), token)
        assert (code, "--admin-token-file" in text) == (grpc.StatusCode.UNAUTHENTICATED, True)


async def _defragment(address: str) -> DefragmentationState | None:
    """Starts a defragmentation with the operator's client, and returns the state that it observes afterwards."""
    channels = Channels()
    client = channels.for_cluster(TOKEN)
    try:
        await client.defragment(address)
        return (await client.describe(address)).defragmentation
    finally:
        await channels.close()


async def _stop_writes(address: str, *, stopped: bool) -> NodeView:
    """Stops or resumes writes with the operator's client, and returns the observed state."""
    channels = Channels()
    client = channels.for_cluster(TOKEN)
    try:
        await client.stop_writes(address, stopped=stopped)
        return await client.describe(address)
    finally:
        await channels.close()


def test_m11_permission_to_restart_is_granted_to_one_member_at_a_time_even_across_a_leader_change(
    cluster: Cluster,
) -> None:
    form(cluster)
    configuration = cluster.configuration()
    leader = next(node for node in cluster.nodes if 0xA0 + node.number == configuration.leader_id)
    first, second = (node for node in cluster.nodes if node is not leader)
    with pytest.raises(grpc.RpcError) as stale:
        granted_index = configuration.configuration_index - 1
        wait_until("members are there", lambda: not ticket(cluster, 0xA0 + first.number, granted_index).reason)
    assert stale.value.code() == grpc.StatusCode.ABORTED
    with pytest.raises(grpc.RpcError) as elsewhere:
        first.call("RestartTicket", admin_pb2.RestartTicketRequest(member_id=0xA0 + second.number))
    assert elsewhere.value.code() == grpc.StatusCode.FAILED_PRECONDITION
    assert "is the leader" in ticket(cluster, 0xA0 + leader.number).reason
    leave = granted(cluster, 0xA0 + first.number)
    assert leave.valid_seconds < leave.hold_seconds
    assert not leave.sole_voter
    assert cluster.configuration().configuration_index == leave.configuration_index
    assert cluster.configuration().restart.member_id == 0xA0 + first.number
    assert "has a restart ticket" in ticket(cluster, 0xA0 + second.number).reason
    # The ticket survives a settings change and a leader change.
    cluster.change("SetSettings", settings=settings(5, opened=True))
    with channel(leader.endpoint) as connection:
        move = rpc_pb2.MoveLeaderRequest(targetID=0xA0 + second.number)
        rpc_pb2_grpc.MaintenanceStub(connection).MoveLeader(move, timeout=10)
    wait_until("another leader", lambda: (cluster.configuration() or configuration).leader_id == 0xA0 + second.number)
    wait_until(
        "a ticket that holds",
        lambda: "has a restart ticket" in ticket(cluster, 0xA0 + leader.number).reason,
        seconds=30,
    )
    assert first.stop() == 0
    assert "has a restart ticket" in ticket(cluster, 0xA0 + leader.number).reason
    first.start()
    again = granted(cluster, 0xA0 + leader.number)
    assert again.number == leave.number + 1


def test_the_lag_of_a_member_that_never_caught_up_is_reported_in_entries_but_not_in_milliseconds(
    cluster: Cluster,
) -> None:
    form(cluster)
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        identity = admin_pb2.Identity(member_id=99, number=99, disk_uuid=bytes(range(16)), peer_url=url)
        cluster.change("AddMember", identity=identity)
        added = next(state for state in cluster.configuration().members if state.identity.member_id == 99)
    assert not added.caught_up
    assert added.lag_entries > 0
    assert added.lag_milliseconds == 0


@pytest.mark.parametrize(
    ("operated", "fields", "error"),
    [
        (True, {}, ""),
        (False, {}, "standalone"),
        (True, {"cluster_id": 9}, "names another member"),
        (True, {"member_id": 9}, "names another member"),
        (True, {"configuration_index": 0}, "not known to be committed"),
    ],
)
def test_m10_retire_requires_a_managed_member_with_matching_ids_and_a_committed_removal(
    tmp_path: Path, operated: bool, fields: dict[str, int], error: str
) -> None:
    ids: dict[str, Any] = {"cluster_id": 1, "member_id": 2, "disk_uuid": bytes(16)}
    config = replace(parse_arguments(["--data-dir", str(tmp_path)], {}), operated=operated)
    node, call = Mock(config=config, identity=identities.Identity(**ids), member=None), Mock(method=Method.RETIRE)
    request = admin_pb2.RetireRequest(**{**ids, "configuration_index": 5, **fields})
    AdminService(node).dispatch(call, request.SerializeToString(), 0.0)
    assert node.retire.called == call.ok.called == (not error)
    if error:
        assert error in call.error.call_args.args[0].message


def test_the_cached_admin_token_is_rejected_after_its_file_is_deleted(tmp_path: Path) -> None:
    (path := tmp_path / "token").write_text("secret")
    token = TokenFile(path)
    assert token.has(b"Bearer secret")
    path.unlink()
    assert token.is_set and not token.has(b"Bearer secret")


@pytest.mark.parametrize(("operated", "opened", "error"), [(True, True, "cannot open"), (False, False, "standalone")])
def test_bootstrap_is_rejected_on_a_standalone_member_or_with_client_access_enabled(
    tmp_path: Path, operated: bool, opened: bool, error: str
) -> None:
    config = replace(parse_arguments(["--data-dir", str(tmp_path)], {}), operated=operated)
    node, call = Mock(config=config), Mock(method=Method.BOOTSTRAP)
    request = admin_pb2.BootstrapRequest(settings={"opened": opened})
    AdminService(node).dispatch(call, request.SerializeToString(), 0.0)
    assert error in call.error.call_args.args[0].message
    node.identity.issue.assert_not_called()


def test_add_member_rejects_the_disk_uuid_of_another_member(tmp_path: Path) -> None:
    node, call = Mock(config=parse_arguments(["--data-dir", str(tmp_path)], {})), Mock(method=Method.ADD_MEMBER)
    identity = admin_pb2.Identity(member_id=1, disk_uuid=b"d" * 16, peer_url="http://a:2380")
    node.member.configuration.members = {1: encode_attributes(identity)}
    identity.member_id = 2
    AdminService(node).dispatch(call, admin_pb2.AddMemberRequest(identity=identity).SerializeToString(), 0.0)
    assert "bound to another member" in call.error.call_args.args[0].message
    node.member.changes.propose.assert_not_called()
