"""Edits, reboots and evictions that overlap with starting and Terminating pods (J7, J14)."""

from __future__ import annotations

import random
from datetime import timedelta

import pytest
from raftkv_operator.api import constants

from tests.support.fixed_seeds import choose_seed
from tests.support.operator.hosts import HOSTS
from tests.support.operator.log_buffers import BUFFERS, check_changed, edit, numbers, pod_uids, run, settled_on
from tests.support.operator.member_faults import claim_uid
from tests.support.operator.state_machine import ClusterHistory
from tests.support.operator.world import NAME, World, quorum

ANNOTATED = {"annotations": {"edit": "1"}}
EVENTS = ("evict", "drain_within_budget", "uncordon", "shut_down", "boot_all", "annotate", "crash_after")


def with_slow_pods(buffer: str, start_seconds: int = 8, stop_seconds: int = 5) -> World:
    world = settled_on(buffer)
    world.start_time, world.stop_time = timedelta(seconds=start_seconds), timedelta(seconds=stop_seconds)
    return world


@pytest.mark.slow
@pytest.mark.parametrize("minutes_down", [0, 4])
@pytest.mark.parametrize(("buffer", "graceful"), [("memory", True), ("pmem", True), ("disk", False)])
def test_a_rollout_waits_for_voters_that_are_starting_after_a_host_reboot(
    buffer: str, graceful: bool, minutes_down: int
) -> None:
    world = with_slow_pods(buffer)
    before = pod_uids(world)
    for host in HOSTS[:2]:
        (world.shut_down if graceful else world.dead_hosts.add)(host)
    edit(world, pod=ANNOTATED)
    run(world, 8)
    world.now += timedelta(minutes=minutes_down)
    for host in HOSTS[:2]:
        world.boot(host)
    run(world, 8)
    assert pod_uids(world) == before
    assert world.status["message"].startswith(f"Waiting for {NAME}-1 to start")
    world.settle()
    check_changed(world)
    assert not pod_uids(world) & before


@pytest.mark.parametrize(("code", "minutes"), [(1, 0), (255, 3)], ids=["fails", "never restarts"])
def test_a_spec_edit_recreates_the_pods_of_voters_that_fail_to_start(code: int, minutes: int) -> None:
    world = settled_on("disk")
    before = pod_uids(world)
    for number in (1, 2):
        world.refusals[claim_uid(world, number)] = (code, "exited")
    run(world, 3)
    world.now += timedelta(minutes=minutes)
    edit(world, pod=ANNOTATED)
    run(world, 8)
    assert len(before - pod_uids(world)) == 2


@pytest.mark.slow
def test_an_uncordon_does_not_delete_a_pod_that_is_starting_on_another_host() -> None:
    world = with_slow_pods("pmem")
    loop, home = world.operator(), world.host_of(f"{NAME}-2")
    world.drain(home)
    while world.host_of(f"{NAME}-2") in ("", home):
        world.step(loop)
    before = pod_uids(world)
    world.cordon(home, unschedulable=False)
    world.settle()
    assert pod_uids(world) == before


@pytest.mark.parametrize("terminating", [(1,), (1, 2)])
def test_the_quorum_is_reported_as_critical_while_a_terminating_voter_still_serves(
    terminating: tuple[int, ...],
) -> None:
    world = with_slow_pods("memory")
    for number in terminating:
        world.end_pod(world.pod_of(number))
    run(world, 1)
    assert (world.status["quorum"], world.condition("Available")["status"]) == ("Critical", "True")
    assert world.condition("QuorumSafe")["message"].endswith(f"Terminating voters: {len(terminating)}")


def test_a_voter_is_not_stopped_while_the_quorum_depends_on_a_terminating_voter() -> None:
    world = with_slow_pods("disk", stop_seconds=30)
    world.end_pod(world.pod_of(1))
    world.refusals[claim_uid(world, 2)] = (constants.EXIT_USAGE, "invalid flag")
    run(world, 10)
    assert "deletionTimestamp" not in world.pod_of(2)["metadata"]


def test_the_status_suggests_an_in_place_pod_resize_for_oom_killed_members_with_in_memory_log_buffers() -> None:
    world = settled_on("memory")
    world.out_of_memory = {claim_uid(world, 1), claim_uid(world, 2)}
    edit(world, resources={"limits": {"memory": "4Gi"}})
    run(world, 8)
    message = world.status["message"]
    assert message.endswith("--subresource resize") and "kubectl delete pod" not in message


@pytest.mark.slow
@pytest.mark.parametrize("histories", [2, pytest.param(25, marks=pytest.mark.long)])
@pytest.mark.parametrize("buffer", BUFFERS)
def test_no_member_is_replaced_during_random_overlapping_spec_edits_reboots_and_evictions(
    buffer: str, histories: int
) -> None:
    first_seed = choose_seed()
    for seed in range(first_seed, first_seed + histories):
        print(f"seed {seed}")
        chance = random.Random(f"{buffer} {seed}")
        world = with_slow_pods(buffer, chance.randint(1, 12), chance.randint(0, 8))
        world.keep_hosts(*HOSTS[:4])
        (raft,) = world.clusters.values()
        life = ClusterHistory(world, world.operator())
        # Each round ends before a host has been down for long enough to justify a replacement (J13).
        for _ in range(3):
            for event in (*chance.choices(EVENTS, k=6), "boot_all"):
                life.do((event, chance.randint(1, 4)))
                for _ in range(chance.randint(0, 6)):
                    spare, loop = len(world.non_terminating_voters(raft)) - quorum(raft), life.loop
                    life.do(("pass", 1))
                    operator_crashed = life.loop is not loop
                    assert spare > 0 or operator_crashed or world.status["quorum"] != "Safe"
            life.do(("pass", 6))
        life.check_convergence()
        assert numbers(world) == [1, 2, 3]
