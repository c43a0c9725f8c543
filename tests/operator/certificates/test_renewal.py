"""Certificate issuance, renewal and CA rotation, including clients that still use older certificates."""

from __future__ import annotations

import asyncio
import base64
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from raftkv_operator.act.certificates import CertificateWriter
from raftkv_operator.api import constants
from raftkv_operator.api.types import Names
from raftkv_operator.certificates import pem
from raftkv_operator.certificates.plan import Change
from raftkv_operator.observe.interfaces import CERTIFICATES, SECRETS, KubeError
from raftkv_operator.observe.timestamps import format_time
from raftkv_operator.resources.common import Owner

from tests.support.operator.certificates import (
    CA_SECRET,
    CLIENTS,
    HOSTS,
    MEMBERS,
    annotate,
    created,
    handshake,
    provide_certificate,
    secret_value,
    secrets,
    secure,
)
from tests.support.operator.world import NAME, World

pytestmark = pytest.mark.slow


def test_a_new_cluster_with_tls_enabled_gets_working_certificates(tmp_path: Path) -> None:
    world = created()
    world.settle()
    world.check_settled()
    (leaf, *_) = pem.read(secret_value(world, MEMBERS))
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


def test_certificates_are_renewed_early_without_restarting_members() -> None:
    world = created()
    loop = world.settle()
    pods, before = [world.pod_of(n)["metadata"]["uid"] for n in (1, 2, 3)], secret_value(world, MEMBERS)
    for _ in range(8):
        world.now += timedelta(days=20)
        loop = world.settle(world.operator())
        (leaf, *_) = pem.read(secret_value(world, MEMBERS))
        assert leaf.not_valid_after_utc - world.now > timedelta(days=29)
    assert secret_value(world, MEMBERS) != before
    assert [world.pod_of(n)["metadata"]["uid"] for n in (1, 2, 3)] == pods
    assert loop is not None


def test_old_certificates_keep_working_for_a_grace_period_after_ca_rotation(tmp_path: Path) -> None:
    """Every pair of old and new Secrets completes a handshake while the old CA is trusted."""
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
    assert len(pem.read(secret_value(world, MEMBERS, "ca.crt"))) == 1
    with pytest.raises(ssl.SSLError):
        handshake(secrets(world)[MEMBERS], ages[0][CLIENTS], tmp_path, f"{NAME}.default.svc")
    handshake(secrets(world)[MEMBERS], ages[2][CLIENTS], tmp_path, f"{NAME}.default.svc")


def test_secrets_with_a_corrupted_key_are_regenerated(tmp_path: Path) -> None:
    world = created()
    world.settle()
    for name in (CA_SECRET, MEMBERS, CLIENTS):
        found = world.get(SECRETS, name)
        assert found is not None
        found["data"]["tls.key"] = base64.b64encode(b"no key").decode()
        world.touch(found)
    world.settle(world.operator())
    world.now += timedelta(minutes=4)
    world.settle(world.operator())
    found = secrets(world)
    handshake(found[MEMBERS], found[CLIENTS], tmp_path, f"{NAME}.default.svc")


def test_a_new_san_is_issued_immediately_even_during_a_ca_rotation() -> None:
    world = created()
    world.settle()
    annotate(world, constants.ANNOTATION_ROTATE, "now")
    world.settle(world.operator())
    world.apply(secure({"names": ["db.example.com", "FD00:0::1"]}))
    world.settle(world.operator())
    (leaf, *_) = pem.read(secret_value(world, MEMBERS))
    assert {"db.example.com", "fd00::1"} <= pem.names(leaf)
    assert len(pem.read(secret_value(world, MEMBERS, "ca.crt"))) == 2


def test_the_renew_annotation_triggers_exactly_one_renewal() -> None:
    world = created()
    world.settle()
    before, authority = secret_value(world, MEMBERS), secret_value(world, CA_SECRET)
    annotate(world, constants.ANNOTATION_RENEW, "now")
    world.settle(world.operator())
    renewed = secret_value(world, MEMBERS)
    assert renewed != before
    assert secret_value(world, CA_SECRET) == authority
    world.settle(world.operator())
    assert secret_value(world, MEMBERS) == renewed


