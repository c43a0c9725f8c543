"""Image pull secrets reach pods that cannot pull their image, and restart no running member."""

from __future__ import annotations

import pytest
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.observe.interfaces import PODS, STATEFUL_SETS

from tests.support.operator.world import World, sample, settled

SECRETS = [{"name": "registry"}]


def pods(world: World) -> list[str]:
    return [pod["metadata"]["uid"] for pod in world.of(PODS)]


def test_changing_pull_secrets_updates_the_pod_template_without_a_restart() -> None:
    world = settled(3)
    before = pods(world)
    for secrets in (SECRETS, [{"name": "other"}], []):
        world.apply({**sample(3), "image": {"pullSecrets": secrets}})
        world.settle()
        assert pods(world) == before
        assert world.condition("MembersUpdated")["status"] == "True"
        for workload in world.of(STATEFUL_SETS):
            assert workload["spec"]["template"]["spec"].get("imagePullSecrets", []) == secrets


@pytest.mark.slow
def test_a_pod_that_cannot_pull_its_image_is_recreated_once_with_new_secrets() -> None:
    world = settled(3)
    loop = world.operator()
    world.bad_versions.add(ClusterSpec.version)
    world.end_pod(world.pod_of(3))
    for _ in range(5):
        world.step(loop)
    before, written = pods(world), len(world.writes)
    world.apply({**sample(3), "image": {"pullSecrets": SECRETS}})
    for _ in range(30):
        world.step(loop)
    assert world.pod_of(3)["spec"]["imagePullSecrets"] == SECRETS
    assert sum(words.startswith("delete Pod") for words in world.writes[written:]) == 1
    world.bad_versions.clear()
    world.settle(loop)
    assert pods(world)[:2] == before[:2]
