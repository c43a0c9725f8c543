"""The operator tells restarted members where their peers are, without waiting for a leader."""

from raftkv_operator.observe.interfaces import PODS

from tests.support.operator.fakes import FakeMembers
from tests.support.operator.world import settled


def test_the_first_reconcile_after_all_pods_are_recreated_sends_every_member_the_new_peer_addresses(monkeypatch):
    world = settled(3)
    loop = world.settle()
    old = {pod["status"]["podIP"] for pod in world.of(PODS)}
    for pod in world.of(PODS):
        world.end_pod(pod)
    world.tick()
    sent, describe = {}, FakeMembers.describe

    async def recording(self, address, peers=None):
        sent[address] = peers
        return await describe(self, address)

    monkeypatch.setattr(FakeMembers, "describe", recording)
    world.step(loop)
    new = {f"demo-{n}-0.demo-peers.default.svc": world.pod_of(n)["status"]["podIP"] for n in (1, 2, 3)}
    assert old.isdisjoint(new.values())
    assert sent == {f"https://{ip}:2379": new for ip in new.values()}
