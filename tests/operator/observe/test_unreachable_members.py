"""A member on a dead host delays one reconcile step, and no later one."""

from __future__ import annotations

import asyncio

import pytest
from raftkv_operator.loop import ClusterLoop
from raftkv_operator.observe.interfaces import MemberError

from tests.support.operator.fakes import FakeMembers
from tests.support.operator.world import NAME, NAMESPACE, settled


@pytest.mark.slow
def test_reconciliation_does_not_wait_for_a_member_that_has_timed_out():
    world = settled(3)
    address = f"https://{world.pod_of(3)['status']['podIP']}:2379"
    world.dead_hosts.add(world.host_of("demo-3"))
    calls = []

    class Hanging(FakeMembers):
        async def describe(self, asked, peers):
            if asked == address and world.dead_hosts:
                calls.append(asyncio.Event())
                if len(calls) > 1:
                    await calls[-1].wait()
                raise MemberError("DEADLINE_EXCEEDED", "no answer")
            return await super().describe(asked, peers)

    async def run():
        loop = ClusterLoop((NAMESPACE, NAME), world.kube, lambda *_: Hanging(world), clock=lambda: world.now)
        world.scale(4)
        for _ in range(20):
            await loop.step()
            world.tick()
        assert len(calls) == 2, "one call timed out, and one is still in flight"
        assert [one["ready"] for one in world.status["members"]] == [True, True, False, True]
        assert "version" not in world.status["members"][2]

        world.dead_hosts.clear()
        calls[-1].set()
        await asyncio.sleep(0)
        world.tick()
        await loop.step()
        assert "version" in world.status["members"][2], "the member is heard in the first step after its return"

    asyncio.run(asyncio.wait_for(run(), 60))


def test_j20_the_error_of_a_timed_out_call_is_reported_while_the_next_call_is_in_flight():
    world, asked = settled(3), set()

    class Dropping(FakeMembers):
        async def describe(self, address, peers):
            if address in asked:
                await asyncio.Event().wait()
            asked.add(address)
            raise MemberError("DEADLINE_EXCEEDED", "no answer")

    async def run():
        loop = ClusterLoop((NAMESPACE, NAME), world.kube, lambda *_: Dropping(world), clock=lambda: world.now)
        for _ in range(3):
            await loop.step()
            assert world.status["quorum"] == "Unknown" and "no answer" in world.status["message"]

    asyncio.run(asyncio.wait_for(run(), 60))
