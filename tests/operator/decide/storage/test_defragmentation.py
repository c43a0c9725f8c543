"""``spec.defragmentation``: which member is defragmented when, and how that is reported."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from raftkv_operator.observe.admin_types import DefragmentationState
from raftkv_operator.observe.interfaces import PODS

from tests.support.operator.hosts import Disk
from tests.support.operator.world import NAME, World, settled

pytestmark = pytest.mark.slow

MIB = 1 << 20
HOUR_SECONDS = 3600
SPARSE = DefragmentationState(file_bytes=1000 * MIB, reclaimable_bytes=900 * MIB)


def disks(world: World) -> dict[int, Disk]:
    return {disk.identity.number: disk for disk in world.disks.values() if disk.identity is not None}


def cluster(state: DefragmentationState | None = SPARSE, **policy: Any) -> World:
    """Returns three members that report ``state``, with defragmentation enabled."""
    world = settled(3)
    for disk in disks(world).values():
        disk.defragmentation = state
    world.apply({**world.cluster["spec"], "defragmentation": policy})
    return world


def active(world: World) -> list[int]:
    """Lets a new operator come to rest, and returns the numbers of the members that are then defragmenting."""
    world.settle()
    return [number for number, disk in disks(world).items() if disk.defragmentation and disk.defragmentation.active]


def finish(world: World, number: int, error: str = "") -> None:
    """Ends a defragmentation. The file is immediately sparse again, so only the interval prevents another one."""
    outcome = replace(SPARSE, finished_at=world.now, error=error, reclaimed_bytes=0 if error else 900 * MIB)
    disks(world)[number].defragmentation = outcome


def events(world: World, reason: str) -> list[str]:
    return [event["message"] for event in world.events if event["reason"] == reason]


def report(world: World, number: int) -> Any:
    return next(member for member in world.status["members"] if member["number"] == number)["defragmentation"]


def test_members_are_defragmented_one_at_a_time_and_the_leader_last() -> None:
    world = cluster()
    pods = {pod["metadata"]["uid"] for pod in world.of(PODS)}
    ready_events = events(world, "AsWished")
    order = []
    for _ in range(3):
        (number,) = active(world)
        assert active(world) == [number]
        assert report(world, number) == {"state": "Running"}
        finish(world, number)
        order.append(f"{NAME}-{number}")
    assert not active(world)
    assert len(set(order)) == 3 and order[-1] == world.status["leader"]
    assert events(world, "Defragmenting") == [f"Defragmenting the database of {name}" for name in order]
    assert events(world, "Defragmented") == [f"The database of {name} shrank by 900 MiB" for name in order]
    assert (report(world, 1)["state"], report(world, 1)["reclaimedBytes"]) == ("Succeeded", 900 * MIB)
    assert events(world, "AsWished") == ready_events, "the cluster must stay Ready"
    assert {pod["metadata"]["uid"] for pod in world.of(PODS)} == pods


def test_nothing_is_defragmented_unless_the_spec_asks_for_it() -> None:
    world = cluster()
    world.apply({key: value for key, value in world.cluster["spec"].items() if key != "defragmentation"})
    assert not active(world)


@pytest.mark.parametrize(
    ("state", "policy", "due"),
    [
        (None, {}, False),  # a release that cannot defragment
        (DefragmentationState(300 * MIB, 255 * MIB), {}, False),
        (DefragmentationState(512 * MIB, 256 * MIB), {}, True),
        (DefragmentationState(513 * MIB, 256 * MIB), {}, False),
        (DefragmentationState(2000 * MIB, 256 * MIB), {"minReclaimablePercent": 10}, True),
        (SPARSE, {"minReclaimable": "1Gi"}, False),
    ],
)
def test_defragmentation_starts_only_if_every_configured_threshold_is_reached(
    state: DefragmentationState | None, policy: dict[str, Any], due: bool
) -> None:
    assert bool(active(cluster(state, **policy))) == due


@pytest.mark.parametrize(("error", "hours"), [("", 24), ("the disk is full", 1)])
def test_a_member_is_not_defragmented_again_within_the_interval(error: str, hours: int) -> None:
    world = cluster()
    for number in disks(world):
        finish(world, number, error)
    world.tick(hours * HOUR_SECONDS - 60)
    assert not active(world)
    world.tick(60)
    assert len(active(world)) == 1


def test_a_failure_is_reported_once_and_does_not_block_the_other_members() -> None:
    world = cluster()
    (first,) = active(world)
    finish(world, first, "the disk is full")
    (second,) = active(world)
    assert active(world) == [second] != [first]
    assert events(world, "DefragmentationFailed") == [f"{NAME}-{first}: the disk is full"]
    assert report(world, first)["message"] == "the disk is full"


def test_a_defragmentation_interrupted_by_a_member_restart_is_reported_and_retried() -> None:
    world = cluster()
    (number,) = active(world)
    disks(world)[number].defragmentation = SPARSE
    assert active(world) == [number]
    assert len(events(world, "DefragmentationFailed")) == 1


def test_no_defragmentation_starts_while_a_member_is_down() -> None:
    world = cluster()
    world.dead_hosts.add(world.pod_of(3)["spec"]["nodeName"])
    loop = world.operator()
    for _ in range(10):
        world.tick()
        world.step(loop)
    assert not events(world, "Defragmenting")
