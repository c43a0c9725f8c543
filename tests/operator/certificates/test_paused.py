"""A paused cluster's leaf certificates are renewed, and nothing else changes."""

from __future__ import annotations

from datetime import timedelta

import pytest
from raftkv_operator.api import constants
from raftkv_operator.api.access import DEFAULT_AUTH
from raftkv_operator.certificates import pem
from raftkv_operator.certificates.secret_format import CertificateSecret
from raftkv_operator.observe.interfaces import SECRETS, KubeError
from raftkv_operator.resources.connection_secret import password_in

from tests.support.operator.certificates import (
    CA_SECRET,
    CLIENTS,
    HOSTS,
    MEMBERS,
    annotate,
    provide_certificate,
    secret_value,
)
from tests.support.operator.world import World, copy_of, settled

pytestmark = pytest.mark.slow
APP = "demo-user-app"
SUPPLIED = {"secretName": "members", "clientSecretName": "clients"}


def pause(world: World, **fields) -> World:
    world.apply({**world.cluster["spec"], "paused": True, **fields})
    world.writes.clear()
    return world


def wait(world: World, days: int) -> None:
    world.now += timedelta(days=days)
    loop = world.operator()
    for _ in range(8):
        world.step(loop)
        assert world.status["phase"] == "Paused"


def changed(world: World) -> list[str]:
    """Returns the operator's writes since the pause, without those of the status and the Events."""
    return [write.strip() for write in world.writes if not write.endswith(" status") and " Event " not in write]


def stored(world: World, name: str) -> CertificateSecret:
    return CertificateSecret.read(world.get(SECRETS, name))


def test_a_forgotten_pause_keeps_the_members_and_the_applications_certificates_valid():
    world = pause(settled(3), replicas=5)
    ca, password = copy_of(world.get(SECRETS, CA_SECRET)), password_in(world.get(SECRETS, APP))
    wait(world, days=59)
    assert not changed(world)
    for _ in range(2):
        wait(world, days=61)
        for name in (MEMBERS, CLIENTS, APP, "demo-user-root"):
            secret = stored(world, name)
            assert secret.expires - world.now > timedelta(days=89) and pem.fits(secret.chain[0], secret.key)
            assert pem.signed_by(secret.chain[0], stored(world, CA_SECRET).chain)
    assert len(changed(world)) == 8 and all(write.startswith("merge Secret") for write in changed(world))
    assert (world.get(SECRETS, CA_SECRET), password_in(world.get(SECRETS, APP))) == (ca, password)
    assert world.condition("CertificatesReady")["status"] == "True"


def test_a_user_keeps_its_own_certificate():
    auth = {**DEFAULT_AUTH, "users": [{"name": "app", "roles": ["app"], "clientCertificate": True}]}
    world = World({"replicas": 1, "tls": {"clientCertAuth": True}, "auth": auth})
    world.settle()
    wait(pause(world), days=61)
    secret = stored(world, APP)
    assert secret.chain[0].subject.rfc4514_string() == "CN=app" and secret.expires - world.now > timedelta(days=89)
    assert len(changed(world)) == 4


def test_a_restarted_operator_renews_the_certificate_of_a_user_that_only_the_data_declares():
    spec = {"replicas": 1, "tls": {"clientCertAuth": True}}
    world = World({**spec, "auth": {"users": [{"name": "shop", "clientCertificate": True}]}})
    world.settle()
    world.apply(spec)
    world.settle()
    wait(pause(world), days=61)
    secret = stored(world, "demo-user-shop")
    assert secret.chain[0].subject.rfc4514_string() == "CN=shop" and secret.expires - world.now > timedelta(days=89)
    assert all(write.startswith("merge Secret") for write in changed(world))


def test_requests_and_edits_wait_for_the_end_of_the_pause_but_delay_no_renewal():
    world = pause(settled(1), tls={"names": ["db.example.com"]}, auth={**DEFAULT_AUTH, "rootPasswordSecretName": "new"})
    world.store(SECRETS, {"metadata": {"name": "new"}, "data": {"password": "bmV3"}})
    annotate(world, constants.ANNOTATION_ROTATE, "now")
    ca = secret_value(world, CA_SECRET)
    wait(world, days=1)
    assert not changed(world)
    wait(world, days=61)
    assert stored(world, MEMBERS).expires - world.now > timedelta(days=89)
    assert secret_value(world, CA_SECRET) == ca and password_in(world.get(SECRETS, "demo-user-root")) != "new"


@pytest.mark.parametrize("name", [CA_SECRET, MEMBERS, CLIENTS, APP])
def test_a_deleted_secret_is_not_created(name):
    world = pause(settled(1))
    del world.objects[SECRETS.plural, name]
    wait(world, days=85)
    assert world.get(SECRETS, name) is None and not [write for write in changed(world) if write.startswith("create")]
    if name == CA_SECRET:
        assert not changed(world) and "spec.paused keeps it" in world.condition("CertificatesReady")["message"]


def test_a_ca_that_is_about_to_expire_is_neither_replaced_nor_used():
    world = pause(settled(1))
    wait(world, days=pem.CA_LIFETIME.days - 10)
    assert not changed(world)


def test_a_rejected_renewal_is_reported():
    world = pause(settled(1))
    world.refused["merge Secret"] = KubeError(403, "Forbidden", "denied by a policy")
    wait(world, days=85)
    wait(world, days=0)
    assert "denied by a policy" in world.status["message"]


@pytest.mark.parametrize("same_ca", [True, False])
def test_a_supplied_certificate_is_copied_only_if_its_ca_is_already_trusted(same_ca):
    world = World({"replicas": 1, "tls": SUPPLIED})

    def supply(ca):
        provide_certificate(world, "members", ca, HOSTS)
        provide_certificate(world, "clients", ca, ())

    supply(ca := pem.new_ca("company", world.now))
    world.settle()
    wait(pause(world), days=61)
    supply(ca if same_ca else pem.new_ca("other", world.now))
    wait(world, days=0)
    for name, source in ((MEMBERS, "members"), (CLIENTS, "clients"), (APP, "clients")):
        assert (secret_value(world, name) == secret_value(world, source)) == same_ca
