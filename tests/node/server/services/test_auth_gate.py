"""Each call in a batch is authorized by its own token, even if other calls are rejected."""

from __future__ import annotations

from time import monotonic
from types import SimpleNamespace
from typing import Any, cast

import pytest
from raftkv_node import _engine
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.member.member import Member
from raftkv_node.server.services.auth_gate import CAPTURED_METADATA, HAS_LEADER, AuthGate
from raftkv_node.store.auth.sessions import hash_token
from raftkv_node.store.errors import EtcdError

from tests.support.server.stepped_node import SteppedNode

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
