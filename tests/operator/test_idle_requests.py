"""An idle cluster costs few API requests, and a deleted Secret is still noticed."""

from __future__ import annotations

from datetime import timedelta
from types import SimpleNamespace

import pytest
from raftkv_operator import loop as loop_module
from raftkv_operator.api.access import DEFAULT_AUTH
from raftkv_operator.observe.cache import CHILDREN, Cache
from raftkv_operator.observe.interfaces import CLUSTERS, SECRETS
from raftkv_operator.resources.connection_secret import password_in

from tests.support.operator.world import World, copy_of

pytestmark = [pytest.mark.slow, pytest.mark.real_time]
MAX_REQUESTS_PER_HOUR = 300


class IdleCluster:
    """A converged cluster whose operator has a watch cache, and passes at the real interval."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, local_disks: bool = False, **fields) -> None:
        world = self.world = World({"replicas": 3, **fields})
        world.local_disks = local_disks
        monkeypatch.setattr(loop_module, "time", SimpleNamespace(monotonic=self._seconds))
        monkeypatch.setattr(loop_module, "random", SimpleNamespace(randint=min))  # the most frequent full reads
        self.converge()

    def _seconds(self) -> float:
        return self.world.now.timestamp()

    def converge(self) -> None:
        self.world.settle()
        self._cache = Cache(lambda _: None)
        self._loop = self.world.operator(cache=self._cache)
        self.run(loop_module.RESYNC_SECONDS)

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / loop_module.RESYNC_SECONDS)):
            for resource in (CLUSTERS, *CHILDREN):
                for found in self.world.of(resource):
                    self._cache.feed(resource, copy_of(found), deleted=False)
            self.world.step(self._loop)
            self.world.now += timedelta(seconds=loop_module.RESYNC_SECONDS - 1)

    def requests_per_hour(self) -> float:
        """Measures the time from one full read to the next."""
        seconds = loop_module.SECRET_POLL_SECONDS * min(loop_module.REPAIR_POLLS)
        requests, writes = self.world.requests, self.world.side_effects
        self.run(seconds)
        assert self.world.side_effects == writes
        return (self.world.requests - requests) * 3600 / seconds


def test_an_idle_default_cluster_stays_within_its_request_budget(monkeypatch):
    assert IdleCluster(monkeypatch).requests_per_hour() < MAX_REQUESTS_PER_HOUR


def test_a_hibernated_cluster_does_not_read_its_hosts_in_every_pass(monkeypatch):
    cluster = IdleCluster(monkeypatch, local_disks=True)
    cluster.world.scale(0)
    cluster.converge()
    assert cluster.requests_per_hour() < 2 * MAX_REQUESTS_PER_HOUR


@pytest.mark.parametrize("more_users", [0, 12])
def test_a_secret_that_is_deleted_right_after_a_poll_is_noticed_within_two_minutes(monkeypatch, more_users):
    users = [*DEFAULT_AUTH["users"], *({"name": f"user{number}"} for number in range(more_users))]
    cluster = IdleCluster(monkeypatch, replicas=1, auth={**DEFAULT_AUTH, "users": users})
    names = [secret["metadata"]["name"] for secret in cluster.world.of(SECRETS)]
    for name in names[-1:] if more_users else names:
        cluster.converge()
        del cluster.world.objects[SECRETS.plural, name]
        cluster.run(110)  # one interval of passes has elapsed since the poll
        assert cluster.world.get(SECRETS, name) is not None, name


def test_a_supplied_password_is_copied_within_half_a_minute(monkeypatch):
    cluster = IdleCluster(monkeypatch, replicas=1)
    world = cluster.world
    supplied = world.store(SECRETS, {"metadata": {"name": "mine"}, "data": {"password": "b25l"}})
    world.apply({"replicas": 1, "auth": {**DEFAULT_AUTH, "rootPasswordSecretName": "mine"}})
    cluster.converge()
    supplied["data"]["password"] = "dHdv"
    world.touch(supplied)
    cluster.run(20)
    assert password_in(world.get(SECRETS, "demo-user-root")) == "two"
