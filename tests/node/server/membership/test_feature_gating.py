"""L5: calls and commands above the cluster's feature level are neither served nor proposed."""

from __future__ import annotations

import pytest
from raftkv_node import _engine
from raftkv_node.api import methods
from raftkv_node.api.methods import ALWAYS_SERVED, BY_NUMBER, Method
from raftkv_node.releases import FEATURE_LEVEL
from raftkv_node.server.member.failure import Failure
from raftkv_node.server.member.member import Member
from raftkv_node.server.member.proposer import check_level
from raftkv_node.store import commands
from raftkv_node.store.errors import FAILED_PRECONDITION, EtcdError

from tests.support.server.stepped_node import SteppedNode

REFUSAL = EtcdError(FAILED_PRECONDITION, "member 2 runs release 0.1.0")
GATED_ADMIN_METHODS = (Method.FOLLOW, Method.READ_LOG, Method.SET_QUOTA, Method.DELETE_QUOTA)


def test_l5_this_release_supports_the_feature_level_of_every_rpc_and_raft_command() -> None:
    assert methods.HIGHEST_LEVEL <= FEATURE_LEVEL and commands.HIGHEST_LEVEL <= FEATURE_LEVEL
    gated = {BY_NUMBER[number] for number in ALWAYS_SERVED if BY_NUMBER[number].level}
    assert gated == set(GATED_ADMIN_METHODS), "the others are answered without a cluster"


def test_l5_only_the_raft_commands_known_to_release_0_1_0_are_allowed_at_feature_level_0() -> None:
    """Members of that release exit on any other command kind."""
    assert [kind for kind, level in commands.LEVELS.items() if level == 0] == [1, 2, 3, 4, 5]
    assert commands.level_of(bytes((commands.PUT, commands.TXN, commands.PUT))) == 0
    assert commands.level_of(bytes((commands.PUT, commands.LEASE_REVOKE))) == 1
    assert commands.level_of(b"") == 0


def test_l5_proposing_a_command_above_the_cluster_level_is_a_fatal_error() -> None:
    check_level(bytes((commands.PUT,)), 0)
    with pytest.raises(Failure, match="L5_NOTHING_EARLY: a command requires feature level 1, but the cluster is at 0"):
        check_level(bytes((commands.PUT, commands.LEASE_GRANT)), 0)


@pytest.fixture
def early(stepped: SteppedNode, monkeypatch: pytest.MonkeyPatch) -> SteppedNode:
    """A node whose cluster is at level 0, which may rise at any moment."""
    monkeypatch.setattr(Member, "feature_level", 0)
    monkeypatch.setattr(Member, "level_may_rise", True)
    stepped.member.feature_level_error = lambda _rpc, _level: REFUSAL
    return stepped


@pytest.mark.interpreted("a fake engine")
def test_l5_a_call_that_needs_a_higher_feature_level_is_queued_only_while_the_level_is_about_to_rise(
    early: SteppedNode,
) -> None:
    early.call(Method.LOCK, 1)
    early.tick(1.0)
    assert (early.errors, early.served) == ({}, [])
    early.member.level_may_rise = False
    early.tick(2.0)
    assert (early.errors, early.served) == ({1: REFUSAL.message}, [])


@pytest.mark.interpreted("a fake engine")
def test_l5_a_waiting_call_is_served_once_its_feature_level_is_reached_unless_expired_or_cancelled(
    early: SteppedNode,
) -> None:
    early.call(Method.LOCK, 1)
    early.tick(7.0)
    assert early.errors == {1: REFUSAL.message}
    for call_id, method in enumerate((Method.LOCK, Method.LOCK, Method.SET_QUOTA), 2):
        early.call(method, call_id)
    early.event(_engine.EV_CANCELLED, 2)
    for level, served in ((1, [3]), (1, [3]), (2, [3, 4])):
        early.member.feature_level = level
        early.tick(8.0)
        early.finish_reads()
        assert early.served_ids == served


@pytest.mark.interpreted("a fake engine")
@pytest.mark.parametrize("change", [{"feature_level": FEATURE_LEVEL}, {"level_may_rise": False}], ids=["risen", "held"])
def test_l5_an_admin_call_waits_for_an_imminent_feature_level_increase(
    early: SteppedNode, change: dict[str, int]
) -> None:
    """If the level is held, the admin service rejects the call, because it first has to authorize the caller."""
    for method in GATED_ADMIN_METHODS:
        early.call(method, method)
    early.tick(1.0)
    assert (early.errors, early.served) == ({}, [])
    vars(early.member).update(change)
    early.tick(2.0)
    early.finish_reads()
    assert (early.errors, sorted(early.served_ids)) == ({}, list(GATED_ADMIN_METHODS))


@pytest.mark.interpreted("a fake engine")
def test_l5_calls_waiting_for_a_feature_level_increase_are_limited_in_total_size(early: SteppedNode) -> None:
    for call_id in (1, 2):
        early.call(Method.LOCK, call_id, bytes(5 << 20))
    assert early.errors == {2: REFUSAL.message}
