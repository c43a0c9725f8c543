"""The callers that may use the Admin API, and the states in which a member requires the admin token."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import grpc
import pytest
from raftkv_node.api.methods import Method
from raftkv_node.config.loading import parse_arguments
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, auth_pb2
from raftkv_node.raft.configuration import Configuration
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.member.member import Member
from raftkv_node.server.membership.members import encode_settings
from raftkv_node.server.repair_mode.offline_responder import OfflineResponder
from raftkv_node.server.runtime.conditions import WRITE_NOT_ACCEPTED
from raftkv_node.server.runtime.faults import DAMAGED
from raftkv_node.server.services.admin import NO_TOKEN, AdminService, TokenFile
from raftkv_node.store.auth.state import AuthState
from raftkv_node.store.errors import MALFORMED_REQUEST

from tests.support.polling import wait_until
from tests.support.server.processes import cluster
from tests.support.server.single_member import Engine
from tests.support.server.stepped_node import SteppedNode
from tests.support.server.tenants import headers
from tests.support.server.users import enable

ADMIN, WRONG = (headers({"authorization": b"Bearer " + token}) for token in (b"secret", b"wrong"))
CALLERS = {
    "admin token": ("", b"Bearer secret"),
    "wrong token": ("", b"Bearer wrong"),
    "anonymous": ("", None),
    "root": ("root", None),
    "ann": ("ann", None),
}


@pytest.fixture
def config(tmp_path: Path) -> NodeConfig:
    (tmp_path / "token").write_text("secret")
    return parse_arguments([f"--data-dir={tmp_path}", f"--admin-token-file={tmp_path / 'token'}"], {})


@pytest.mark.parametrize(
    ("state", "settings", "allowed"),
    [
        ("no identity", {}, ["admin token"]),
        ("auth disabled", {}, ["admin token"]),
        ("auth disabled", {"admin_token_file": None}, list(CALLERS)),
        ("auth enabled", {}, ["admin token", "root"]),
        ("auth enabled", {"admin_token_file": None}, ["root"]),
        ("auth enabled", {"operated": True}, ["admin token"]),
    ],
)
def test_an_admin_call_requires_the_token_or_root_on_a_standalone_member(config, state, settings, allowed) -> None:
    accounts = AuthState()
    accounts.enabled = state == "auth enabled"
    accounts.users.update(root=auth_pb2.User(roles=["root"]), ann=auth_pb2.User())
    member = None if state == "no identity" else Mock(store=Mock(accounts=accounts))
    service = AdminService(Mock(config=replace(config, **settings), member=member))
    for caller, (user, authorization) in CALLERS.items():
        call = Mock(method=Method.DESCRIBE, user=user)
        service.handle(call, b"\xff", authorization, 0.0)  # Only an authorized request is decoded.
        call.error.assert_called_once_with(MALFORMED_REQUEST if caller in allowed else NO_TOKEN)


def test_a_rejected_admin_call_names_an_unreadable_token_file_until_the_file_is_back(config: NodeConfig) -> None:
    service = AdminService(Mock(config=config, member=None))

    def error_for(authorization: bytes):
        call = Mock(method=Method.DESCRIBE)
        service.handle(call, b"\xff", authorization, 0.0)
        return call.error.call_args.args[0]

    config.admin_token_file.unlink()
    error = error_for(b"Bearer secret")
    assert error.grpc_code == NO_TOKEN.grpc_code
    assert error.message.startswith(NO_TOKEN.message) and "cannot read that file: No such file" in error.message
    config.admin_token_file.write_text("secret")
    assert (error_for(b"Bearer secret"), error_for(b"Bearer wrong")) == (MALFORMED_REQUEST, NO_TOKEN)


def test_a_member_with_auth_logs_an_unreadable_token_file_once(tmp_path: Path) -> None:
    (path := tmp_path / "token").write_text("secret")
    with cluster(tmp_path, 1, "disk", (f"--admin-token-file={path}",)) as running:
        (member,) = running.members
        with enable(member).channel as connection:
            admin = admin_pb2_grpc.AdminStub(connection)
            options = {"metadata": [("authorization", "Bearer secret")], "timeout": 30}
            path.unlink()
            for _ in range(3):
                with pytest.raises(grpc.RpcError, match="UNAUTHENTICATED"):
                    admin.Describe(admin_pb2.DescribeRequest(), **options)
            path.write_text("secret")
            assert admin.Describe(admin_pb2.DescribeRequest(), **options).leader_id
        wait_until("warning", lambda: f"{path}: No such file" in member.log_text())
        assert member.log_text().count("cannot read the admin token file") == 1


def test_a_member_in_repair_mode_answers_only_describe_with_the_admin_token(config: NodeConfig) -> None:
    calls = [(Method.DESCRIBE, [1, 2, 3], [b""] * 3, [ADMIN, WRONG, None]), (Method.PUT, [4], [b""], [ADMIN])]
    engine = Engine()
    engine.poll = lambda _seconds: Mock(unary=calls, events=[])
    OfflineResponder(config, Identity(bytes(16)), engine, lambda _: admin_pb2.Integrity(), Mock(), Mock()).poll()
    assert list(engine.answers) == [1]
    assert engine.errors == {2: DAMAGED.message, 3: DAMAGED.message, 4: WRITE_NOT_ACCEPTED.message}


@pytest.mark.interpreted("a fake engine")
def test_m2_a_cluster_that_awaits_auth_admits_only_the_admin_token(
    stepped: SteppedNode, config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = stepped.node
    node.config, node.admin_token = replace(node.config, operated=True), TokenFile(config.admin_token_file)
    for awaits_auth, enabled, admitted in ((False, False, [1, 2, 3]), (True, False, [1]), (True, True, [1, 2, 3])):
        encoded = Configuration(settings=encode_settings(admin_pb2.Settings(awaits_auth=awaits_auth))).encode()
        monkeypatch.setattr(Member, "applied_configuration", encoded)
        stepped.member.store.accounts.enabled = enabled
        node.calls.availability.admit(calls := Calls(Method.RANGE, [1, 2, 3], [b""] * 3, 0.0, [ADMIN, WRONG, None]))
        assert calls.call_ids == admitted
