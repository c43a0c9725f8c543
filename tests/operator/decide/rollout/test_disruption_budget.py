"""The budget allows one eviction across all members' StatefulSets, and none while a voter is stopped."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from raftkv_operator.api import constants
from raftkv_operator.decide.rollout import disruption_budget
from raftkv_operator.loop import ClusterLoop
from raftkv_operator.observe.interfaces import CLAIMS, DISRUPTION_BUDGETS, PODS, KubeError

from tests.support.operator.advised_user import AdvisedUser
from tests.support.operator.incidents import running
from tests.support.operator.webhooks import enforcing
from tests.support.operator.world import NAME, World, quorum, settled


def allowed(world: World) -> int:
    """Returns the number of evictions that the disruption controller allows."""
    (body,) = world.of(DISRUPTION_BUDGETS)
    pods = world.of(PODS)
    healthy = [
        pod
        for pod in pods
        if "deletionTimestamp" not in pod["metadata"]
        and any(c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", ()))
    ]
    found: int = len(healthy) - max(0, body["spec"].get("minAvailable") or len(pods) - body["spec"]["maxUnavailable"])
    return max(0, found)


def run_checked(world: World, loop: ClusterLoop, passes: int = 60) -> list[int]:
    """Runs the operator, and checks that no allowed eviction could lose the quorum."""
    found = []
    (raft,) = world.clusters.values()
    for _ in range(passes):
        world.step(loop)
        found.append(allowed(world))
        if found[-1]:
            assert len(world.live_voters(raft)) - 1 >= quorum(raft), f"a drain may cost the quorum: {world.writes[-5:]}"
    return found


def refuse(world: World, number: int, code: int) -> None:
    claim = world.get(CLAIMS, f"data-{NAME}-{number}")
    assert claim is not None
    world.refusals[claim["metadata"]["uid"]] = (code, "raftkv: refused")


def halt(world: World) -> None:
    refuse(world, 2, constants.EXIT_MISMATCH)


def lose(world: World) -> None:
    refuse(world, 2, constants.EXIT_PROVEN_LOST)


def forbid(world: World) -> None:
    """Deletes a member's pod while a quota forbids new pods."""
    world.forbidden = "exceeded quota"
    world.objects.pop((PODS.plural, f"{NAME}-2-0"))


@pytest.mark.slow
@pytest.mark.parametrize("stop", [halt, lose])
def test_evictions_are_blocked_before_a_voter_is_stopped(stop: Callable[[World], None]) -> None:
    world = settled(3)
    loop = world.operator()
    assert allowed(world) == 1
    stop(world)
    world.writes.clear()
    assert 0 in run_checked(world, loop)
    writes = [write.split(" ")[1] for write in world.writes if write.startswith(("merge Pod", "replace StatefulSet"))]
    assert writes[0] == "PodDisruptionBudget" and "StatefulSet" in writes


@pytest.mark.slow
def test_evictions_are_blocked_while_a_members_pod_cannot_be_created() -> None:
    world = settled(3)
    loop = world.operator()
    forbid(world)
    for _ in range(15):
        world.step(loop)
    assert set(run_checked(world, loop)) == {0}
    world.forbidden = ""
    world.settle(loop)
    assert allowed(world) == 1


@pytest.mark.slow
def test_one_eviction_is_allowed_again_after_the_lost_member_is_replaced() -> None:
    world = settled(3)
    loop = world.operator()
    lose(world)
    world.settle(loop)
    world.check_settled()
    assert allowed(world) == 1


def test_a_manual_edit_of_the_budget_is_reverted() -> None:
    """The API server takes ``minAvailable`` or ``maxUnavailable``, never both."""
    world = settled(3)
    (body,) = world.of(DISRUPTION_BUDGETS)
    body["spec"] = {"minAvailable": 1, "selector": body["spec"]["selector"]}
    world.settle()
    (body,) = world.of(DISRUPTION_BUDGETS)
    assert body["spec"].keys() == {"minAvailable", "selector"} and body["spec"]["minAvailable"] == 2


def test_an_injected_bug_that_allows_evictions_while_a_voter_is_stopped_is_detected(monkeypatch: Any) -> None:
    monkeypatch.setattr(disruption_budget, "voter_stopped", lambda picture: False)
    monkeypatch.setattr(disruption_budget, "_expected_pods", lambda view: set(view.observed.pods))
    monkeypatch.setattr(disruption_budget, "block_evictions_first", lambda picture, answer: iter([answer]))
    world = settled(3)
    halt(world)
    with pytest.raises(AssertionError, match="a drain may cost the quorum"):
        run_checked(world, world.operator())


def test_m19_a_second_eviction_is_refused_while_no_pod_can_be_created_and_no_operator_runs() -> None:
    world = running()
    world.forbidden = "failed calling webhook"
    assert world.evict_pods() == 1


