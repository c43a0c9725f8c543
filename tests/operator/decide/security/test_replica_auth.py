"""A new replica cluster with ``spec.auth`` never serves anonymous clients (M2)."""

from __future__ import annotations

from dataclasses import replace

import pytest
from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import SECRETS
from raftkv_operator.resources.connection_secret import password_in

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


@pytest.mark.parametrize("cleared_by_0_9_0", [False, True])
def test_a_replica_cluster_stays_closed_if_its_source_disables_authentication(cleared_by_0_9_0: bool) -> None:
    world = _following(AUTH)
    for raft in world.clusters.values():
        raft.settings = replace(raft.settings, awaits_auth=not cleared_by_0_9_0)
    for enabled in (True, False):
        world.accounts.enabled = enabled
        world.settle()
        assert _awaits_auth(world) and not world.accounts.users


@pytest.mark.parametrize("spec", [{}, {"auth": {"users": [{"name": "app"}]}}])
@pytest.mark.parametrize(("field", "phase"), [("cutover", "TakingOver"), ("promote", "Done")])
def test_the_new_secrets_work_when_the_status_says_to_switch(spec: Object, field: str, phase: str) -> None:
    source = World({**sample(1), **spec})
    source.settle()
    world = World({**sample(1), **spec, "bootstrap": _follow()})
    _run(world)
    world.accounts = source.accounts
    for name in ("root", "app"):
        world.objects.pop((SECRETS.plural, f"demo-user-{name}"))
    world.settle()
    passwords = {name: password_in(world.get(SECRETS, f"demo-user-{name}")) for name in ("root", "app")}
    assert all(passwords.values()) and passwords != world.accounts.passwords
    assert ("spec.auth is ignored" in str(world.status)) == bool(spec)
    edit(world, bootstrap=_follow(**{field: True}))
    loop = world.operator()
    for _ in range(20):
        world.step(loop)
        assert world.status["follow"]["phase"] != phase or world.accounts.passwords == passwords
    assert world.status["follow"]["phase"] == phase


def test_a_replica_cluster_permanently_stops_rejecting_clients_once_the_spec_disables_auth() -> None:
    world = _following(AUTH)
    for enabled in (False, True):
        edit(world, auth={**AUTH, "enabled": enabled})
        world.settle()
        assert not _awaits_auth(world)
    assert world.condition("AuthEnforced")["reason"] == "AuthNotEnforced"
