"""Calls that are refused beside others take nothing of them along: each is judged by its own token."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.node.node import Node
from raftkv_node.server.node.unary_calls import UnaryDispatcher
from raftkv_node.server.services.auth_gate import CAPTURED_METADATA, HAS_LEADER, AuthGate, CallBatch
from raftkv_node.store.auth.sessions import hash_token
from raftkv_node.store.errors import EtcdError

TOKEN = CAPTURED_METADATA.index("token")


def metadata(token: bytes, *, needs_leader: bool = False) -> tuple[bytes | None, ...]:
    values: list[bytes | None] = [None] * len(CAPTURED_METADATA)
    values[TOKEN] = token
    values[HAS_LEADER] = b"true" if needs_leader else None
    return tuple(values)


def dispatch(*, is_learner: bool, leader_id: int) -> tuple[list[int], list[tuple[int, bytes, bytes]]]:
    """Of three calls of one turn, those of root are refused; who is refused, and what goes on: call, message, token."""
    refused: list[tuple[int, EtcdError]] = []
    went_on: list[tuple[int, bytes, bytes]] = []

    def auth_gate(_method: int, calls: list[int], messages: list[bytes], found: list[Any], _now: float) -> None:
        went_on.extend(zip(calls, messages, (one[TOKEN] for one in found), strict=True))

    node = cast(Any, object.__new__(Node))
    node.metrics, node.stopping = Metrics(), False
    node.config = SimpleNamespace(user_rate_limits={})
    node.member = SimpleNamespace(
        is_learner=is_learner,
        leader_id=leader_id,
        had_leader=True,  # before its first leader, a member lets such calls wait
        opened=True,
        awaits_auth=False,
        removed_from_cluster=False,
        feature_level=99,
        store=SimpleNamespace(accounts=SimpleNamespace(enabled=True), follows=False),
    )
    node.corruption = SimpleNamespace(may_serve=True)
    node.answers = SimpleNamespace(errors=refused.extend)
    node.auth_gate = SimpleNamespace(dispatch=auth_gate)
    stale, sure = (rpc_pb2.RangeRequest(key=b"k", serializable=one).SerializeToString() for one in (True, False))
    UnaryDispatcher(node).dispatch(
        int(Method.RANGE),
        [1, 2, 3],
        [sure, stale, stale],
        [metadata(b"root", needs_leader=True), metadata(b"ann"), metadata(b"bob")],
        0.0,
    )
    return [call for call, _ in refused], went_on


@pytest.mark.interpreted("a stand-in for the member")
@pytest.mark.parametrize(("is_learner", "leader_id"), [(False, 0), (True, 7), (True, 0)])
def test_a_call_goes_on_with_its_own_token_when_one_before_it_is_refused(is_learner: bool, leader_id: int) -> None:
    refused, went_on = dispatch(is_learner=is_learner, leader_id=leader_id)
    assert refused == [1]
    assert [(call, token) for call, _, token in went_on] == [(2, b"ann"), (3, b"bob")]


@pytest.mark.interpreted("a stand-in for the member")
def test_a_read_that_has_waited_for_the_quorum_is_that_of_whose_token_it_is_now() -> None:
    sessions = {hash_token(b"of ann"): "ann"}
    accounts = SimpleNamespace(
        revision=5, enabled=True, sessions=SimpleNamespace(user_of=lambda t: sessions.get(t, ""))
    )
    member = cast(Any, SimpleNamespace(store=SimpleNamespace(accounts=accounts)))
    auth_gate = AuthGate(member, cast(Any, None), cast(Any, None), cast(Any, None), cast(Any, None))
    calls = CallBatch(int(Method.RANGE))
    calls.add(7, b"", metadata(b"of ann"))
    look = auth_gate.current_user_of(calls, "ann")
    assert look(7) == "ann"
    accounts.revision = 6
    assert look(7) == "ann", "another user was changed"
    sessions.clear()  # her password was
    with pytest.raises(EtcdError, match="invalid auth token"):
        look(7)
