"""A cluster that the operator has not opened yet admits only the operator's Auth calls (M2)."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from raftkv_node.pb import admin_pb2, rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.member.member import Member
from raftkv_node.server.membership.members import bootstrap_configuration

from tests.support.polling import wait_until
from tests.support.server.managed_members import TOKEN, Cluster, put, settings
from tests.support.server.processes import START_SECONDS, channel


@pytest.mark.slow
def test_only_the_operator_can_set_up_users_before_the_cluster_accepts_clients(tmp_path: Path) -> None:
    (node,) = (cluster := Cluster(tmp_path, 1)).nodes
    node.start()
    try:
        node.call("Bootstrap", admin_pb2.BootstrapRequest(identity=node.identity(), settings=settings(1)))
        wait_until("a leader", lambda: cluster.configuration() is not None)
        with channel(node.endpoint) as connection:
            auth: Any = rpc_pb2_grpc.AuthStub(connection)
            for call, request in (
                (auth.UserAdd, rpc_pb2.AuthUserAddRequest(name="root", password="secret")),
                (auth.UserGrantRole, rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root")),
                (auth.AuthEnable, rpc_pb2.AuthEnableRequest()),
                (auth.Authenticate, rpc_pb2.AuthenticateRequest(name="root", password="secret")),
            ):
                for metadata in ([], [("authorization", "Bearer wrong")]):
                    with pytest.raises(grpc.RpcError, match="not open to clients"):
                        call(request, metadata=metadata, timeout=START_SECONDS)
                call(request, metadata=[("authorization", f"Bearer {TOKEN}")], timeout=START_SECONDS)
        cluster.change("SetSettings", settings=settings(1, opened=True))
        wait_until("an open cluster", lambda: node.describe().phase == admin_pb2.PHASE_OPENED)
        with pytest.raises(grpc.RpcError, match="user name is empty"):
            put(node, b"a", b"b")
    finally:
        node.kill()


@pytest.mark.interpreted
def test_a_member_rejects_clients_until_it_applies_the_log_entry_that_enables_client_access() -> None:
    identity = admin_pb2.Identity(member_id=1)
    closed, opened = (bootstrap_configuration(identity, settings(1, opened=value)) for value in (False, True))
    member: Any = Member.__new__(Member)
    member._opened, member._initial_configuration = False, closed.encode()
    member.config, member.raft = SimpleNamespace(operated=True), SimpleNamespace(configuration=opened)
    for applied, expected in ((b"", False), (closed.encode(), False), (opened.encode(), True)):
        member.store = SimpleNamespace(configuration=applied, revision=1)
        assert member.opened == expected
