"""J9: scaling in keeps the members spread over zones and hosts, whichever member leads."""

import pytest
from raftkv_operator.api.pods import LABEL_ZONE
from raftkv_operator.observe.interfaces import NODES

from tests.support.operator.hosts import HOSTS
from tests.support.operator.log_buffers import numbers
from tests.support.operator.world import World, sample, settled

pytestmark = pytest.mark.slow


def scale_in(world, leader, *sizes):
    (raft,) = world.clusters.values()
    raft.leader = next(key for key, (identity, _) in raft.members.items() if identity.number == leader)
    for size in sizes:
        world.scale(size)
        world.settle()
        world.check_settled()


def in_zones(zones):
    world = settled(len(zones))
    for number, zone in enumerate(zones, 1):
        world.get(NODES, world.host_of(f"demo-{number}"))["metadata"]["labels"][LABEL_ZONE] = zone
    return world


@pytest.mark.parametrize("leader", [1, 4, 5])
@pytest.mark.parametrize("zones", ["abcab", "aaabc", "aabbcac"])
def test_j9_one_member_stays_in_each_zone_without_a_leadership_transfer(zones, leader):
    world = in_zones(zones)
    scale_in(world, leader, 3)
    assert {zones[number - 1] for number in numbers(world)} == set("abc")
    assert leader in numbers(world)


@pytest.mark.parametrize("sizes", [(3,), (4, 3)])
def test_j9_one_member_stays_on_each_host(sizes):
    world = World({**sample(5), "scheduling": {"antiAffinity": "Preferred"}})
    world.keep_hosts(*HOSTS[:3])
    world.settle()
    scale_in(world, 4, *sizes)
    assert [len(world.pods_on(host)) for host in HOSTS[:3]] == [1, 1, 1]


def test_j9_a_standby_takes_over_the_vote_of_a_member_in_a_crowded_zone():
    world = settled(3)
    world.scale(4)
    world.settle()
    for host, zone in zip(HOSTS, "aabc", strict=False):
        world.get(NODES, host)["metadata"]["labels"][LABEL_ZONE] = zone
    scale_in(world, 1, 3)
    assert numbers(world) == [1, 3, 4]


def test_j9_an_unreachable_member_leaves_even_if_it_is_alone_in_its_zone():
    world = in_zones("abcab")
    world.refusals[world.claim_uid(world.pod_of(3))] = (137, "killed")
    scale_in(world, 1, 3)
    assert numbers(world) == [1, 2, 4]
