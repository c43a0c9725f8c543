"""Certificates: what is due, in which order, and whether a client that lags behind is ever cut off."""

from __future__ import annotations

import asyncio
import base64
import ssl
from datetime import timedelta
from pathlib import Path

import pytest
from raftkv_operator.api import constants
from raftkv_operator.certificates import pem
from raftkv_operator.observe.interfaces import CERTIFICATES, SECRETS
from raftkv_operator.observe.timestamps import format_time

from tests.support.operator.certificates import (
    AUTHORITY,
    CLIENTS,
    HOSTS,
    MEMBERS,
    annotate,
    created,
    give,
    handshake,
    part,
    secrets,
    secure,
)
from tests.support.operator.world import NAME, World, sample


def test_a_new_cluster_has_tls_by_a_word(tmp_path: Path) -> None:
    world = created()
    world.settle()
    world.check_settled()
    (leaf, *_) = pem.read(part(world, MEMBERS))
    for host in (f"{NAME}-7-0.{NAME}-peers.default.svc", f"{NAME}.default.svc", "localhost", "127.0.0.1"):
        assert pem.serves(host, leaf)
    found = secrets(world)
    for client in (CLIENTS, MEMBERS):
        handshake(found[MEMBERS], found[client], tmp_path, f"{NAME}.default.svc")
    assert world.status["tls"]["clients"] == world.status["tls"]["peers"] == "Required"
    assert world.status["tls"]["expires"] == format_time(leaf.not_valid_after_utc)
    assert leaf.not_valid_after_utc - world.now > timedelta(days=89)
    assert world.condition("CertificatesReady")["status"] == "True"
    pod = world.pod_of(1)["spec"]
    assert any(volume.get("secret", {}).get("secretName") == MEMBERS for volume in pod["volumes"])


def test_certificates_are_renewed_long_before_they_expire_and_nobody_restarts() -> None:
    world = created()
    loop = world.settle()
    pods, before = [world.pod_of(n)["metadata"]["uid"] for n in (1, 2, 3)], part(world, MEMBERS)
    for _ in range(8):
        world.now += timedelta(days=20)
        loop = world.settle(world.operator())
        (leaf, *_) = pem.read(part(world, MEMBERS))
        assert leaf.not_valid_after_utc - world.now > timedelta(days=29)
    assert part(world, MEMBERS) != before
    assert [world.pod_of(n)["metadata"]["uid"] for n in (1, 2, 3)] == pods
    assert loop is not None


def test_another_authority_cuts_off_nobody_who_lags_behind(tmp_path: Path) -> None:
    """Each of the old and new Secrets works with each other one, for as long as the old authority is trusted."""
    world = created()
    world.settle()
    ages = [secrets(world)]
    for word in ("first", "second"):
        annotate(world, constants.ANNOTATION_ROTATE, word)
        world.settle(world.operator())
        ages.append(secrets(world))
    assert len({one[MEMBERS]["tls.crt"] for one in ages}) == 3
    for server in ages:
        for client in ages:
            for role in (CLIENTS, MEMBERS):
                handshake(server[MEMBERS], client[role], tmp_path, f"{NAME}.default.svc")
    world.now += timedelta(days=8)
    world.settle(world.operator())
    assert len(pem.read(part(world, MEMBERS, "ca.crt"))) == 1
    with pytest.raises(ssl.SSLError):
        handshake(secrets(world)[MEMBERS], ages[0][CLIENTS], tmp_path, f"{NAME}.default.svc")
    handshake(secrets(world)[MEMBERS], ages[2][CLIENTS], tmp_path, f"{NAME}.default.svc")


def test_what_a_person_has_spoiled_is_put_right(tmp_path: Path) -> None:
    world = created()
    world.settle()
    for name in (AUTHORITY, MEMBERS, CLIENTS):
        found = world.get(SECRETS, name)
        assert found is not None
        found["data"]["tls.key"] = base64.b64encode(b"no key").decode()
        world.touch(found)
    world.settle(world.operator())
    world.now += timedelta(minutes=4)
    world.settle(world.operator())
    found = secrets(world)
    handshake(found[MEMBERS], found[CLIENTS], tmp_path, f"{NAME}.default.svc")


def test_another_name_is_there_at_once_even_after_another_authority() -> None:
    world = created()
    world.settle()
    annotate(world, constants.ANNOTATION_ROTATE, "now")
    world.settle(world.operator())
    world.apply(secure({"names": ["db.example.com", "FD00:0::1"]}))
    world.settle(world.operator())
    (leaf, *_) = pem.read(part(world, MEMBERS))
    assert {"db.example.com", "fd00::1"} <= pem.names(leaf)
    assert len(pem.read(part(world, MEMBERS, "ca.crt"))) == 2


def test_a_word_to_renew_counts_once() -> None:
    world = created()
    world.settle()
    before, authority = part(world, MEMBERS), part(world, AUTHORITY)
    annotate(world, constants.ANNOTATION_RENEW, "now")
    world.settle(world.operator())
    renewed = part(world, MEMBERS)
    assert renewed != before
    assert part(world, AUTHORITY) == authority
    world.settle(world.operator())
    assert part(world, MEMBERS) == renewed


