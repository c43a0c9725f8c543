"""A cluster that is created after its Secrets were restored from a backup keeps its CA and its passwords."""

import copy
import json
import shlex

import pytest
from raftkv_operator.api import constants
from raftkv_operator.observe.interfaces import SECRETS, STATEFUL_SETS

from tests.support.operator.world import World, sample, settled

KEPT = {"demo-tls-ca": "tls.key", "demo-user-app": "password", "demo-user-root": "password"}


def credentials(world):
    return {name: world.get(SECRETS, name)["data"][key] for name, key in KEPT.items()}


def after_restoring_secrets_of(lost, namespace="default"):
    """Returns a new world with the Secrets as Velero restores them. They record `namespace`, unless it is None."""
    world = World(sample(1))
    for secret in copy.deepcopy(lost.of(SECRETS)):
        meta = secret["metadata"]
        del meta["ownerReferences"], meta["uid"]
        meta["labels"][constants.LABEL_CLUSTER_ID] = "f" * 16
        annotations = meta.get("annotations", {})
        if annotations.pop(constants.ANNOTATION_NAMESPACE, None) and namespace:
            annotations[constants.ANNOTATION_NAMESPACE] = namespace
        world.store(SECRETS, secret)
    return world


def test_secrets_from_this_namespace_are_adopted_after_each_disaster():
    world = settled(1)
    before = credentials(world)
    for _ in range(2):
        world = after_restoring_secrets_of(world)
        world.settle()
        world.check_settled()
        assert credentials(world) == before


@pytest.mark.parametrize("namespace", ["shop", None], ids=["another namespace", "saved by 0.9.0"])
def test_other_secrets_are_adopted_only_by_the_command_in_the_status(namespace):
    lost = settled(1)
    world = after_restoring_secrets_of(lost, namespace)
    loop = world.operator()
    for _ in range(20):
        world.step(loop)
    assert (world.condition("Stalled")["reason"], world.status["remedy"]["action"]) == ("NameConflict", "AdoptSecrets")
    assert not world.of(STATEFUL_SETS) and not world.get(SECRETS, "demo-tls-ca")["metadata"].get("ownerReferences")
    words = shlex.split(world.status["remedy"]["command"])
    for name in words[words.index("secret") + 1 : words.index("-n")]:
        secret = world.get(SECRETS, name)
        secret["metadata"]["annotations"] |= json.loads(words[-1])["metadata"]["annotations"]
        world.touch(secret)
    world.settle()
    world.check_settled()
    assert credentials(world) == credentials(lost)


def test_the_secrets_of_an_existing_cluster_get_their_namespace():
    world = settled(1)
    for name in KEPT:
        del world.get(SECRETS, name)["metadata"]["annotations"][constants.ANNOTATION_NAMESPACE]
    world.settle()
    found = {world.get(SECRETS, name)["metadata"]["annotations"][constants.ANNOTATION_NAMESPACE] for name in KEPT}
    assert found == {"default"}
