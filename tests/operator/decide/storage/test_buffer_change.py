"""Changing the medium or source of the log buffer (M18), and rejecting a buffer that the members cannot use."""

from __future__ import annotations

from datetime import timedelta
from itertools import permutations

import pytest
from raftkv_operator.api import constants
from raftkv_operator.observe.interfaces import CLAIMS, PODS, STATEFUL_SETS

from tests.support.operator.hosts import buffer_volume
from tests.support.operator.log_buffers import (
    BUFFERS,
    check_changed,
    edit,
    numbers,
    pod_buffers,
    pod_uids,
    run,
    settled_on,
)
from tests.support.operator.member_faults import claim_uid
from tests.support.operator.rules import KILLED
from tests.support.operator.spec_cases import LOCAL_DISK, MEMORY
from tests.support.operator.world import World, sample

DURABLE_CHANGES = [("disk", "claim"), ("disk", "memory"), ("pmem", "disk"), ("pmem", "local-disk"), ("claim", "pmem")]


def _quick_and_long(changes: list[tuple[str, str]], every: int) -> list[object]:
    """Returns the changes as test parameters, of which only each ``every``-th runs in the short form."""
    return [pytest.param(*change, marks=pytest.mark.long if i % every else ()) for i, change in enumerate(changes)]


@pytest.mark.parametrize(("old", "new"), _quick_and_long(list(permutations(BUFFERS, 2)), every=3))
def test_members_change_their_buffer_one_at_a_time_and_keep_their_disks(old: str, new: str) -> None:
    world = settled_on(old)
    edit(world, logBuffer=BUFFERS[new])
    before = len(world.writes)
    world.settle()
    check_changed(world)
    ends = [write for write in world.writes[before:] if write.startswith(("evict", "delete Pod"))]
    assert sorted(ends) == [f"evict demo-{number}-0" for number in (1, 2, 3)]


@pytest.mark.parametrize(("old", "new"), DURABLE_CHANGES)
def test_m18_members_that_stopped_without_a_drain_recover_on_the_old_buffer_first(old: str, new: str) -> None:
    world = settled_on(old)
    edit(world, logBuffer=BUFFERS[new])
    loop = world.operator()
    while not all(constants.ANNOTATION_BUFFER_CHANGE in s["metadata"]["annotations"] for s in world.of(STATEFUL_SETS)):
        world.step(loop)
    for pod in world.of(PODS):
        world.end_pod(pod, clean=False)
    world.settle(loop)
    check_changed(world)
    assert not [event for event in world.events if event["reason"] in ("ReplacingMember", "Stalled")]


@pytest.mark.parametrize(("old", "new"), _quick_and_long(DURABLE_CHANGES, every=3))
def test_a_member_that_is_down_during_the_change_keeps_its_entries(old: str, new: str) -> None:
    world = settled_on(old)
    world.refusals[claim_uid(world, 2)] = (KILLED, "killed")
    world.tick()
    healthy = {world.pod_of(number)["metadata"]["uid"] for number in (1, 3)}
    edit(world, logBuffer=BUFFERS[new])
    run(world, 30)
    assert healthy <= pod_uids(world), "no other member restarts meanwhile"
    world.refusals.clear()
    world.settle()
    check_changed(world)


@pytest.mark.parametrize("new", ["disk", "claim"])
def test_a_member_that_loses_its_memory_during_the_change_is_replaced(new: str) -> None:
    world = settled_on("memory")
    edit(world, logBuffer=BUFFERS[new])
    loop = world.operator()
    while "emptyDir" in buffer_volume(world.get(STATEFUL_SETS, "demo-2")["spec"]["template"]):
        world.step(loop)
    world.end_pod(world.pod_of(2), clean=False)
    world.settle(loop)
    world.check_settled()
    assert numbers(world) == [1, 3, 4]
    assert {buffer.place for buffer in pod_buffers(world)} == {world.spec.log_buffer.place}


@pytest.mark.parametrize("then", ["disk", "claim"])
def test_a_mistyped_host_path_stops_one_member_until_it_is_corrected(then: str) -> None:
    world = settled_on("disk")
    world.missing_paths.add("/mnt/nvme")
    edit(world, logBuffer=LOCAL_DISK)
    run(world, 40)
    assert world.status["readyReplicas"] == 2
    edit(world, logBuffer=BUFFERS[then])
    world.settle()
    check_changed(world)


