"""The operator reads a member's container by name, and reports why it is down now."""

from __future__ import annotations

import pytest
from raftkv_operator.api import constants
from raftkv_operator.kubectl.status_document import build_document
from raftkv_operator.observe.containers import current_termination, exit_message
from raftkv_operator.observe.interfaces import PODS

from tests.support.operator.world import SIDECAR, World, sample, settled

OLD = {"terminated": {"exitCode": 70, "message": "raftkv: the disk is full"}}


def _run(world, passes=5):
    loop = world.operator()
    for _ in range(passes):
        world.step(loop)


def _member(world, number):
    return next(one for one in world.status["members"] if one["number"] == number)


@pytest.mark.slow
def test_member_state_is_read_from_the_member_container_even_if_a_sidecar_is_listed_first():
    world = World(sample())
    world.sidecar = True
    world.settle()
    pod = world.pod_of(2)
    assert pod["status"]["containerStatuses"][0]["name"] == pod["spec"]["containers"][0]["name"] == SIDECAR
    assert world.condition("MembersUpdated")["status"] == "True"

    pod["status"]["containerStatuses"][0]["restartCount"] = 7
    assert [one["pod"]["restarts"] for one in build_document(world.cluster, world.of(PODS))["members"]] == [0, 0, 0]

    world.refusals[world.claim_uid(pod)] = (constants.EXIT_CORRUPT, "raftkv: the manifest is damaged")
    world.tick()
    world.settle()
    assert [one["number"] for one in world.status["members"]] == [1, 3, 4]


@pytest.mark.slow
def test_the_status_of_an_oom_killed_member_includes_the_memory_limit_and_omits_the_container_log():
    world = World({**sample(), "resources": {"limits": {"memory": "256Mi"}}})
    world.settle()
    world.out_of_memory.add(world.claim_uid(world.pod_of(2)))
    _run(world)
    assert _member(world, 2)["reason"] == "OOMKilled"
    assert "OOMKilled: the container ran out of memory, with a limit of 256Mi" in world.status["message"]
    assert "spec.resources" in world.status["message"]
    assert "became follower" not in str(world.status) + str(world.events)
    assert [one["type"] for one in world.events if one["reason"] == "OOMKilled"] == ["Warning"]


def test_a_crash_that_a_member_recovered_from_is_not_reported_as_the_cause_of_a_later_quorum_loss():
    world = settled(3)
    world.refusals[world.claim_uid(world.pod_of(1))] = (70, "raftkv: the disk is full")
    _run(world)
    world.refusals.clear()
    world.settle()
    world.dead_hosts |= {world.host_of("demo-2"), world.host_of("demo-3")}
    _run(world)
    assert world.pod_of(1)["status"]["containerStatuses"][0]["lastState"]
    assert not _member(world, 1)["ready"]
    assert "disk is full" not in str(world.status)


@pytest.mark.parametrize(
    ("status", "current"),
    [
        ({"state": {"waiting": {"reason": "CrashLoopBackOff"}}}, True),
        ({"state": {"running": {}}, "started": False}, True),
        ({"state": {"running": {}}, "started": True}, False),
        ({"state": {"waiting": {"reason": "ContainerCreating"}}}, False),
        ({"state": {"waiting": {"reason": "ImagePullBackOff"}}}, False),
    ],
)
def test_the_last_termination_state_of_a_container_is_reported_only_during_a_crash_loop(status, current):
    assert current_termination({**status, "lastState": OLD}) == (OLD["terminated"] if current else {})


@pytest.mark.parametrize(
    ("code", "reason", "expected"),
    [
        (70, "Error", "last line"),
        (1, "Error", "last line"),
        (128, "StartError", "last line"),
        (137, "Error", "the container was killed by SIGKILL"),
        (139, "Error", "the container was killed by SIGSEGV"),
        (137, "OOMKilled", "OOMKilled: the host ran out of memory, and the container has no memory limit"),
        (255, "Unknown", ""),
        (0, "Completed", ""),
    ],
)
def test_the_exit_message_quotes_the_container_log_only_if_the_process_was_not_killed(code, reason, expected):
    terminated = {"exitCode": code, "reason": reason, "message": "first line\nlast line\n"}
    assert exit_message({}, "node", terminated) == expected
