"""A release of the operator that builds pods differently restarts no member."""

from __future__ import annotations

from typing import Any

import pytest
from raftkv_operator.observe.interfaces import PODS, STATEFUL_SETS
from raftkv_operator.resources import member as member_objects

from tests.support.operator.world import World, sample, settled

pytestmark = pytest.mark.slow


def pods(world: World) -> set[str]:
    """Returns the UIDs of all pods. A restart changes the UID."""
    return {pod["metadata"]["uid"] for pod in world.of(PODS)}


def templates(world: World) -> list[Any]:
    return [workload["spec"]["template"] for workload in world.of(STATEFUL_SETS)]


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
    world.apply({**sample(3), "version": "0.10.1"})
    world.settle(loop)
    assert {pod["spec"]["containers"][0]["readinessProbe"]["periodSeconds"] for pod in world.of(PODS)} == {3}
