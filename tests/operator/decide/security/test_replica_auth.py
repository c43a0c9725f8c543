"""A new replica cluster with ``spec.auth`` never serves anonymous clients (M2)."""

from __future__ import annotations

import pytest
from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import SECRETS

from tests.support.operator.log_buffers import edit
from tests.support.operator.replica_cluster import SOURCE
from tests.support.operator.world import World, sample

pytestmark = pytest.mark.slow

AUTH = {"users": [{"name": "shop"}]}


def _follow(**fields: bool) -> Object:
    return {"follow": {"endpoints": [SOURCE], **fields}}


def _awaits_auth(world: World) -> bool:
    return any(raft.settings.awaits_auth for raft in world.clusters.values())


def _run(world: World) -> None:
    loop = world.operator()
    for _ in range(45):
        world.step(loop)
        is_open = any(raft.settings.opened for raft in world.clusters.values())
        assert not is_open or world.accounts.enabled or _awaits_auth(world)


def _following(auth: Object) -> World:
    world = World({**sample(1), "bootstrap": _follow(), "auth": auth})
    _run(world)
    assert world.status["follow"]["phase"] == "Following"
    return world


@pytest.mark.parametrize(("field", "phase"), [("cutover", "TakingOver"), ("promote", "Done")])
def test_authentication_is_enabled_as_soon_as_the_cluster_accepts_writes(field: str, phase: str) -> None:
    world = _following(AUTH)
    assert not world.accounts.users and world.get(SECRETS, "demo-user-shop") is not None
    assert world.condition("AuthEnforced")["reason"] == "ClientsRejected"
    assert world.condition("Ready")["status"] == "True"
    edit(world, bootstrap=_follow(**{field: True}))
    _run(world)
    assert world.status["follow"]["phase"] == phase and world.accounts.enabled and "shop" in world.accounts.users
    world.move.closed = True
    world.settle()
    assert not _awaits_auth(world)


def test_a_promoted_cluster_with_a_missing_root_password_secret_still_rejects_clients_after_status_loss() -> None:
    world = _following({"rootPasswordSecretName": "missing"})
    assert "Secret missing" in world.status["message"]
    edit(world, bootstrap=_follow(promote=True))
    _run(world)
    del world.cluster["status"]
    _run(world)
    assert _awaits_auth(world) and not world.accounts.enabled


def test_a_replica_cluster_permanently_stops_rejecting_clients_once_auth_is_replicated() -> None:
    world = _following(AUTH)
    for enabled in (True, False):
        world.accounts.enabled = enabled
        world.settle()
        assert not _awaits_auth(world) and not world.accounts.users


def test_a_replica_cluster_permanently_stops_rejecting_clients_once_the_spec_disables_auth() -> None:
    world = _following(AUTH)
    for enabled in (False, True):
        edit(world, auth={**AUTH, "enabled": enabled})
        world.settle()
        assert not _awaits_auth(world)
    assert world.condition("AuthEnforced")["reason"] == "AuthNotEnforced"
