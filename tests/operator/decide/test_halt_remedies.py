"""A halted member keeps the remedy for its exit code."""

from __future__ import annotations

import pytest
from raftkv_operator.api import constants
from raftkv_operator.decide.workloads import HALT_REASONS

from tests.support.operator.member_faults import claim_uid
from tests.support.operator.state_machine import ClusterHistory
from tests.support.operator.world import settled


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize("code", HALT_REASONS)
def test_the_remedy_stays_the_same_when_the_lost_quorum_is_reported(code: int, replicas: int) -> None:
    world = settled(replicas)
    history = ClusterHistory(world, world.operator())
    world.refusals = {claim_uid(world, number + 1): (code, "raftkv: no") for number in range(replicas)}
    history.do(("pass", 8))
    remedy = dict(world.status["remedy"])
    history.do(("wait", 3))
    assert "recovery" in world.status and world.condition("Stalled")["reason"] == HALT_REASONS[code]
    assert world.status["remedy"] == remedy and remedy["action"] not in ("StartMembers", "FixError")


@pytest.mark.parametrize(("role", "first"), [("log buffer", "Remove spec.logBuffer to use disk"), ("data", "Provide")])
def test_the_remedy_for_weak_storage_begins_with_the_choice_that_loses_nothing(role: str, first: str) -> None:
    world = settled(1)
    world.refusals[claim_uid(world, 1)] = (constants.EXIT_DURABILITY, f"the {role} directory /a provides level process")
    ClusterHistory(world, world.operator()).do(("pass", 8))
    instruction = world.status["remedy"]["instruction"]
    assert instruction.startswith(first) and "power failure" in instruction and "reboot" in instruction
