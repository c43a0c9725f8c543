"""M3, M10: a claim without annotations may hold data. It is kept, and annotated again if its member is known."""

from __future__ import annotations

from typing import Any

import pytest
from raftkv_operator.api import constants
from raftkv_operator.observe.interfaces import CLAIMS

from tests.support.operator.world import NAME, World, sample, settled

IDENTITY = (constants.ANNOTATION_CLUSTER_ID, constants.ANNOTATION_MEMBER_ID, constants.ANNOTATION_DISK_UUID)


def strip(world: World) -> None:
    """Removes the annotations from every claim."""
    for claim in world.of(CLAIMS):
        claim["metadata"].pop("annotations", None)
        world.touch(claim)


def uids(world: World) -> set[str]:
    return {claim["metadata"]["uid"] for claim in world.of(CLAIMS)}


def identities(world: World) -> list[Any]:
    return [[(claim["metadata"].get("annotations") or {}).get(one) for one in IDENTITY] for claim in world.of(CLAIMS)]


def retained(replicas: int = 3) -> World:
    world = settled(replicas)
    world.apply(sample(replicas, whenDeleted="Retain"))
    return world


@pytest.mark.slow
def test_m10_unannotated_pvcs_of_an_earlier_cluster_survive_the_creation_and_deletion_of_a_new_cluster() -> None:
    world = retained()
    world.settle()
    world.delete_cluster()
    world.settle()
    world.objects.pop(("raftkvclusters", NAME))
    strip(world)
    old = uids(world)
    world.apply({**sample(3), "bootstrap": {"identity": "New"}})
    loop = world.settle()
    assert old < uids(world)
    assert f"may hold data: data-{NAME}-1, data-{NAME}-2, data-{NAME}-3" in world.status["message"]
    world.delete_cluster()
    world.settle(loop)
    assert uids(world) == old, "policy Delete does not apply to another cluster's claims"


def test_m3_identity_annotations_are_restored_from_the_running_member() -> None:
    world = settled(3)
    before = identities(world)
    strip(world)
    world.settle()
    assert identities(world) == before
    world.cluster.pop("status")
    world.settle()
    world.check_settled()


@pytest.mark.parametrize("lost", IDENTITY)
def test_m3_a_single_missing_identity_annotation_is_restored(lost: str) -> None:
    world = settled(1)
    before = identities(world)
    (claim,) = world.of(CLAIMS)
    claim["metadata"]["annotations"].pop(lost)
    world.settle()
    assert identities(world) == before


def test_m3_a_recreated_claim_does_not_get_the_identity_of_the_running_member() -> None:
    """The user removed the claim's finalizer and re-created the claim while its pod kept running."""
    world = settled(1)
    strip(world)
    world.tick()
    (claim,) = world.of(CLAIMS)
    world.now = world.now.replace(year=2027)
    claim["metadata"]["creationTimestamp"] = world.now.strftime("%Y-%m-%dT%H:%M:%SZ")
    loop = world.operator()
    for _ in range(10):
        world.step(loop)
    assert identities(world) == [[None] * 3]


@pytest.mark.parametrize("lost", [IDENTITY, ()], ids=["identity", "all"])
def test_m10_the_retain_policy_keeps_member_claims_that_lost_their_annotations(lost: tuple[str, ...]) -> None:
    world = retained()
    loop = world.settle()
    before = uids(world)
    for claim in world.of(CLAIMS):
        notes = claim["metadata"]["annotations"]
        claim["metadata"]["annotations"] = {k: v for k, v in notes.items() if lost and k not in lost}
    world.delete_cluster()
    world.settle(loop)
    assert uids(world) == before


def test_m10_a_claim_that_never_had_a_member_identity_is_deleted_despite_the_retain_policy() -> None:
    world = World(sample(3, whenDeleted="Retain"))
    loop = world.operator()
    while not world.of(CLAIMS):
        world.step(loop)
    world.delete_cluster()
    world.settle(loop)
    assert not world.of(CLAIMS)
