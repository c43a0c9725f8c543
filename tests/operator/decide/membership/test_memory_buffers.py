"""Members whose log buffer is in their pod's memory (J13, M2)."""

from __future__ import annotations

import json
from datetime import timedelta

import pytest
from raftkv_operator.api import constants
from raftkv_operator.observe.interfaces import PODS

from tests.support.operator.log_buffers import check_changed, edit, numbers, pod_uids, run, settled_on
from tests.support.operator.member_faults import claim_uid
from tests.support.operator.rules import KILLED
from tests.support.operator.spec_cases import MEMORY
from tests.support.operator.world import NAME, World, raft_voters, sample

pytestmark = pytest.mark.slow

MORE_MEMORY = {"limits": {"memory": "4Gi"}}


def test_draining_a_host_moves_its_member_without_replacing_it() -> None:
    world = settled_on("memory")
    host = world.host_of(f"{NAME}-2")
    world.drain(host)
    world.tick()
    world.settle()
    check_changed(world)
    assert world.host_of(f"{NAME}-2") != host


def test_a_member_whose_pod_is_force_deleted_is_replaced_immediately() -> None:
    world = settled_on("memory")
    start = world.now
    world.end_pod(world.pod_of(2), clean=False)
    world.tick()
    loop = world.operator()
    while 4 not in numbers(world):
        world.step(loop)
    assert world.now - start < timedelta(seconds=10)
    world.settle(loop)
    world.check_settled()
    assert numbers(world) == [1, 3, 4]


def test_a_member_on_a_lost_host_is_replaced_after_one_minute() -> None:
    world = settled_on("memory")
    start = world.now
    world.dead_hosts.add(world.host_of(f"{NAME}-2"))
    loop = world.operator()
    while 4 not in numbers(world):
        world.step(loop)
    assert timedelta(minutes=1) <= world.now - start < timedelta(seconds=90)


@pytest.mark.parametrize("lost", [(1, 2), (1, 2, 3)], ids=["majority", "all"])
def test_the_status_suggests_a_working_recovery_command_when_a_majority_of_log_buffers_is_lost(
    lost: tuple[int, ...],
) -> None:
    world = settled_on("memory")
    for number in lost:
        world.end_pod(world.pod_of(number), clean=False)
    run(world, 80)
    assert numbers(world) == [1, 2, 3]
    assert world.condition("Available")["status"] == "False"
    recovery = dict(world.status["recovery"])
    assert f"{NAME}-2 (log buffer lost)" in recovery["message"]
    assert recovery["member"] == f"{NAME}-{1 if 3 in lost else 3}"
    assert ("the newest acknowledged writes may be missing" in recovery["message"]) == (3 in lost)
    edit(world, **json.loads(recovery["command"].partition(" -p ")[2].strip("'"))["spec"])
    world.settle()
    world.check_settled()
    assert world.status["identity"]["givenUp"] == recovery["clusterID"]


@pytest.mark.parametrize("code", [KILLED, constants.EXIT_NEWER, constants.EXIT_USAGE])
def test_pods_of_crashed_members_that_the_quorum_needs_are_not_recreated_for_a_spec_edit(code: int) -> None:
    world = settled_on("memory")
    for number in (1, 2):
        world.refusals[claim_uid(world, number)] = (code, "exited")
    run(world, 5)
    world.now += timedelta(minutes=10)
    before = pod_uids(world)
    edit(world, resources=MORE_MEMORY)
    run(world, 20)
    assert pod_uids(world) == before
    assert "deleting its pod would delete its log buffer in memory" in world.status["message"]
    world.refusals.clear()
    world.settle()
    check_changed(world)


def test_a_crashed_member_gets_time_to_recover_before_its_pod_is_recreated_for_a_spec_edit() -> None:
    world = settled_on("memory")
    world.refusals[claim_uid(world, 2)] = (KILLED, "killed")
    world.tick()
    before = pod_uids(world)
    edit(world, resources=MORE_MEMORY)
    run(world, 20)
    assert pod_uids(world) == before
    world.now += timedelta(minutes=3)
    run(world, 3)
    assert len(before - pod_uids(world)) == 1


def test_hibernation_waits_for_a_crashed_member_to_flush_its_log_buffer() -> None:
    world = settled_on("memory")
    world.refusals[claim_uid(world, 2)] = (KILLED, "killed")
    world.tick()
    edit(world, replicas=0)
    run(world, 20)
    assert [pod["metadata"]["name"] for pod in world.of(PODS)] == [f"{NAME}-2-0"]
    world.refusals.clear()
    world.tick()
    world.settle()
    edit(world, replicas=3)
    world.settle()
    check_changed(world)


@pytest.mark.parametrize("restarts", [True, False])
def test_cluster_deletion_with_retained_disks_gives_crashed_members_time_to_flush_their_log_buffers(
    restarts: bool,
) -> None:
    world = settled_on("memory")
    edit(world, storage={"retentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"}})
    for number in (1, 2):
        world.refusals[claim_uid(world, number)] = (KILLED, "killed")
    world.tick()
    world.delete_cluster()
    run(world, 10)
    assert sorted(pod["metadata"]["name"] for pod in world.of(PODS)) == [f"{NAME}-1-0", f"{NAME}-2-0"]
    if restarts:
        world.refusals.clear()
    else:
        world.now += timedelta(minutes=3)
    world.tick()
    world.settle()
    assert not world.of(PODS)
    assert sum(bool(disk.dirty_on) for disk in world.disks.values()) == (0 if restarts else 2)


@pytest.mark.parametrize("restarts", [True, False])
def test_a_recovery_does_not_delete_the_log_buffer_of_the_crashed_member_that_it_recovers_from(restarts: bool) -> None:
    world = settled_on("memory")
    for number in (1, 2):
        world.end_pod(world.pod_of(number), clean=False)
    world.refusals[claim_uid(world, 3)] = (KILLED, "killed")
    run(world, 45)
    before, cluster_id = pod_uids(world), world.status["clusterID"]
    edit(world, recovery={"clusterID": cluster_id, "member": f"{NAME}-3"})
    run(world, 10)
    assert pod_uids(world) == before
    assert f"kubectl logs {NAME}-3-0" in world.status["message"]
    if not restarts:
        world.end_pod(world.pod_of(3), clean=False)
    world.refusals.clear()
    world.tick()
    world.settle()
    world.check_settled()
    assert world.status["identity"]["givenUp"] == cluster_id


@pytest.mark.parametrize(
    ("voters", "lost", "subject"), [(1, (1,), "first member, demo-1, was"), (3, (2, 3), "voters demo-2, demo-3 were")]
)
def test_losing_a_member_during_bootstrap_is_reported_as_bootstrap_failed(
    voters: int, lost: tuple[int, ...], subject: str
) -> None:
    world = World({**sample(3), "logBuffer": MEMORY})
    loop = world.operator()
    while not any(raft.leader and len(raft_voters(raft)) == voters for raft in world.clusters.values()):
        world.step(loop)
    assert world.status["identity"]["phase"] == "Latched"
    for number in lost:
        world.end_pod(world.pod_of(number), clean=False)
    run(world, 15)
    stalled = world.condition("Stalled")
    assert stalled["reason"] == "BootstrapFailed"
    assert f"{subject} lost before bootstrap completed. The cluster never accepted a write" in stalled["message"]