def test_given_secrets_are_looked_at_before_a_member_shows_them(tmp_path: Path) -> None:
    world = created(sample(3))
    world.settle()
    world.apply(secure({"secretName": "mine", "clientSecretName": "mine-too"}))
    loop = world.operator()
    for _ in range(20):
        world.step(loop)
    assert "Secret mine does not exist" in world.condition("CertificatesReady")["message"]
    assert world.pod_of(1)["metadata"]["annotations"][constants.ANNOTATION_SETTINGS].count("tls") == 0
    first, second = (pem.new_ca(name, world.now) for name in ("first", "second"))
    give(world, "mine", first, ("elsewhere",))
    give(world, "mine-too", first, ())
    for _ in range(20):
        world.step(loop)
    assert "the certificate must be valid for" in world.condition("CertificatesReady")["message"]
    give(world, "mine", first, HOSTS)
    loop = world.settle(loop)
    assert part(world, MEMBERS) == part(world, "mine")
    old = secrets(world)
    give(world, "mine", second, HOSTS, days=200)
    give(world, "mine-too", second, ())
    world.now += timedelta(minutes=11)
    for _ in range(20):
        world.step(loop)
    assert part(world, MEMBERS) == old[MEMBERS]["tls.crt"], "an expired one reaches no member"
    assert world.condition("CertificatesReady")["reason"] == "NotRenewed"
    assert world.condition("Ready")["status"] == "True", "the cluster goes on"
    give(world, "mine", second, HOSTS)
    world.now += timedelta(minutes=11)
    world.settle(world.operator())
    assert part(world, MEMBERS) == old[MEMBERS]["tls.crt"], "the new authority is to be known first"
    known = secrets(world)
    world.now += timedelta(minutes=11)
    world.settle(world.operator())
    assert part(world, MEMBERS) == part(world, "mine")
    for one, other in ((old, known), (known, old), (known, secrets(world)), (secrets(world), known)):
        handshake(one[MEMBERS], other[MEMBERS], tmp_path, f"{NAME}.default.svc")


def test_cert_manager_is_asked() -> None:
    world = created(secure({"issuerRef": {"name": "company"}, "names": ["db.example.com", "10.0.0.9"]}))
    loop = world.operator()
    for _ in range(10):
        world.step(loop)
    asked = world.get(CERTIFICATES, MEMBERS)
    assert asked is not None
    assert asked["spec"]["issuerRef"] == {"name": "company", "kind": "Issuer", "group": "cert-manager.io"}
    assert "db.example.com" in asked["spec"]["dnsNames"]
    assert "10.0.0.9" in asked["spec"]["ipAddresses"]
    assert "cert-manager has not issued" in world.condition("CertificatesReady")["message"]
    authority = pem.new_ca("company", world.now)
    give(world, f"{MEMBERS}-issued", authority, HOSTS)
    give(world, f"{CLIENTS}-issued", authority, ())
    loop = world.settle(loop)
    world.check_settled()
    # A try that fails is told by `Issuing`, while `Ready` goes on to speak of the Secret.
    ready, failed = {"type": "Ready", "status": "True"}, {"type": "Issuing", "status": "False", "message": "no quota"}
    world.store(CERTIFICATES, {**asked, "status": {"conditions": [ready, failed]}})
    world.now += timedelta(minutes=11)
    for _ in range(20):
        world.step(loop)
    told = world.condition("CertificatesReady")
    assert (told["reason"], told["message"].endswith("has not renewed Certificate demo-tls: no quota")) == (
        "NotRenewed",
        True,
    )
    assert world.condition("Ready")["status"] == "True", "the cluster goes on"


def test_somebody_elses_secret_is_left_alone() -> None:
    world = World()
    world.store(SECRETS, {"metadata": {"name": MEMBERS}, "data": {"tls.crt": ""}})
    world.apply(secure())
    loop = world.operator()
    for _ in range(20):
        world.step(loop)
    assert "already exists and is not owned by this cluster" in world.condition("CertificatesReady")["message"]
    found = world.get(SECRETS, MEMBERS)
    assert found is not None
    assert found["data"] == {"tls.crt": ""}


def test_a_channel_shows_the_clusters_certificate(tmp_path: Path) -> None:
    """The operator's own client against a server that asks for a certificate, at an address that the certificate does
    not name."""
    import grpc
    from raftkv_operator.clients.members import Channels
    from raftkv_operator.observe.interfaces import Credentials, MemberError

    world = created()
    world.settle()
    found = secrets(world)

    async def run() -> None:
        server = grpc.aio.server()
        pair, roots = [(found[MEMBERS]["tls.key"], found[MEMBERS]["tls.crt"])], found[MEMBERS]["ca.crt"]
        port = server.add_secure_port("127.0.0.2:0", grpc.ssl_server_credentials(pair, roots, True))
        await server.start()
        channels, own = Channels(), found[CLIENTS]
        known = Credentials(own["ca.crt"], own["tls.crt"], own["tls.key"], f"{NAME}.default.svc")
        for tls, code in ((known, "UNIMPLEMENTED"), (None, "UNAVAILABLE")):
            with pytest.raises(MemberError) as refused:
                await channels.for_cluster("token", tls).describe(f"https://127.0.0.2:{port}")
            assert refused.value.code == code
        await channels.close()
        await server.stop(None)

    asyncio.run(run())
