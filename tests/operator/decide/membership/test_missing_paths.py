"""J3: a directory on which a member has run vanishes, as on a re-imaged host."""

from datetime import timedelta

import pytest
from raftkv_operator.api import constants
from raftkv_operator.observe.interfaces import CLAIMS

from tests.support.operator.hosts import HOSTS
from tests.support.operator.log_buffers import BUFFERS, edit, numbers, run, settled_on
from tests.support.operator.world import settled

pytestmark = pytest.mark.slow


def wait(world, minutes):
    for _ in range(minutes // 2):
        run(world, 3)
        world.now += timedelta(minutes=2)
    run(world, 3)


def vanished(kind):
    world = settled(3, local_disks=True) if kind == "data" else settled_on(kind)
    edit(world, nodeLossPolicy={"replaceAfter": "20m"})
    world.lose_directory(world.pod_of(2), buffer=kind != "data")
    return world


def claim_names(world):
    return {claim["metadata"]["name"] for claim in world.of(CLAIMS)}


@pytest.mark.parametrize("new_pod", [False, True])
@pytest.mark.parametrize("kind", ["data", "pmem", "claim"])
def test_j3_the_member_is_replaced_after_the_grace_period_and_its_claims_are_kept(kind, new_pod):
    world = vanished(kind)
    own = {name for name in claim_names(world) if "demo-2" in name}
    if new_pod:
        world.end_pod(world.pod_of(2), clean=False)
    wait(world, 16)
    assert numbers(world) == [1, 2, 3] and world.condition("Stalled")["status"] == "False"
    assert "MountVolume" in world.status["message"] and "replaceAfter" in world.status["message"]
    world.settle()
    world.check_settled()
    assert numbers(world) == [1, 3, 4]
    world.delete_cluster()
    world.settle()
    assert claim_names(world) == own


def test_j3_the_member_yields_the_only_free_host_to_a_replacement_with_a_new_volume():
    world = vanished("data")
    world.keep_hosts(*HOSTS[:3])
    world.settle()
    assert numbers(world) == [1, 3, 4] and "data-demo-2" in claim_names(world)


def test_j3_a_cluster_wakes_without_a_member_whose_directory_is_missing():
    world = vanished("data")
    for replicas in (0, 3):
        world.scale(replicas)
        world.settle()
    assert numbers(world) == [1, 3, 4]


def test_j3_the_return_of_a_host_path_cancels_a_replacement_that_could_not_use_that_host():
    world = vanished("pmem")
    world.keep_hosts(*HOSTS[:3])
    wait(world, 36)
    assert numbers(world) == [1, 2, 3, 4] and world.host_of("demo-2")
    world.lost_directories.clear()
    world.settle()
    assert numbers(world) == [1, 2, 3]
    assert constants.ANNOTATION_PATH_MISSING not in world.get(CLAIMS, "data-demo-2")["metadata"]["annotations"]


@pytest.mark.parametrize("replicas", [1, 3])
def test_j3_a_cluster_that_loses_every_directory_stalls_until_they_return(replicas):
    world = settled(replicas, local_disks=True)
    before = numbers(world)
    for number in before:
        world.lose_directory(world.pod_of(number), buffer=False)
    wait(world, 30)
    assert world.condition("Stalled")["status"] == "True" and "does not exist" in world.status["message"]
    assert "member" not in world.status.get("recovery", {}), "J17: no recovery from a disk that cannot be mounted"
    world.lost_directories.clear()
    world.settle()
    assert numbers(world) == before


def test_j1_a_member_that_moves_to_a_host_without_the_path_is_not_replaced():
    world = settled_on("pmem")
    edit(world, nodeLossPolicy={"replaceAfter": "20m"})
    previous = world.host_of("demo-2")
    world.cordon(previous)
    location, error = list(world.directories(world.pod_of(2)).items())[-1]
    for unprepared in set(HOSTS) - {world.host_of(f"demo-{number}") for number in numbers(world)}:
        world.lost_directories[location.replace(previous, unprepared)] = error
    world.end_pod(world.pod_of(2))
    wait(world, 40)
    assert numbers(world) == [1, 2, 3] and world.host_of("demo-2") != previous
    assert "MountVolume" in world.status["message"] and world.condition("Stalled")["status"] == "True"


@pytest.mark.parametrize("cause", ["mistyped path", "other error"])
def test_j1_other_mount_failures_stall_and_replace_no_member(cause):
    if cause == "mistyped path":
        world = settled_on("pmem")
        world.missing_paths.add("/mnt/nvme")
        edit(world, logBuffer=BUFFERS["local-disk"])
    else:
        world = vanished("data")
        (volume,) = world.lost_directories
        world.lost_directories[volume] = f'MountVolume.SetUp failed for volume "{volume}" : input/output error'
    wait(world, 40)
    assert numbers(world) == [1, 2, 3] and "MountVolume" in world.status["message"]
    assert world.condition("Stalled")["status"] == "True"
