"""Member faults that several tests inject into the simulated cluster."""

from __future__ import annotations

from raftkv_operator.observe.interfaces import CLAIMS

from tests.support.operator.hosts import HOSTS
from tests.support.operator.world import NAME, World, sample, settled


def claim_uid(world: World, number: int) -> str:
    claim = world.get(CLAIMS, f"data-{NAME}-{number}")
    assert claim is not None
    return str(claim["metadata"]["uid"])


def world_with_start_failures(code: int, *numbers: int, hosts: int = len(HOSTS)) -> World:
    """Returns a world with `hosts` hosts, in which the given members refuse to start with exit code `code`."""
    world = settled(3)
    for host in HOSTS[hosts:]:
        world.remove_host(host)
    world.dead_hosts.clear()
    for number in numbers:
        world.refusals[claim_uid(world, number)] = (code, "raftkv: no")
    return world


def world_with_unschedulable_member() -> World:
    """Returns a world in which a member is unschedulable because the other pods still have required anti-affinity."""
    world = world_with_start_failures(0, hosts=2)
    for disk in world.disks.values():
        disk.ring = "" if disk.ring == HOSTS[2] else disk.ring
    world.apply({**sample(3), "scheduling": {"antiAffinity": "Preferred"}})
    return world
