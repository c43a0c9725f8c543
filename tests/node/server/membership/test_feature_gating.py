"""L5: what needs a later feature level than the cluster's is neither answered nor proposed."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
from raftkv_node.api import methods
from raftkv_node.api.methods import ALWAYS_SERVED, BY_NUMBER, Method
from raftkv_node.releases import FEATURE_LEVEL
from raftkv_node.server.member.failure import Failure
from raftkv_node.server.member.proposer import check_level
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.node import unary_calls
from raftkv_node.server.node.node import Node
from raftkv_node.store import commands
from raftkv_node.store.errors import FAILED_PRECONDITION, EtcdError

REFUSAL = EtcdError(FAILED_PRECONDITION, "member 2 runs release 0.1.0")
GATED_ADMIN_METHODS = (Method.FOLLOW, Method.READ_LOG, Method.SET_QUOTA, Method.DELETE_QUOTA)


def test_l5_this_release_can_do_all_that_it_has() -> None:
    assert methods.HIGHEST_LEVEL <= FEATURE_LEVEL and commands.HIGHEST_LEVEL <= FEATURE_LEVEL
    gated = {BY_NUMBER[number] for number in ALWAYS_SERVED if BY_NUMBER[number].level}
    assert gated == set(GATED_ADMIN_METHODS), "the others are answered without a cluster"


def test_l5_what_0_1_0_knows_needs_nothing() -> None:
    """Its members stop at any other kind."""
    assert [kind for kind, level in commands.LEVELS.items() if level == 0] == [1, 2, 3, 4, 5]
    assert commands.level_of(bytes((commands.PUT, commands.TXN, commands.PUT))) == 0
    assert commands.level_of(bytes((commands.PUT, commands.LEASE_REVOKE))) == 1
    assert commands.level_of(b"") == 0


def test_l5_a_member_that_would_propose_too_early_ends() -> None:
    check_level(bytes((commands.PUT,)), 0)
    with pytest.raises(Failure, match="L5_NOTHING_EARLY: a command requires feature level 1, but the cluster is at 0"):
        check_level(bytes((commands.PUT, commands.LEASE_GRANT)), 0)


class Early:
    """A node whose cluster is at level 0, and MemberList a call of level 1."""

    def __init__(self) -> None:
        self.refused: list[tuple[int, EtcdError]] = []
        self.served: list[bytes] = []
        self.member = SimpleNamespace(
            is_learner=False,
            opened=True,
            awaits_auth=False,
            removed_from_cluster=False,
            feature_level=0,
            level_may_rise=True,
            feature_level_error=lambda _rpc, _level: REFUSAL,
            store=SimpleNamespace(accounts=SimpleNamespace(enabled=False), follows=False),
        )
        self.node = cast(Any, object.__new__(Node))
        self.node.metrics, self.node.member, self.node.stopping = Metrics(), self.member, False
        self.node.config = SimpleNamespace(request_timeout_seconds=7.0, user_rate_limits={}, memory_limit=0)
        self.calls = unary_calls.UnaryDispatcher(self.node)
        self.node.auth_gate = SimpleNamespace(waiting=0)
        self.node.corruption = SimpleNamespace(may_serve=True)
        self.node.passwords = SimpleNamespace(cancel=lambda _call_ids: None)
        self.node.answers = SimpleNamespace(errors=self.refused.extend)
        cluster: Any = SimpleNamespace(dispatch=lambda _call, message, _now: self.served.append(message))
        self.calls.services = {Method.MEMBER_LIST: cluster}
        self.node.admin = SimpleNamespace(handle=lambda _call, message, _token, _now: self.served.append(message))

    def call(self, call_id: int, came: float, method: Method = Method.MEMBER_LIST) -> None:
        self.calls.dispatch(int(method), [call_id], [b"request"], None, came)


@pytest.fixture
def early(monkeypatch: pytest.MonkeyPatch) -> Early:
    monkeypatch.setattr(Method.MEMBER_LIST, "level", 1)
    monkeypatch.setattr(unary_calls, "monotonic", lambda: 100.0)
    return Early()


@pytest.mark.interpreted("a stand-in for the member")
def test_l5_a_call_of_a_later_level_waits_only_where_the_level_may_rise_at_any_moment(early: Early) -> None:
    early.call(1, 99.0)
    early.calls.tick()
    assert (early.refused, early.served) == ([], [])
    early.member.level_may_rise = False
    early.calls.tick()
    assert (early.refused, early.served) == ([(1, REFUSAL)], [])


@pytest.mark.interpreted("a stand-in for the member")
def test_l5_a_call_that_waited_is_served_once_the_level_is_there_and_not_for_ever(early: Early) -> None:
    early.call(1, 99.0)
    early.call(2, 92.0)
    assert early.refused == [(2, REFUSAL)], "it has waited for as long as a request may"
    early.member.feature_level = 1
    early.calls.tick()
    assert early.served == [b"request"]
    early.calls.tick()
    assert early.served == [b"request"]


@pytest.mark.interpreted("a stand-in for the member")
@pytest.mark.parametrize("method", GATED_ADMIN_METHODS)
@pytest.mark.parametrize("change", [{"feature_level": FEATURE_LEVEL}, {"level_may_rise": False}], ids=["risen", "held"])
def test_l5_an_admin_call_waits_for_an_imminent_level(early: Early, method: Method, change: dict[str, int]) -> None:
    """If the level is held, the admin service rejects the call, because it first has to authorize the caller."""
    early.call(1, 99.0, method)
    early.calls.tick()
    assert (early.refused, early.served) == ([], [])
    vars(early.member).update(change)
    early.calls.tick()
    assert (early.refused, early.served) == ([], [b"request"])


@pytest.mark.interpreted("a stand-in for the member")
def test_l5_so_many_wait_and_no_more(early: Early) -> None:
    for call_id in range(1, unary_calls._MAX_WAITING_BATCHES + 2):
        early.call(call_id, 99.0)
    assert early.refused == [(unary_calls._MAX_WAITING_BATCHES + 1, REFUSAL)]


@pytest.mark.interpreted("a stand-in for the member")
def test_a_call_whose_client_gave_up_meanwhile_is_not_served(early: Early) -> None:
    """A lock would be held for nobody."""
    for call_id in (1, 2):
        early.call(call_id, 99.0)
    early.calls._cancelled_while_waiting = {1}
    early.member.feature_level = 1
    early.calls.tick()
    assert early.served == [b"request"] and not early.refused
