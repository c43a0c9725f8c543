"""A member that has not applied a change of users or roles must not let a call change the cluster."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from time import monotonic, sleep
from typing import Any
from unittest.mock import Mock, PropertyMock, patch

import grpc
import pytest
from raftkv_node.api.access import AUTHORIZED_AFTER_READ
from raftkv_node.api.errors import NO_LEADER, NOT_LEADER
from raftkv_node.api.methods import Method
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.services.admin import TokenFile
from raftkv_node.store.auth.sessions import hash_token
from raftkv_node.store.errors import PERMISSION, USER_EMPTY

from tests.support.server import users
from tests.support.server.processes import cluster
from tests.support.server.stepped_node import SteppedNode, stepped_node
from tests.support.server.tenants import certificate_of, headers

KEY, LEADER_KEY = {"key": b"k"}, {"leader": {"name": b"e", "key": b"e/1", "rev": 1, "lease": 1}}
CALLER_IN_ENTRY: dict[Method, dict[str, Any]] = {
    Method.PUT: KEY,
    Method.DELETE_RANGE: KEY,
    Method.TXN: {"success": [{"request_put": KEY}]},
    Method.COMPACT: {"revision": 1},
    Method.ALARM: {"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 1},
    Method.LEASE_GRANT: {"TTL": 60},
    Method.LEASE_REVOKE: {"ID": 1},
    Method.LOCK: {"name": b"l"},
    Method.UNLOCK: KEY,
    Method.CAMPAIGN: {"name": b"e"},
    Method.PROCLAIM: LEADER_KEY,
    Method.RESIGN: LEADER_KEY,
    Method.AUTH_ENABLE: {},
    Method.AUTH_DISABLE: {},
    Method.USER_ADD: {"name": "new", "options": {"no_password": True}},
    Method.USER_DELETE: {"name": "new"},
    Method.USER_CHANGE_PASSWORD: {"name": "root"},
    Method.USER_GRANT_ROLE: {"user": "root", "role": "root"},
    Method.USER_REVOKE_ROLE: {"name": "root", "role": "root"},
    Method.ROLE_ADD: {"name": "new"},
    Method.ROLE_DELETE: {"role": "new"},
    Method.ROLE_GRANT_PERMISSION: {"name": "root", "perm": KEY},
    Method.ROLE_REVOKE_PERMISSION: {"role": "root", **KEY},
}
"""Writes whose log entry names the caller. Every member authorizes them when it applies the entry."""
CHECKED_AFTER_READ: dict[Method, dict[str, Any]] = {
    Method.MEMBER_ADD: {"peerURLs": ["http://127.0.0.1:1"], "isLearner": True},
    Method.MEMBER_REMOVE: {"ID": 1},
    Method.MEMBER_PROMOTE: {"ID": 1},
    Method.MEMBER_UPDATE: {"ID": 1, "peerURLs": ["http://127.0.0.1:1"]},
    Method.MOVE_LEADER: {"targetID": 1},
    Method.ADD_MEMBER: {"identity": {"member_id": 1, "peer_url": "http://127.0.0.1:1", "disk_uuid": bytes(16)}},
    Method.REMOVE_MEMBER: {"member_id": 1},
    Method.SET_SETTINGS: {"settings": {"opened": True}},
    Method.RESTART_TICKET: {"member_id": 1},
    Method.FOLLOW: {},
    Method.SET_QUOTA: {"prefix": b"p", "max_keys": 1},
    Method.DELETE_QUOTA: {"prefix": b"p"},
    Method.SET_PASSWORD_ONLY: {"user": "root", "password_only": True},
}
"""Writes whose log entry names no caller. They are authorized after a linearizable read."""
CHECKED_ON_ARRIVAL = {
    "The leader rejects the renewals that an outdated member forwards": {Method.LEASE_KEEP_ALIVE},
    "They must work without a quorum": {Method.BOOTSTRAP, Method.JOIN, Method.RETIRE, Method.RESOLVE_DISPUTE},
}
WRITES = CALLER_IN_ENTRY | CHECKED_AFTER_READ
FORWARDED = (Method.MEMBER_ADD, Method.MEMBER_REMOVE, Method.MEMBER_PROMOTE, Method.MEMBER_UPDATE)
on_a_fake_engine = pytest.mark.interpreted("a fake engine")


def test_every_method_that_changes_state_is_classified() -> None:
    classified = [*CALLER_IN_ENTRY, *CHECKED_AFTER_READ, *set().union(*CHECKED_ON_ARRIVAL.values())]
    assert sorted(classified) == sorted(method for method in Method if method.writes)
    assert set(CHECKED_AFTER_READ) == AUTHORIZED_AFTER_READ


class Server:
    """A single member that serves calls, and that can leave committed entries unapplied."""

    def __init__(self, stepped: SteppedNode) -> None:
        self.node, self.member, self._stepped = stepped.node, stepped.member, stepped
        del self.node.frontend.kv.handle, self.node.calls._serve_each
        self._last_id = 0
        self.call(Method.ROLE_ADD, name="root")
        for name in ("root", "former"):
            self.call(Method.USER_ADD, name=name, options={"no_password": True})
            self.call(Method.USER_GRANT_ROLE, user=name, role="root")

    def send(self, method: Method, metadata: Any = None, **fields: Any) -> int:
        self._last_id += 1
        message = method.request(**fields).SerializeToString()
        self.node.calls.dispatch(Calls(method, [self._last_id], [message], monotonic(), metadata and [metadata]))
        return self._last_id

    def error_of(self, call_id: int) -> str:
        self.node.run(until=lambda: call_id in self._stepped.errors or call_id in self._stepped.engine.answers)
        return self._stepped.errors.get(call_id, "")

    def call(self, method: Method, metadata: Any = None, **fields: Any) -> None:
        assert not self.error_of(self.send(method, metadata, **fields))

    @contextmanager
    def outdated(self, method: Method, metadata: Any = None, **fields: Any) -> Iterator[None]:
        """Commits a call, but applies it only after the block and after ten further turns.

        The member also appends entries of its own, such as timestamps, which the call's read may have to wait for.
        """
        member, apply = self.member, self.member.applier.run
        self.node.run(until=lambda: member.is_published)
        with patch.object(member.applier, "run", lambda *arguments: not member.writes.pending and apply(*arguments)):
            self.send(method, metadata, **fields)
            self.node.run(until=lambda: member.writes.pending and member.raft.commit_index == member.raft.last_index)
            yield
            for _ in range(10):
                self.node.turn()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with stepped_node(tmp_path / "data", f"--auth-token={users.lasting_tokens(tmp_path / 'key')}") as stepped:
        yield Server(stepped)


@on_a_fake_engine
@pytest.mark.parametrize("change", ["auth enable", "user delete", "new password", "lasting token", "password only"])
def test_every_write_is_authorized_by_the_changes_that_were_committed_before_it(server: Server, change: str) -> None:
    if change == "auth enable":
        outdated, credentials = server.outdated(Method.AUTH_ENABLE), None
    elif change == "new password":
        server.call(Method.AUTH_ENABLE)
        server.member.store.accounts.sessions.begin(hash_token(b"old"), "former")
        outdated = server.outdated(Method.USER_CHANGE_PASSWORD, certificate_of("root"), name="former")
        credentials = headers({"token": b"old"})
    elif change == "lasting token":
        server.call(Method.AUTH_ENABLE)
        server.member.store.accounts.users["former"].password = b"hash"
        outdated = server.outdated(Method.USER_CHANGE_PASSWORD, certificate_of("root"), name="former")
        credentials = headers({"token": server.node._token_signer.sign_lasting("former", b"hash").encode()})
        assert server.node.user_of(credentials) == "former"
    elif change == "password only":
        server.call(Method.AUTH_ENABLE)
        outdated = server.outdated(Method.SET_PASSWORD_ONLY, certificate_of("root"), user="former", password_only=True)
        credentials = certificate_of("former")
    else:
        server.call(Method.AUTH_ENABLE)
        outdated = server.outdated(Method.USER_DELETE, certificate_of("root"), name="former")
        credentials = certificate_of("former")
    configuration = server.member.configuration
    with outdated:
        calls = {method: server.send(method, credentials, **fields) for method, fields in WRITES.items()}
    errors = {method.name: server.error_of(call_id) for method, call_id in calls.items()}
    denials = ("user name is empty", "permission denied", "invalid auth token", "revision of auth store is old")
    assert not {name: error for name, error in errors.items() if not error.endswith(denials)}
    assert (server.member.configuration, server.member.store.quotas.ordered) == (configuration, [])


@on_a_fake_engine
@pytest.mark.parametrize(("user", "expected"), [("", USER_EMPTY), ("nobody", PERMISSION)])
def test_an_outdated_leader_authorizes_a_forwarded_change_after_a_read(server: Server, user: str, expected) -> None:
    peers = server.member.peers
    with patch.object(peers, "respond") as respond:
        with server.outdated(Method.AUTH_ENABLE):
            for method in FORWARDED:
                message = method.request(**WRITES[method]).SerializeToString()
                peers.requests.append(Mock(method=method, message=message, user=user))
        server.node.run(until=lambda: respond.call_count == len(FORWARDED))
    assert all(expected.message in repr(call) for call in respond.call_args_list), respond.call_args_list


@on_a_fake_engine
def test_a_call_with_the_admin_token_or_one_that_needs_no_quorum_waits_for_no_read(
    server: Server, tmp_path: Path
) -> None:
    (tmp_path / "token").write_text("admin")
    with patch.object(server.member.reads, "add") as read:
        assert "no dispute" in server.error_of(server.send(Method.RESOLVE_DISPUTE))
        server.node.admin.token = server.node.services.auth_gate._admin_token = TokenFile(tmp_path / "token")
        server.call(Method.SET_QUOTA, headers({"authorization": b"Bearer admin"}), **WRITES[Method.SET_QUOTA])
    read.assert_not_called()


@on_a_fake_engine
def test_l5_no_user_becomes_password_only_before_the_upgrade_is_finalized(server: Server) -> None:
    with patch.object(type(server.member), "feature_level", PropertyMock(return_value=4)):
        error = server.error_of(server.send(Method.SET_PASSWORD_ONLY, **WRITES[Method.SET_PASSWORD_ONLY]))
    assert "finalize the upgrade" in error and not server.member.store.accounts.users["root"].password_only


@on_a_fake_engine
def test_a_member_without_a_leader_rejects_a_call_for_the_leader_at_once(server: Server) -> None:
    server.member.raft._become_follower(server.member.raft.term, 0)
    with patch.object(server.member.reads, "add") as read:
        calls = [server.send(method, **WRITES[method]) for method in (Method.MEMBER_REMOVE, Method.MOVE_LEADER)]
    read.assert_not_called()
    assert [server.error_of(call_id) for call_id in calls] == [NO_LEADER.message, NOT_LEADER.message]


@pytest.mark.slow
@pytest.mark.parametrize("is_lasting", [False, True])
def test_a_paused_follower_forwards_no_change_with_a_revoked_token(tmp_path: Path, is_lasting: bool) -> None:
    tokens = users.lasting_tokens(tmp_path / "key") if is_lasting else "simple"
    with cluster(tmp_path, 3, "disk", ("--bcrypt-cost=4", f"--auth-token={tokens}")) as running:
        leader = running.leader()
        paused, other = (one for one in running.members if one is not leader)
        root = users.enable(leader)
        old = root.at(paused)
        old.cluster.MemberList(rpc_pb2.MemberListRequest(linearizable=True))
        other_id = root.at(other).maintenance.Status(rpc_pb2.StatusRequest()).header.member_id
        lease = root.lease.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=600)).ID
        paused.signal(signal.SIGSTOP)
        root.auth.UserChangePassword(rpc_pb2.AuthUserChangePasswordRequest(name="root", password="new"))
        request = rpc_pb2.MemberUpdateRequest(ID=other_id, peerURLs=[other.peer_url])
        options: dict[str, Any] = {"timeout": users.SECONDS, "metadata": old.metadata}
        outcomes = [
            old.cluster.stub.MemberUpdate.future(request, **options).result,
            old.auth.stub.RoleAdd.future(rpc_pb2.AuthRoleAddRequest(name="new"), **options).result,
            old.lease.stub.LeaseRevoke.future(rpc_pb2.LeaseRevokeRequest(ID=lease), **options).result,
            old.lease.stub.LeaseKeepAlive(iter([rpc_pb2.LeaseKeepAliveRequest(ID=lease)]), **options).next,
        ]
        sleep(0.3)  # The calls must be in the socket before the member can apply the change.
        paused.signal(signal.SIGCONT)
        for outcome in outcomes:
            with pytest.raises(grpc.RpcError, match="invalid auth token"):
                outcome()


@pytest.mark.slow
def test_a_member_that_was_down_while_auth_was_enabled_rejects_an_anonymous_quota(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "disk", ("--bcrypt-cost=4",)) as running:
        leader = running.leader()
        away, other = (one for one in running.members if one is not leader)
        away.kill()
        root = users.enable(leader)
        for one in (leader, other):  # The restarted member must receive the call before it can catch up.
            one.signal(signal.SIGSTOP)
        away.start()
        anonymous = users.Client(away)
        admin = admin_pb2_grpc.AdminStub(anonymous.channel)
        admin.Describe(admin_pb2.DescribeRequest(), timeout=users.SECONDS, wait_for_ready=True)
        call = admin.SetQuota.future(admin_pb2.Quota(prefix=b"p", max_keys=1), timeout=users.SECONDS)
        admin.Describe(admin_pb2.DescribeRequest(), timeout=users.SECONDS)
        for one in (leader, other):
            one.signal(signal.SIGCONT)
        with pytest.raises(grpc.RpcError):  # On a slow host, the call may time out instead of being denied.
            call.result()
        running.wait_healthy()
        for key in (b"p1", b"p2"):
            root.kv.Put(rpc_pb2.PutRequest(key=key))
