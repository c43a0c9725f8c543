"""M11: evicting a live member requires a restart ticket from the leader, which guards against stale decisions."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest
from raftkv_operator.act.executor import ActionDeniedError, Executor
from raftkv_operator.decide.actions.objects import RestartMember
from raftkv_operator.decide.rules import decide
from raftkv_operator.observe.admin_types import RestartTicket
from raftkv_operator.observe.interfaces import CLAIMS, PODS, KubeError
from raftkv_operator.observe.node_requests import NodeRequestView

from tests.support.operator.fakes import FakeKube, FakeMembers
from tests.support.operator.world import NAME, ViolationError, World, sample, settled


def decided(world: World) -> tuple[Executor, RestartMember]:
    """Returns the operator's first restart decision without executing it."""
    world.apply({**world.cluster["spec"], "version": "0.10.1"})

    async def look() -> tuple[Executor, RestartMember] | None:
        executor = await world.observe()
        action = decide(executor.spec, executor.observed)
        if isinstance(action, RestartMember):
            return executor, action
        assert not isinstance(action, type(None))
        await executor.run(action)  # type: ignore[arg-type]
        return None

    for _ in range(20):
        found = asyncio.run(look())
        if found is not None:
            return found
        world.tick()
    raise AssertionError("no restart was decided on")


def lose_another_voter(world: World, action: RestartMember) -> None:
    claim = next(
        one
        for one in world.of(CLAIMS)
        if one["metadata"]["name"] not in (f"data-{action.member}", f"data-{NAME}-{world_leader(world)}")
    )
    world.refusals[claim["metadata"]["uid"]] = (137, "killed")
    world.tick()


def world_leader(world: World) -> int:
    (raft,) = world.clusters.values()
    return raft.members[raft.leader][0].number


def test_m11_a_live_member_is_evicted_only_after_the_leader_approves_the_restart() -> None:
    world = settled(3)
    executor, action = decided(world)
    world.writes.clear()
    asyncio.run(executor.run(action))
    assert [write.split(" ")[0] for write in world.writes] == ["ticket", "evict"]
    assert world.get(PODS, f"{action.member}-0") is None


def test_m11_the_leader_denies_a_restart_if_another_voter_failed_after_the_restart_was_planned() -> None:
    world = settled(3)
    executor, action = decided(world)
    lose_another_voter(world, action)
    with pytest.raises(ActionDeniedError, match="another voter is missing"):
        asyncio.run(executor.run(action))
    assert world.get(PODS, f"{action.member}-0") is not None


def test_m11_a_failed_pod_is_not_deleted_if_it_recovered_after_the_deletion_was_planned() -> None:
    """A failed pod is deleted without a ticket, so only the API server can detect that the decision is stale."""
    world = settled(3)
    uid = world.of(CLAIMS)[1]["metadata"]["uid"]
    world.refusals[uid] = (1, "raftkv: failed")
    world.tick()
    executor, action = decided(world)
    assert (action.number, action.ticket_request) == (2, None)
    del world.refusals[uid]
    world.tick()
    lose_another_voter(world, action)
    with pytest.raises(KubeError, match="Conflict"):
        asyncio.run(executor.run(action))
    assert world.get(PODS, f"{action.member}-0") is not None


def test_m11_an_injected_bug_that_grants_every_restart_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    async def leave_for_all(*_: object) -> RestartTicket:
        return RestartTicket(True, valid_seconds=30.0)

    world = settled(3)
    executor, action = decided(world)
    lose_another_voter(world, action)
    monkeypatch.setattr(FakeMembers, "restart_ticket", leave_for_all)
    with pytest.raises(ViolationError, match="would cost the quorum"):
        asyncio.run(executor.run(action))


def test_m11_a_member_is_not_evicted_if_the_restart_approval_from_the_leader_has_expired(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def late(*_: object) -> RestartTicket:
        return RestartTicket(True, valid_seconds=0.0)

    world = settled(3)
    executor, action = decided(world)
    monkeypatch.setattr(FakeMembers, "restart_ticket", late)
    with pytest.raises(ActionDeniedError, match="ticket expired"):
        asyncio.run(executor.run(action))
    assert world.get(PODS, f"{action.member}-0") is not None


@pytest.mark.slow
def test_m11_a_disruption_budget_that_blocks_a_restart_is_respected_and_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def forbid(*_: object) -> None:
        raise KubeError(429, "TooManyRequests", "Cannot evict pod as it would violate the pod's disruption budget.")

    world = settled(3)
    loop = world.operator()
    world.apply({**world.cluster["spec"], "version": "0.10.1"})
    with monkeypatch.context() as patched:
        patched.setattr(FakeKube, "evict", forbid)
        for _ in range(10):
            world.step(loop)
    assert "a PodDisruptionBudget does not allow the eviction" in world.status["message"]
    assert len(world.of(PODS)) == 3
    world.settle(loop)
    world.check_settled()


def test_m11_the_restart_event_reports_that_the_member_is_the_only_voter() -> None:
    world = settled(1)
    world.apply({**sample(1), "version": "0.10.1"})
    world.settle()
    told = [event["message"] for event in world.events if event["reason"] == "MemberRestarted"]
    assert len(told) == 1 and "only voter" in told[0]


def test_a_failed_eviction_is_not_reported_as_a_disruption_budget_denial(monkeypatch: pytest.MonkeyPatch) -> None:
    executor, action = decided(settled(3))
    monkeypatch.setattr(FakeKube, "evict", AsyncMock(side_effect=KubeError(500, "InternalError", "timed out")))
    with pytest.raises(KubeError, match="timed out"):
        asyncio.run(executor.run(action))


@pytest.mark.slow
def test_a_member_is_not_evicted_unless_its_host_check_pod_is_protected_and_still_exists() -> None:
    executor, action = decided(settled(3))
    check, kube = NodeRequestView("check", "uid", 1, None, "host", "Running", False, "", action.pod_uid), AsyncMock()
    placement = replace(executor.observed.placement, node_requests={action.number: check})
    executor = replace(executor, kube=kube, observed=replace(executor.observed, placement=placement))
    kube.create.side_effect = KubeError(500, "InternalError", "the budget was not created")
    with pytest.raises(KubeError, match="the budget was not created"):
        asyncio.run(executor.run(action))
    kube.create.side_effect = KubeError(409, "AlreadyExists", "the budget exists")
    for pod in (None, {"metadata": {"uid": "other"}}, {"metadata": {"uid": "uid", "deletionTimestamp": "now"}}):
        kube.get.return_value = pod
        with pytest.raises(ActionDeniedError, match="may be draining"):
            asyncio.run(executor.run(action))
    assert not kube.evict.called and not kube.delete.called
    kube.get.return_value = {"metadata": {"uid": "uid"}}
    asyncio.run(executor.run(action))
    kube.evict.assert_awaited_once()
