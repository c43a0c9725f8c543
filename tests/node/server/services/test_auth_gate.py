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
from raftkv_node.server.services.auth_gate import CAPTURED_METADATA, HAS_LEADER, AuthGate
from raftkv_node.store.auth.sessions import encode_proof, hash_token
from raftkv_node.store.errors import MALFORMED_REQUEST, PERMISSION, TOO_MANY_REQUESTS, EtcdError

from tests.support.server.stepped_node import SteppedNode
from tests.support.store.auth import add_role, add_user, grant_role
from tests.support.store.driver import AsUser, Driver

TOKEN = CAPTURED_METADATA.index("token")


def metadata(token: bytes, *, needs_leader: bool = False) -> tuple[bytes | None, ...]:
    values: list[bytes | None] = [None] * len(CAPTURED_METADATA)
    values[TOKEN] = token
    values[HAS_LEADER] = b"true" if needs_leader else None
    return tuple(values)


@pytest.mark.interpreted("a stand-in for the member")
@pytest.mark.parametrize(("is_learner", "leader_id"), [(False, 0), (True, 7), (True, 0)])
def test_rejecting_one_call_of_a_batch_does_not_mix_up_the_auth_tokens_of_the_other_calls(
    stepped: SteppedNode, monkeypatch: pytest.MonkeyPatch, is_learner: bool, leader_id: int
) -> None:
    monkeypatch.setattr(Member, "is_learner", is_learner)
    monkeypatch.setattr(Member, "leader_id", leader_id)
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
