"""Switching between operator releases restarts no member."""

from __future__ import annotations

from typing import Any

import pytest
from raftkv_operator.observe.interfaces import PODS, STATEFUL_SETS
from raftkv_operator.resources import member as member_objects

from tests.support.operator.first_release import first_operator
from tests.support.operator.world import World, sample, settled

pytestmark = pytest.mark.slow

FIRST = {**sample(3), "version": "0.1.0"}
"""As an API server keeps it: the version that was the default when the cluster was made."""
COMPACTED = {"options": {"autoCompaction": {"retention": "1h"}}}


def pods(world: World) -> set[str]:
    """Returns the UIDs of all pods. A restart changes the UID."""
    return {pod["metadata"]["uid"] for pod in world.of(PODS)}


def run_passes(world: World, loop: Any, passes: int = 40) -> None:
    """Runs reconcile passes of an operator of either release."""
    for _ in range(passes):
        world.step(loop)


def cluster_of_0_1_0(spec: dict[str, Any]) -> World:
    """Returns a cluster created by release 0.1.0."""
    world = World(spec)
    run_passes(world, first_operator(world), 60)
    assert world.status["readyReplicas"] == spec["replicas"]
    return world


def templates(world: World) -> list[Any]:
    return [workload["spec"]["template"] for workload in world.of(STATEFUL_SETS)]


def test_upgrading_the_operator_updates_pod_templates_without_a_restart() -> None:
    world = cluster_of_0_1_0(FIRST)
    before = pods(world)
    world.settle()
    world.check_settled()
    assert pods(world) == before
    assert all("raftkv.dev/settings" in one["metadata"]["annotations"] for one in templates(world))


def test_a_spec_change_restarts_members_created_by_operator_0_1_0() -> None:
    for edit in (
        {"consensus": {"heartbeatInterval": "200ms", "electionTimeout": "2s"}},
        {"securityContext": {}},
        COMPACTED,
        {"options": {"quotaBackendBytes": "8Gi"}},
    ):
        world = cluster_of_0_1_0(FIRST)
        before = pods(world)
        loop = world.settle()
        world.apply({**FIRST, **edit})
        world.settle(loop)
        world.check_settled()
        assert not pods(world) & before, edit


@pytest.mark.parametrize(
    "spec",
    [
        FIRST,
        {**FIRST, "securityContext": {}},
        {**FIRST, **COMPACTED},
        {"replicas": 1, "version": "0.1.0"},
        {**FIRST, "version": "0.2.0"},
    ],
    ids=["ring", "securityContext", "compacted", "disk", "upgraded"],
)
def test_rolling_the_operator_back_to_0_1_0_changes_no_pod_or_template(spec: dict[str, Any]) -> None:
    world = World(spec)
    world.settle()
    before, made_from = pods(world), templates(world)
    if spec["version"] != "0.1.0":  # the rollback step in CHANGELOG.md
        del world.objects["poddisruptionbudgets", "demo"]
        run_passes(world, first_operator(world), 2)
    world.writes.clear()
    run_passes(world, first_operator(world))
    assert pods(world) == before
    assert templates(world) == made_from
    assert {words for words in world.writes if not words.startswith(("merge RaftKVCluster", "create Event"))} == set()


def test_switching_operator_releases_before_and_after_a_scale_out_restarts_no_member() -> None:
    world = World(FIRST)
    world.settle()
    before = pods(world)
    world.scale(5)
    run_passes(world, first_operator(world), 80)
    assert world.status["readyReplicas"] == 5
    grown = pods(world)
    assert before < grown
    world.settle()
    world.check_settled()
    assert pods(world) == grown
    run_passes(world, first_operator(world))
    assert pods(world) == grown


def test_a_cluster_keeps_its_default_image_after_operator_0_1_0_drops_the_image_from_the_status() -> None:
    world = World(FIRST)
    world.settle(world.operator(node_image="mirror.example/raftkv"))
    before, defaults = pods(world), world.status["identity"]["defaults"]
    assert defaults["image"] == "mirror.example/raftkv"
    world.scale(5)
    run_passes(world, first_operator(world), 80)
    assert "defaults" not in world.status["identity"]
    grown = pods(world)
    assert before < grown and len(grown) == 5
    loop = world.settle()
    assert pods(world) == grown
    images = {one["spec"]["containers"][0]["image"] for one in templates(world)}
    assert images == {"mirror.example/raftkv:0.1.0"}, "the image applies at the next restart"
    world.scale(3)
    world.settle(loop)
    assert world.status["identity"]["defaults"] == defaults


def test_changing_the_operators_hard_coded_probe_period_updates_pod_templates_without_a_restart(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = settled(3)
    before = pods(world)
    monkeypatch.setattr(member_objects, "_PROBE_PERIOD_SECONDS", 3)
    loop = world.settle()
    assert pods(world) == before
    assert {one["spec"]["containers"][0]["readinessProbe"]["periodSeconds"] for one in templates(world)} == {3}
    assert world.condition("MembersUpdated")["status"] == "True"
    world.apply({**sample(3), "version": "0.5.1"})
    world.settle(loop)
    assert {pod["spec"]["containers"][0]["readinessProbe"]["periodSeconds"] for pod in world.of(PODS)} == {3}