@pytest.mark.slow
def test_m19_no_step_of_scaling_allows_two_evictions() -> None:
    world = settled(3)
    loop = world.operator()
    for replicas in (5, 3):
        world.scale(replicas)
        assert max(run_checked(world, loop, 60)) == 1
        world.check_settled()
        assert world.of(DISRUPTION_BUDGETS)[0]["spec"]["minAvailable"] == replicas - 1


@pytest.mark.slow
def test_m19_no_pod_is_added_until_the_disruption_budget_is_updated() -> None:
    world = settled(3)
    world.refused["merge PodDisruptionBudget"] = KubeError(500, "InternalError", "no")
    world.scale(5)
    run_checked(world, world.operator(), 30)
    assert len(world.of(PODS)) == 3


@pytest.mark.parametrize("change", [{"version": "0.10.1"}, {"replicas": 2}])
def test_the_pdb_falls_back_to_max_unavailable_if_an_admission_policy_denies_stateful_set_changes(change: dict) -> None:
    world = running()
    world.gatekeeper = True
    world.apply({**world.cluster["spec"], **change, "disruptionBudget": {"singleVoter": "Allow"}})
    world.settle()
    world.check_settled()
    (budget,) = world.of(DISRUPTION_BUDGETS)
    assert budget["spec"]["maxUnavailable"] == 1 and world.condition("SpecApplied")["reason"] == "BudgetDenied"
    world.gatekeeper = False
    del budget["metadata"]["annotations"][constants.ANNOTATION_BUDGET_DENIED]
    world.settle()
    assert "minAvailable" in budget["spec"]


@pytest.mark.slow
def test_the_pdb_falls_back_to_max_unavailable_if_an_admission_policy_denies_min_available(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = settled(3)
    merge = world.kube.merge

    async def admit(resource: Any, namespace: str, name: str, patch: Any, *more: str) -> Any:
        if patch.get("spec", {}).get("minAvailable"):
            raise KubeError(403, "Forbidden", "denied by a policy")
        return await merge(resource, namespace, name, patch, *more)

    monkeypatch.setattr(world.kube, "merge", admit)
    world.scale(5)
    world.settle()
    assert allowed(world) == 1 and world.condition("SpecApplied")["reason"] == "BudgetDenied"


def with_unchangeable_budget(limit: int | str | None) -> World:
    """Returns a cluster whose budget a webhook holds at ``limit``. None fails each write instead."""
    world = settled(3)
    if limit is None:
        world.refused["merge PodDisruptionBudget"] = KubeError(500, "InternalError", "failed calling webhook")
    else:
        world.webhooks[DISRUPTION_BUDGETS] = enforcing(spec={"minAvailable": None, "maxUnavailable": limit})
    return world


@pytest.mark.slow
@pytest.mark.parametrize("limit", [None, 1, "50%"])
def test_m19_no_voter_is_stopped_until_the_budget_blocks_evictions(limit: int | str | None) -> None:
    world = with_unchangeable_budget(limit)
    halt(world)
    loop = world.operator()
    for _ in range(30):
        world.step(loop)
        assert len(world.of(PODS)) == 3
    world.refused.clear()
    world.webhooks.clear()
    for _ in range(40):
        world.step(loop)
    assert len(world.of(PODS)) == 2 and allowed(world) == 0


def test_hibernation_completes_even_if_the_pdb_cannot_be_updated() -> None:
    world = with_unchangeable_budget(1)
    world.scale(0)
    world.settle()
    assert not world.of(PODS)


@pytest.mark.slow
def test_a_lost_voter_is_replaced_although_the_budget_cannot_block_evictions() -> None:
    world = with_unchangeable_budget(1)
    lose(world)
    loop = world.operator()
    for _ in range(100):
        world.step(loop)
    assert [member["number"] for member in world.status["members"] if member["ready"]] == [1, 3, 4]


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["lost buffer", "absent buffer", "deleted claim"])
def test_m19_a_voter_is_replaced_even_if_an_admission_policy_denies_pdbs_that_block_evictions(fault: str) -> None:
    world = running()
    world.gatekeeper = True
    user = AdvisedUser(world)
    user.patch({"nodeLossPolicy": {"replaceAfter": "1m"}})
    if fault == "deleted claim":
        world.delete_claims(2)
    else:
        refuse(world, 2, constants.EXIT_PROVEN_LOST if fault == "lost buffer" else constants.EXIT_ABSENT)
    assert user.reach_ready() == (["AddNode"] if fault == "deleted claim" else [])
    assert [member["number"] for member in world.status["members"]] == [1, 3, 4]
    assert any("maxUnavailable is 0" in event["message"] for event in world.events)