def test_a_hibernated_cluster_wakes_on_the_new_buffer() -> None:
    world = settled_on("pmem")
    world.end_pod(world.pod_of(1), clean=False)
    edit(world, replicas=0, logBuffer=BUFFERS["claim"])
    world.settle()
    edit(world, replicas=3)
    world.settle()
    check_changed(world)


def test_a_recovery_during_a_change_reads_the_old_buffer() -> None:
    world = settled_on("pmem")
    for number in (1, 2):
        world.refusals[claim_uid(world, number)] = (constants.EXIT_CORRUPT, "raftkv: damaged")
    world.refusals[claim_uid(world, 3)] = (KILLED, "killed")
    run(world, 70)
    edit(world, logBuffer=BUFFERS["claim"], recovery={"clusterID": world.status["clusterID"], "member": "demo-3"})
    loop = world.operator()
    while not world.status["identity"].get("givenUp"):
        world.step(loop)
    del world.refusals[claim_uid(world, 3)]
    world.settle(loop)  # The model raises an error if the init container does not mount the undrained buffer.
    world.check_settled()
    assert {buffer.place for buffer in pod_buffers(world)} == {world.spec.log_buffer.place}


@pytest.mark.parametrize("when", [pytest.param("before", marks=pytest.mark.long), "after"])
@pytest.mark.parametrize(("old", "new"), _quick_and_long([("claim", "memory"), *DURABLE_CHANGES], every=6))
def test_a_change_survives_a_crash_of_the_operator_at_any_side_effect(old: str, new: str, when: str) -> None:
    start = settled_on(old)
    edit(start, logBuffer=BUFFERS[new])
    undisturbed = start.fork()
    undisturbed.settle()
    for at in range(start.side_effects + 1, undisturbed.side_effects + 1):
        world = start.fork()
        world.crash_at = (at, when)
        world.settle()
        check_changed(world)


def _rejection(world: World) -> str:
    stalled = world.condition("Stalled")
    assert (stalled["status"], stalled["reason"]) == ("True", "LogBufferRejected")
    return str(stalled["message"])


@pytest.mark.parametrize("new", ["local-disk", "claim", "memory"])
def test_a_new_medium_is_rejected_until_the_upgrade_is_finalized(new: str) -> None:
    world = World({**sample(3), "version": "0.2.0"})
    world.settle()
    edit(world, logBuffer=BUFFERS[new])
    before = pod_uids(world)
    run(world, 5)
    assert "requires version 0.3.0 or later, but spec.version is 0.2.0" in _rejection(world)
    assert pod_uids(world) == before
    edit(world, version="0.3.0")
    run(world, 30)
    assert "the upgrade to 0.3.0 is not finalized" in _rejection(world)
    assert (world.status["version"], {buffer.medium for buffer in pod_buffers(world)}) == (
        "0.3.0",
        {"PersistentMemory"},
    )
    world.now += timedelta(hours=25)
    world.settle()
    check_changed(world)


def test_the_media_of_the_previous_release_can_be_changed_before_the_upgrade() -> None:
    world = World({**sample(3), "version": "0.2.0"})
    world.settle()
    edit(world, logBuffer=BUFFERS["disk"])
    world.settle()
    check_changed(world)


def test_nothing_is_created_for_a_new_cluster_whose_version_lacks_the_medium() -> None:
    world = World({**sample(3), "version": "0.2.0", "logBuffer": MEMORY})
    run(world, 5)
    assert "requires version 0.3.0" in _rejection(world)
    assert not world.of(CLAIMS)


def test_a_buffer_in_memory_must_fit_in_the_memory_limit() -> None:
    world = settled_on("memory")
    edit(world, resources={"limits": {"memory": "255Mi"}})
    before = pod_uids(world)
    run(world, 10)
    assert "a log buffer of 64Mi in memory requires at least 256Mi" in _rejection(world)
    assert pod_uids(world) == before
    edit(world, resources={"limits": {"memory": "256Mi"}})
    world.settle()
    check_changed(world)
