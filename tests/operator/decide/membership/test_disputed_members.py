"""The operator does not decide a dispute by removing a member (J19)."""

from __future__ import annotations

from collections.abc import Callable
from unittest.mock import ANY

import pytest
from raftkv_operator.api import constants
from raftkv_operator.observe.admin_types import Dispute
from raftkv_operator.observe.interfaces import CLAIMS

from tests.support.operator.advised_user import AdvisedUser
from tests.support.operator.fakes import FakeMembers
from tests.support.operator.incidents import running
from tests.support.operator.log_buffers import run
from tests.support.operator.member_faults import claim_uid
from tests.support.operator.world import World, settled

pytestmark = pytest.mark.slow


def members(world: World) -> list[int]:
    """Returns the numbers in the committed configuration, which changes long before the status does."""
    (raft,) = world.clusters.values()
    return sorted(member[0].number for member in raft.members.values())


def edit(world: World, **fields: object) -> None:
    world.cluster["spec"].update(fields)
    world.cluster["metadata"]["generation"] += 1


def scale_in(world: World) -> None:
    world.scale(1)


def change_storage_class(world: World) -> None:
    edit(world, storage={**world.cluster["spec"].get("storage", {}), "storageClassName": "other"})


def lose_log_buffer(world: World) -> None:
    world.refusals[claim_uid(world, 3)] = (constants.EXIT_PROVEN_LOST, "lost")


def stay_absent(world: World) -> None:
    edit(world, nodeLossPolicy={"replaceAfter": "1m"})
    world.refusals[claim_uid(world, 3)] = (constants.EXIT_ABSENT, "absent")


def delete_claim(world: World) -> None:
    world.get(CLAIMS, "data-demo-3")["metadata"]["deletionTimestamp"] = f"{world.now:%Y-%m-%dT%H:%M:%SZ}"


def disputed() -> World:
    world = settled(3)
    world.running()[3].diverged = True
    return world


@pytest.mark.parametrize("change", [scale_in, change_storage_class, lose_log_buffer, stay_absent, delete_claim])
def test_j19_no_member_is_removed_until_the_user_resolves_the_data_divergence(change: Callable[[World], None]) -> None:
    world = disputed()
    disk = world.running()[3]
    change(world)
    run(world, 100 if change is stay_absent else 50)
    assert members(world)[:3] == [1, 2, 3] and disk.identity is not None
    if change is delete_claim:
        assert world.status["remedy"]["action"] == "RetainVolumes"
    else:
        assert "end of the dispute" in world.status["message"]

    world.cluster["metadata"]["annotations"] = {constants.ANNOTATION_RESOLVE_DISPUTE: "demo-3/demo-1"}
    run(world, 80 if change is change_storage_class else 30)
    assert 3 not in members(world)


@pytest.mark.parametrize(
    ("kept", "change", "stays"),
    [
        ({"demo-3"}, scale_in, True),
        ({"demo-3"}, lose_log_buffer, True),
        ({"demo-1", "demo-3"}, lose_log_buffer, False),
        ({"demo-1"}, lose_log_buffer, False),
    ],
)
def test_j19_a_member_is_not_removed_while_it_has_the_only_copy_of_the_data_the_user_chose_to_keep(
    monkeypatch: pytest.MonkeyPatch, kept: set[str], change: Callable[[World], None], stays: bool
) -> None:
    world = settled(3)
    dispute = Dispute("5d1c09be", frozenset({"demo-1", "demo-2", "demo-3"}), frozenset(kept))
    monkeypatch.setattr(FakeMembers, "_dispute", lambda _: dispute)
    change(world)
    run(world, 34)
    assert (3 in members(world)) == stays


@pytest.mark.parametrize("kept", [set(), {"demo-3"}])
def test_recovery_advice_warns_that_members_hold_different_data(
    monkeypatch: pytest.MonkeyPatch, kept: set[str]
) -> None:
    world = settled(3)
    dispute = Dispute("5d1c09be", frozenset({"demo-1", "demo-2", "demo-3"}), frozenset(kept))
    monkeypatch.setattr(FakeMembers, "_dispute", lambda _: dispute)
    world.refusals |= {claim_uid(world, number): (constants.EXIT_PROVEN_LOST, "lost") for number in (2, 3)}
    run(world, 90)
    assert "members hold different data" in world.status["recovery"]["message"]
    assert world.status["recovery"]["member"] == min(kept, default="demo-1")


@pytest.mark.parametrize("code", [constants.EXIT_PROVEN_LOST, constants.EXIT_CORRUPT])
@pytest.mark.parametrize("kept", [set(), {"demo-3"}])
def test_j19_recovery_advice_warns_of_diverged_data_while_all_members_are_down(
    monkeypatch: pytest.MonkeyPatch, kept: set[str], code: int
) -> None:
    world = settled(3)
    dispute = Dispute("5d1c09be", frozenset({"demo-1", "demo-2", "demo-3"}), frozenset(kept))
    monkeypatch.setattr(FakeMembers, "_dispute", lambda _: dispute)
    run(world, 2)
    world.refusals |= {claim_uid(world, number): (code, "cannot start") for number in (1, 2, 3)}
    run(world, 3)
    world.tick(90)
    run(world, 3)
    assert "members hold different data" in world.status["remedy"]["dataLoss"]
    assert all(name in world.status["remedy"]["instruction"] for name in kept)
    assert world.condition("DataConsistent")["status"] == "False"


def test_j19_data_divergence_stays_in_the_cluster_status_if_the_only_live_member_does_not_report_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = disputed()
    run(world, 6)
    world.refusals |= {claim_uid(world, number): (137, "killed") for number in (2, 3)}
    monkeypatch.setattr(FakeMembers, "_dispute", lambda _: None)
    run(world, 3)
    assert world.status["dispute"]["members"] == ["demo-1", "demo-2", "demo-3"]
    world.refusals.clear()
    run(world, 3)
    assert "dispute" not in world.status


def test_j19_data_divergence_is_still_reported_if_the_cr_is_recreated_while_all_members_are_down() -> None:
    world = running(3)
    user = AdvisedUser(world)
    user.commit("diverge", 3)
    user.watch(6)
    dispute = {**world.status["dispute"], "message": ANY}
    world.refusals |= {claim_uid(world, number): (137, "killed") for number in (1, 2, 3)}
    user.commit("orphan")
    user.watch(6)
    assert world.status["dispute"] == dispute
    world.refusals.clear()
    assert "ChooseData" in user.reach_ready()
    claims = [world.get(CLAIMS, f"data-{member['name']}") for member in world.status["members"]]
    assert all(constants.ANNOTATION_DISPUTE not in claim["metadata"]["annotations"] for claim in claims)