def test_user_supplied_certificates_are_validated_before_members_use_them(tmp_path: Path) -> None:
    world = created(secure({}))
    world.settle()
    own = secret_value(world, MEMBERS)
    world.apply(secure({"secretName": "mine", "clientSecretName": "mine-too"}))
    loop = world.operator()
    for _ in range(20):
        world.step(loop)
    assert "Secret mine does not exist" in world.condition("CertificatesReady")["message"]
    assert secret_value(world, MEMBERS) == own
    first, second = (pem.new_ca(name, world.now) for name in ("first", "second"))
    provide_certificate(world, "mine", first, ("elsewhere",))
    provide_certificate(world, "mine-too", first, ())
    for _ in range(20):
        world.step(loop)
    assert "the certificate must be valid for" in world.condition("CertificatesReady")["message"]
    assert secret_value(world, MEMBERS) == own
    provide_certificate(world, "mine", first, HOSTS)
    loop = world.settle(loop)
    world.now += timedelta(minutes=11)  # The clients trust the new CA first.
    loop = world.settle(loop)
    assert secret_value(world, MEMBERS) == secret_value(world, "mine")
    old = secrets(world)
    provide_certificate(world, "mine", second, HOSTS, days=200)
    provide_certificate(world, "mine-too", second, ())
    world.now += timedelta(minutes=11)
    for _ in range(20):
        world.step(loop)
    assert secret_value(world, MEMBERS) == old[MEMBERS]["tls.crt"], "an expired certificate is not distributed"
    assert world.condition("CertificatesReady")["reason"] == "NotRenewed"
    assert world.condition("Ready")["status"] == "True", "the cluster stays ready"
    provide_certificate(world, "mine", second, HOSTS)
    world.now += timedelta(minutes=11)
    world.settle(world.operator())
    assert secret_value(world, MEMBERS) == old[MEMBERS]["tls.crt"], "the new CA must be trusted first"
    known = secrets(world)
    world.now += timedelta(minutes=11)
    world.settle(world.operator())
    assert secret_value(world, MEMBERS) == secret_value(world, "mine")
    for one, other in ((old, known), (known, old), (known, secrets(world)), (secrets(world), known)):
        handshake(one[MEMBERS], other[MEMBERS], tmp_path, f"{NAME}.default.svc")


def test_issuer_ref_requests_certificates_from_cert_manager_and_reports_failures() -> None:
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
    provide_certificate(world, f"{MEMBERS}-issued", authority, HOSTS)
    provide_certificate(world, f"{CLIENTS}-issued", authority, ())
    loop = world.settle(loop)
    world.check_settled()
    # cert-manager reports a failed renewal in `Issuing`. `Ready` still describes the existing Secret.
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
    assert world.condition("Ready")["status"] == "True", "the cluster stays ready"


def test_a_secret_with_another_owner_is_reported_and_not_modified() -> None:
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


def test_the_operator_presents_the_client_certificate_to_members(tmp_path: Path) -> None:
    """The server requires a client certificate, and listens on an address that its own certificate lacks."""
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


def test_a_user_supplied_certificate_requires_a_matching_key_and_a_trusted_ca() -> None:
    now = datetime(2026, 1, 1, tzinfo=UTC)
    ca, ca_key, _ = pem.new_ca("ca", now)
    same_name_ca, other_key, _ = pem.new_ca("ca", now)
    certificate, key = pem.issue(ca, ca_key, "member", HOSTS, now)
    assert pem.validation_error([certificate], key, [ca], now) == ""
    assert "tls.crt contains no certificate" in pem.validation_error([], key, [ca], now)
    assert "does not match" in pem.validation_error([certificate], other_key, [ca], now)
    assert "ca.crt contains no certificate" in pem.validation_error([certificate], key, [], now)
    assert "not signed by a CA" in pem.validation_error([certificate, ca], key, [same_name_ca], now)


@pytest.mark.parametrize(
    ("name", "problem"), [(MEMBERS, "has changed"), (CA_SECRET, "has changed"), (CA_SECRET, "no longer exists")]
)
def test_a_certificate_is_not_written_if_its_secret_or_ca_changed_concurrently(name: str, problem: str) -> None:
    world = created()
    world.settle()
    versions = {secret["metadata"]["name"]: secret["metadata"]["resourceVersion"] for secret in world.of(SECRETS)}
    if problem == "has changed":
        world.touch(world.objects[SECRETS.plural, name])
    else:
        del world.objects[SECRETS.plural, name], versions[name]
    assert world.spec.tls is not None
    writer = CertificateWriter(world.kube, Owner(Names("default", NAME), "uid", 1), world.spec.tls, world.now)
    world.writes.clear()
    with pytest.raises(KubeError, match=f"Secret {name} {problem}") as caught:
        asyncio.run(writer.write(Change("members", MEMBERS, "renewal", versions[MEMBERS], versions.get(CA_SECRET, ""))))
    assert caught.value.code == 409 and not world.writes
