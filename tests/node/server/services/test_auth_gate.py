"""Each call in a batch is authorized by its own token, even if other calls are rejected."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from time import monotonic
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest
from raftkv_node import _engine
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.member.member import Member
from raftkv_node.server.services.admin import TokenFile
from raftkv_node.server.services.auth_gate import CAPTURED_METADATA, HAS_LEADER, AuthGate
from raftkv_node.store.auth.sessions import encode_proof, hash_token
from raftkv_node.store.auth.state import AuthState
from raftkv_node.store.errors import (
    AUTH_OLD_REVISION,
    INVALID_AUTH_TOKEN,
    MALFORMED_REQUEST,
    PERMISSION,
    TOO_MANY_REQUESTS,
    USER_EMPTY,
    EtcdError,
)

from tests.support.server.stepped_node import SteppedNode
from tests.support.server.tenants import certificate_of, headers
from tests.support.store.auth import add_role, add_user, grant_role
from tests.support.store.driver import AsUser, Driver

TOKEN = CAPTURED_METADATA.index("token")


def metadata(token: bytes, *, needs_leader: bool = False) -> tuple[bytes | None, ...]:
    values: list[bytes | None] = [None] * len(CAPTURED_METADATA)
    values[TOKEN] = token
    values[HAS_LEADER] = b"true" if needs_leader else None
    return tuple(values)


@pytest.mark.slow
@pytest.mark.interpreted("a stand-in for the member")
@pytest.mark.parametrize(("is_learner", "leader_id"), [(False, 0), (True, 7), (True, 0)])
def test_rejecting_one_call_of_a_batch_does_not_mix_up_the_auth_tokens_of_the_other_calls(
    stepped: SteppedNode, monkeypatch: pytest.MonkeyPatch, is_learner: bool, leader_id: int
) -> None:
    monkeypatch.setattr(Member, "is_learner", is_learner)
    monkeypatch.setattr(stepped.node.member.raft, "leader_id", leader_id)
    stale, sure = (rpc_pb2.RangeRequest(key=b"k", serializable=one).SerializeToString() for one in (True, False))
    tokens: list[Any] = [metadata(b"root", needs_leader=True), metadata(b"ann"), metadata(b"bob")]
    stepped.node.calls.dispatch(Calls(Method.RANGE, [1, 2, 3], [sure, stale, stale], 0.0, tokens))
    (served,) = stepped.served
    assert list(stepped.errors) == [1]
    assert (served.call_ids, served.messages, served.metadata) == ([2, 3], [stale, stale], tokens[1:])


@pytest.mark.interpreted("a stand-in for the member")
@pytest.mark.parametrize("cause", ["password change", "expiry"])
def test_a_pending_read_fails_if_its_auth_token_expires_or_the_password_changes(cause: str) -> None:
    sessions = {hash_token(b"of ann"): "ann"}
    accounts = SimpleNamespace(
        revision=5, enabled=True, sessions=SimpleNamespace(now=1.0, user_of=lambda t: sessions.get(t, ""))
    )
    member = cast(Any, SimpleNamespace(store=SimpleNamespace(accounts=accounts)))
    auth_gate = AuthGate(member, cast(Any, None), cast(Any, None))
    (calls,) = auth_gate.identify(Calls(Method.RANGE, [7], [b""], 0.0, [metadata(b"of ann")]), cast(Any, None))
    look = calls.current_user_of
    assert look is not None
    assert look(7) == "ann"
    accounts.revision = 6
    assert look(7) == "ann", "another user was changed"
    sessions.clear()
    if cause == "password change":
        accounts.revision = 7
    else:
        accounts.revision, accounts.sessions.now = 5, 2.0
    with pytest.raises(EtcdError, match="invalid auth token"):
        look(7)


@pytest.mark.interpreted("a fake engine")
def test_a_call_that_is_cancelled_while_the_member_catches_up_is_not_served(stepped: SteppedNode) -> None:
    stepped.member.store.accounts.enabled = True
    stepped.node.calls.dispatch(Calls(Method.LOCK, [1, 2], [b"", b""], monotonic(), [metadata(b"unknown")] * 2))
    stepped.event(_engine.EV_CANCELLED, 1)
    stepped.member.store.accounts.enabled = False
    stepped.node.run(until=lambda: not stepped.member.reads.waiting)
    assert (stepped.served_ids, stepped.errors) == ([2], {})


@pytest.fixture
def driver(tmp_path: Path) -> Iterator[Driver]:
    """A store with auth enabled, in which the user `ann` has no role."""
    driver = Driver(tmp_path)
    driver.apply(add_user("root"), add_role("root"), grant_role("root", "root"), add_user("ann"))
    driver.apply(rpc_pb2.AuthEnableRequest())
    yield driver
    driver.store.close(commit=False)


@pytest.mark.parametrize(
    ("is_granted", "read_error", "expected"),
    [(False, None, PERMISSION), (True, None, None), (False, TOO_MANY_REQUESTS, TOO_MANY_REQUESTS)],
)
def test_a_denied_forwarded_call_is_authorized_again_after_the_member_catches_up(
    driver: Driver, is_granted: bool, read_error: EtcdError | None, expected: EtcdError | None
) -> None:
    member, done = Mock(store=driver.store), Mock()
    AuthGate(member, Mock(), Mock()).admit(Method.MEMBER_REMOVE, b"", "ann", 0.0, done)
    done.assert_not_called()
    if is_granted:
        driver.apply(AsUser("root"), grant_role("ann", "root"))
    member.reads.add.call_args.args[0](read_error)
    done.assert_called_once_with(expected)


def test_a_malformed_alarm_request_is_rejected(driver: Driver) -> None:
    member, done = Mock(store=driver.store), Mock()
    member.reads.add = lambda caught_up, _now: caught_up(None)
    AuthGate(member, Mock(), Mock()).admit(Method.ALARM, b"\xff", "ann", 0.0, done)
    done.assert_called_once_with(MALFORMED_REQUEST)


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_signed_token_with_a_newer_auth_revision_is_checked_only_after_the_member_catches_up(
    driver: Driver, is_deleted: bool
) -> None:
    member, resume = Mock(store=driver.store), Mock()
    gate = AuthGate(member, Mock(), Mock())
    proof = encode_proof("ann", driver.store.accounts.revision + 1)
    gate._signed_tokens = Mock(proof_of=lambda _token: proof)
    assert not gate.identify(Calls(Method.RANGE, [7], [b""], 0.0, [metadata(b"signed")]), resume)
    driver.apply(AsUser("root"), add_role("reader"))
    if is_deleted:
        driver.apply(AsUser("root"), rpc_pb2.AuthUserDeleteRequest(name="ann"))
    member.reads.add.call_args.args[0](None)
    assert [calls.user for calls in gate.identify(resume.call_args.args[0], resume)] == ([] if is_deleted else ["ann"])


ANN, UNKNOWN, ROOT = metadata(b"of ann"), metadata(b"unknown"), certificate_of("root")
ADMIN = headers({"authorization": b"Bearer admin"})


class Gate:
    """An auth gate with an admin token and a session of `ann`. Its linearizable reads finish immediately."""

    def __init__(self, driver: Driver, token_file: Path) -> None:
        token_file.write_text("admin")
        driver.store.accounts.sessions.begin(hash_token(b"of ann"), "ann")
        self.member = Mock(store=Mock(accounts=driver.store.accounts), config=Mock(operated=False))
        self.read_error: EtcdError | None = None
        self.member.reads.add.side_effect = lambda caught_up, *_, **__: caught_up(self.read_error)
        self._results: list[tuple[int, str | EtcdError]] = []
        self.auth = AuthGate(self.member, TokenFile(token_file), self._record)

    def _record(self, call_ids: Any, result: str | EtcdError) -> None:
        self._results += [(call_id, result) for call_id in call_ids]

    def _dispatch(self, batch: Calls) -> None:
        for calls in self.auth.identify(batch, self._dispatch):
            self._record(calls.call_ids, calls.user)

    def identify(self, method: Method, credentials: list[Any], messages: Any = None) -> list[str | EtcdError]:
        """Returns the user or the error of each call in a batch."""
        self._results, ids = [], list(range(len(credentials)))
        self._dispatch(Calls(method, ids, messages or [b""] * len(ids), 0.0, credentials if any(credentials) else None))
        return [result for _, result in sorted(self._results)]


@pytest.fixture
def gate(driver: Driver, tmp_path: Path) -> Gate:
    return Gate(driver, tmp_path / "admin-token")


def test_each_call_is_identified_by_its_own_credentials(gate: Gate) -> None:
    for method, credentials, expected in (
        (Method.RANGE, [None], [""]),
        (Method.RANGE, [UNKNOWN], [INVALID_AUTH_TOKEN]),
        (Method.RANGE, [ROOT, ANN, UNKNOWN, None, headers({})], ["root", "ann", INVALID_AUTH_TOKEN, "", ""]),
        (Method.RANGE, [headers({"authorization": b"Bearer of ann", ":common-name": b"root"})], ["ann"]),
        (Method.RANGE, [headers({"grpcgateway-accept": b"", ":common-name": b"root"})], [""]),
        (Method.RANGE, [ADMIN], [INVALID_AUTH_TOKEN]),
        (Method.AUTHENTICATE, [UNKNOWN], [""]),
        (Method.DEFRAGMENT, [ADMIN, ROOT, ANN, None], ["root", "root", PERMISSION, USER_EMPTY]),
        (Method.DESCRIBE, [ADMIN, ROOT, ANN], ["", "root", PERMISSION]),
    ):
        gate.member.reads.add.reset_mock()
        assert gate.identify(method, credentials) == expected
        assert gate.member.reads.add.called == any(isinstance(result, EtcdError) for result in expected)


def test_an_operator_managed_member_leaves_only_admin_calls_to_the_admin_service(gate: Gate) -> None:
    gate.member.config.operated = True
    assert gate.identify(Method.DESCRIBE, [ROOT, ANN]) == ["", ""]
    assert gate.identify(Method.USER_CHANGE_PASSWORD, [ADMIN, ANN]) == ["root", PERMISSION]


def test_listing_alarms_does_not_authorize_a_change_of_alarms_in_the_same_batch(gate: Gate) -> None:
    messages = [rpc_pb2.AlarmRequest(action=action).SerializeToString() for action in ("GET", "DEACTIVATE")]
    assert gate.identify(Method.ALARM, [ANN, ANN], messages) == ["ann", PERMISSION]


@pytest.mark.parametrize(("revision", "key_access"), [(1, AUTH_OLD_REVISION), (99, "ann")])
def test_only_key_access_is_denied_to_a_signed_token_with_an_old_revision(gate: Gate, revision, key_access) -> None:
    gate.auth._signed_tokens = Mock(proof_of=lambda _token: encode_proof("ann", revision))
    assert gate.identify(Method.RANGE, [ANN]) == [key_access]
    assert gate.identify(Method.STATUS, [ANN]) == ["ann"]


def test_a_pending_read_is_identified_again_after_a_snapshot_replaces_the_users(gate: Gate) -> None:
    (of_ann,), (anonymous,) = (
        gate.auth.identify(Calls(Method.RANGE, [7], [b""], 0.0, credentials), Mock()) for credentials in ([ANN], None)
    )
    gate.member.store.accounts = AuthState()
    assert anonymous.current_user_of(7) == ""
    with pytest.raises(EtcdError, match="invalid auth token"):
        of_ann.current_user_of(7)


def test_a_stream_opens_with_an_invalid_token_only_if_each_of_its_requests_is_authorized(gate: Gate) -> None:
    for method, credentials, read_error, expected in (
        (Method.SNAPSHOT, ROOT, TOO_MANY_REQUESTS, None),
        (Method.SNAPSHOT, ANN, None, PERMISSION),
        (Method.SNAPSHOT, UNKNOWN, None, INVALID_AUTH_TOKEN),
        (Method.OBSERVE, UNKNOWN, None, INVALID_AUTH_TOKEN),
        (Method.WATCH, UNKNOWN, None, None),
        (Method.WATCH, UNKNOWN, TOO_MANY_REQUESTS, TOO_MANY_REQUESTS),
    ):
        gate.read_error, done = read_error, Mock()
        gate.auth.open(method, credentials, 0.0, done)
        assert done.call_args.args[1] == expected, method


def test_credentials_are_ignored_while_auth_is_disabled(gate: Gate, driver: Driver) -> None:
    assert gate.auth.user_of(ROOT) == "root"
    driver.apply(AsUser("root"), rpc_pb2.AuthDisableRequest())
    assert gate.auth.user_of(ROOT) == ""
    assert gate.auth.refusal(Method.SNAPSHOT, UNKNOWN) is None
    gate.auth.admit(Method.LEASE_LEASES, b"", "", 0.0, done := Mock())
    done.assert_called_once_with(None)
    gate.member.reads.add.assert_not_called()
