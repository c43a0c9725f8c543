"""J2: when the operator reads Nodes, and when their state counts as unknown."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any

import pytest
from raftkv_operator.observe.host_view import HostView
from raftkv_operator.observe.hosts import CACHE_TTL, CACHE_TTL_ON_ERROR, Hosts
from raftkv_operator.observe.interfaces import NODES, KubeError
from raftkv_operator.observe.state import Observed

from tests.support.operator.world import NAME, World, settled


def observe_hosts(world: World, hosts: Hosts) -> dict[str, HostView]:
    """Observes the host of the second member, which has been unready for a minute."""

    async def observe() -> Observed:
        return await hosts.observe((await world.observe()).observed)

    return dict(asyncio.run(observe()).placement.hosts)


@pytest.mark.slow
def test_cached_node_state_is_kept_if_the_api_server_returns_500_and_cleared_if_it_returns_403(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = settled(3)
    host = world.host_of(f"{NAME}-2")
    loop = world.operator()
    world.dead_hosts.add(host)
    for _ in range(30):
        world.step(loop)
    hosts, right, code = Hosts(world.kube, lambda: world.now), type(world.kube).get, [500]
    assert not observe_hosts(world, hosts)[host].ready

    async def failing(self: Any, resource: Any, namespace: str, name: str) -> Any:
        if resource is NODES:
            raise KubeError(code[0], "", name)
        return await right(self, resource, namespace, name)

    monkeypatch.setattr(type(world.kube), "get", failing)
    world.now += CACHE_TTL + timedelta(seconds=1)
    assert not observe_hosts(world, hosts)[host].ready
    code[0] = 403
    assert observe_hosts(world, hosts) == {}
    code[0] = 500
    world.now += CACHE_TTL_ON_ERROR
    assert observe_hosts(world, hosts) == {}


def test_the_operator_does_not_read_the_node_objects_of_running_members() -> None:
    world = settled(3)
    hosts = Hosts(world.kube, lambda: world.now)
    assert observe_hosts(world, hosts) == {}
