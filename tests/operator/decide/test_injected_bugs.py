"""Injected bugs. Each breaks one rule in the operator, and the in-memory model must detect it.

This shows that the checks in ``world.py`` work, and that each removed precondition is necessary.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from raftkv_operator.act.executor import Executor
from raftkv_operator.api.types import ClusterIdentity
from raftkv_operator.decide import rules
from raftkv_operator.decide.actions.admin import RemoveMember, Retire
from raftkv_operator.decide.actions.identity import WriteIdentity
from raftkv_operator.decide.actions.objects import DeleteStatefulSet
from raftkv_operator.decide.bootstrap import identity
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.membership import reconfiguration, scale_up
from raftkv_operator.decide.rollout import restarts
from raftkv_operator.decide.rules import decide
from raftkv_operator.observe.admin_types import Retirement
from raftkv_operator.observe.interfaces import CLAIMS, CLUSTERS

from tests.support.operator.world import NAME, ViolationError, World, sample, settled


def _with_rule(monkeypatch: pytest.MonkeyPatch, rule: Callable[[ClusterView], Any]) -> None:
    monkeypatch.setattr(rules, "RULES", (rule, *rules.RULES))


def _scale_in() -> World:
    world = settled(5)
    world.scale(3)
    return world


def test_m10_deleting_a_stateful_set_before_member_removal_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    def eager(view: ClusterView) -> Action | None:
        for m in view.leaving:
            if m.set is not None:
                return DeleteStatefulSet(m.number, m.name, m.set.name, m.set.uid)
        return None

    _with_rule(monkeypatch, eager)
    with pytest.raises(ViolationError, match="before its id was removed"):
        _scale_in().settle()


def test_m10_wiping_a_disk_before_member_removal_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    def eager(view: ClusterView) -> Action | None:
        for m in view.leaving:
            retirement = Retirement(view.cluster_identity.cluster_id, m.entry.member_id, m.entry.disk_uuid)
            return Retire(m.number, m.name, m.address, retirement)
        return None

    _with_rule(monkeypatch, eager)
    with pytest.raises(ViolationError, match="wiped before it was removed"):
        _scale_in().settle()


def test_m7_removing_a_member_that_still_votes_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    def eager(view: ClusterView) -> Action | None:
        conf = view.configuration
        for m in view.leaving:
            if conf is not None and view.leader is not None:
                return RemoveMember(m.number, m.name, view.leader.address, conf.index, m.entry.member_id)
        return None

    _with_rule(monkeypatch, eager)
    with pytest.raises(ViolationError, match="a voter was removed"):
        _scale_in().settle()


def test_m2_writing_the_cluster_identity_by_merge_patch_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    async def careless(self: Executor, cluster_identity: ClusterIdentity) -> None:
        patch = {"status": {"identity": cluster_identity.to_status()}}
        await self.kube.merge(CLUSTERS, self.observed.namespace, self.observed.name, patch, "status")

    monkeypatch.setattr(Executor, "_write_identity", careless)
    with pytest.raises(ViolationError, match="merge patch"):
        World(sample(3)).settle()


def test_m2_replacing_the_cluster_identity_after_bootstrap_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """No member responds, but the disks hold acknowledged writes that a new cluster would lose."""

    def anew(view: ClusterView) -> Action | None:
        if view.cluster_identity.phase != "Opened" or view.configuration is not None:
            return None
        cluster_identity = replace(
            view.cluster_identity, cluster_id=view.cluster_identity.cluster_id ^ 1, phase="Latched"
        )
        return WriteIdentity("IssueIdentity", cluster_identity, "forming the cluster anew")

    world = settled(3)
    _with_rule(monkeypatch, anew)
    world.settle()  # the bug has no effect while a quorum responds
    for number in (1, 2, 3):
        claim = world.get(CLAIMS, f"data-{NAME}-{number}")
        assert claim is not None
        world.refusals[claim["metadata"]["uid"]] = (137, "killed")
    with pytest.raises(ViolationError, match="the latch was replaced"):
        world.settle()


def test_m10_deleting_a_member_after_its_scale_in_was_reverted_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """The operator decides during a scale-in, is suspended, and acts after the scale-in was reverted."""
    decided: list[Action] = []
    scaled_back = False

    def late(view: ClusterView) -> Action | None:
        if not decided:
            decided.extend(
                DeleteStatefulSet(m.number, m.name, m.set.name, m.set.uid) for m in view.leaving if m.set is not None
            )
        return decided[0] if decided and scaled_back else None

    _with_rule(monkeypatch, late)
    world = settled(5)
    world.scale(3)
    world.step(world.operator())
    assert decided
    world.scale(5)
    scaled_back = True
    with pytest.raises(ViolationError, match="before its id was removed"):
        world.settle()


@pytest.mark.slow
def test_m3_a_second_bootstrap_after_status_loss_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(identity, "_identity_holders", lambda observed: ())
    world = settled(3)
    world.cluster.pop("status")
    with pytest.raises(ViolationError, match="a second cluster was bootstrapped"):
        world.settle()


def test_m3_assigning_a_member_identity_before_recording_it_on_the_volume_claim_is_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(MemberView, "annotated", property(lambda self: True))
    with pytest.raises(ViolationError, match="before it stood on the claim"):
        World(sample(3)).settle()


@pytest.mark.slow
def test_m1_reusing_a_member_number_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    right = scale_up.numbers

    def reuse(view: ClusterView) -> Any:
        answer = right(view)
        if isinstance(answer, WriteIdentity) and answer.step == "ReserveNumbers":
            fresh = type(view.cluster_identity.members[0])(1) if view.cluster_identity.members else None
            if fresh is not None and view.cluster_identity.member(1) is None:
                cluster_identity = type(view.cluster_identity)(
                    view.cluster_identity.cluster_id,
                    view.cluster_identity.phase,
                    view.cluster_identity.next_number,
                    view.cluster_identity.first_member,
                    (*view.cluster_identity.members, fresh),
                )
                return WriteIdentity("ReserveNumbers", cluster_identity, "reusing a number")
        return answer

    monkeypatch.setattr(rules, "RULES", tuple(reuse if r is right else r for r in rules.RULES))
    world = settled(3)
    claim = world.get(CLAIMS, f"data-{NAME}-1")
    assert claim is not None
    world.refusals[claim["metadata"]["uid"]] = (66, "raftkv: lost")
    loop = world.settle()
    world.scale(4)
    with pytest.raises(ViolationError, match="a number was issued twice"):
        world.settle(loop)


def test_m11_a_restart_that_loses_the_quorum_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restarts, "_is_healthy", lambda view, member: True)
    monkeypatch.setattr(restarts, "_is_down", lambda member, known: known)
    world = settled(3)
    claim = world.get(CLAIMS, f"data-{NAME}-2")
    assert claim is not None
    world.refusals[claim["metadata"]["uid"]] = (137, "killed")
    world.tick()
    world.apply({**sample(3), "version": "0.10.1"})
    with pytest.raises(ViolationError, match="would cost the quorum"):
        world.settle()


@pytest.mark.slow
def test_scale_in_violates_no_invariant_without_an_injected_bug() -> None:
    assert callable(decide)
    assert reconfiguration.remove in rules.RULES
    world = _scale_in()
    world.settle()
    world.check_settled()
