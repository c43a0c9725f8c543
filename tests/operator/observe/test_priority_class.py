"""The status names a missing PriorityClass while the members still run."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from raftkv_operator.observe.interfaces import PRIORITY_CLASSES, KubeError
from raftkv_operator.observe.priority_class import is_priority_class_missing

from tests.support.operator.world import World, sample


@pytest.mark.slow
def test_a_missing_priority_class_is_reported_until_it_exists():
    world = World({**sample(1), "scheduling": {"priorityClassName": "members"}})
    world.settle()
    condition = world.condition("SpecApplied")
    assert condition["reason"] == "PriorityClassMissing" and "PriorityClass members" in condition["message"]
    assert world.condition("Ready")["status"] == "True"
    world.store(PRIORITY_CLASSES, {"metadata": {"name": "members"}})
    world.settle()
    assert world.condition("SpecApplied")["status"] == "True"


def test_a_class_that_the_operator_may_not_read_is_not_reported_as_missing():
    kube = AsyncMock(**{"get.side_effect": KubeError(403, "Forbidden", "priorityclasses")})
    assert not asyncio.run(is_priority_class_missing(kube, "members"))
