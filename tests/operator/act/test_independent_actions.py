"""Independent actions share one pass, and each of them still fails and backs off by itself."""

from __future__ import annotations

from collections import Counter

from raftkv_operator.decide.decisions import MAX_ACTIONS_PER_PASS, Rest
from raftkv_operator.observe.interfaces import SECRETS, KubeError

from tests.support.operator.world import World, sample, settled


def _passes(world: World) -> list[str]:
    """Runs the operator until the cluster matches its spec. Returns the kind of each pass's last action."""
    loop, kinds = world.operator(), []
    while not isinstance(decision := world.step(loop).decision, Rest):
        kinds.append(decision.kind)
        assert len(kinds) < 400, kinds[-5:]
    return kinds


def test_a_new_cluster_retains_its_secrets_in_one_pass_and_groups_its_user_changes() -> None:
    world = World()
    world.apply(sample(3))
    passes = Counter(_passes(world))
    assert passes["SetSecretOwners"] == 1
    assert passes["ChangeAccounts"] <= 10  # Each user and the role index are added in a pass of their own.
    assert passes["NoteConfiguration"] <= 7


def test_many_users_are_added_over_several_passes() -> None:
    world = settled(3)
    users = [{"name": f"user-{number}"} for number in range(2 * MAX_ACTIONS_PER_PASS)]
    world.apply({**world.cluster["spec"], "auth": {"enabled": True, "users": users}})
    loop, before = world.operator(), len(world.of(SECRETS))
    while len(world.of(SECRETS)) == before:
        assert not isinstance(world.step(loop).decision, Rest)
    assert 1 < len(world.of(SECRETS)) - before <= MAX_ACTIONS_PER_PASS


def test_a_secret_that_cannot_be_written_is_named_and_does_not_block_the_others(monkeypatch) -> None:
    world = World()
    world.apply(sample(3))
    merge = world.kube.merge

    async def reject_one(resource, namespace, name, *arguments):
        if resource is SECRETS and name == "demo-tls":
            raise KubeError(403, "Forbidden", "denied by a webhook")
        return await merge(resource, namespace, name, *arguments)

    monkeypatch.setattr(world.kube, "merge", reject_one)
    loop = world.operator()
    for _ in range(100):
        world.step(loop)
    owners = {one["metadata"]["name"]: len(one["metadata"]["ownerReferences"]) for one in world.of(SECRETS)}
    assert {name for name, count in owners.items() if count == 1} == {"demo-admin", "demo-tls"}
    assert "Secret demo-tls, " in world.status["message"] and "denied by a webhook" in world.status["message"]


def test_a_pass_reads_each_secret_once(monkeypatch) -> None:
    world, reads = settled(3), Counter()
    get = world.kube.get

    async def count(resource, namespace, name):
        reads[name] += resource is SECRETS
        return await get(resource, namespace, name)

    monkeypatch.setattr(world.kube, "get", count)
    world.step(world.operator())
    assert reads["demo-tls-client"] == reads["demo-user-app"] == max(reads.values()) == 1
