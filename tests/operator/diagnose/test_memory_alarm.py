"""The status names the memory limit when it is the cause of NOSPACE, and its remedy can be carried out."""

from __future__ import annotations

import pytest

from tests.support.operator.world import settled


@pytest.mark.parametrize("replicas", [1, 3])
def test_full_memory_stalls_the_cluster_and_a_larger_limit_is_rolled_out_during_the_alarm(replicas):
    world = settled(replicas)
    member_id = int(world.status["members"][0]["id"], 16)
    world.alarms, world.is_memory_full = {("NOSPACE", member_id)}, True
    loop = world.operator()
    for _ in range(5):
        world.step(loop)
    for kind, status in (("Ready", "False"), ("Degraded", "True"), ("Stalled", "True")):
        assert (world.condition(kind)["status"], world.condition(kind)["reason"]) == (status, "MemoryFull")
    assert "memory limit" in world.status["message"] and "quotaBackendBytes" not in world.status["message"]
    assert world.status["remedy"]["action"] == "RaiseMemory" and "dataLoss" not in world.status["remedy"]

    world.apply({**world.cluster["spec"], "resources": {"limits": {"memory": "8Gi"}}})
    for _ in range(40):
        world.step(loop)
    assert world.condition("MembersUpdated")["status"] == "True"
    world.alarms, world.is_memory_full = set(), False
    world.settle()
    world.check_settled()
