"""``spec.tls.privateKey``, with the cluster's own CA and with cert-manager."""

import asyncio
import base64
import random
from datetime import UTC, datetime, timedelta
from unittest import mock

import pytest
from raftkv_node import _engine as native
from raftkv_operator.api import constants
from raftkv_operator.api.tls import KeyType
from raftkv_operator.certificates import pem
from raftkv_operator.clients.members import Channels
from raftkv_operator.observe.interfaces import CERTIFICATES, Credentials, MemberError

from tests.support.engine.harness import Harness
from tests.support.operator.certificates import (
    CA_SECRET,
    CLIENTS,
    HOSTS,
    MEMBERS,
    PEERS,
    annotate,
    created,
    handshake,
    provide_certificate,
    secret_value,
    secrets,
    secure,
)

pytestmark = pytest.mark.slow

RSA = {"privateKey": {"algorithm": "RSA"}}
P384 = {"privateKey": {"algorithm": "ECDSA", "size": 384}}


def key_sizes(world, *names):
    return [pem.read(secret_value(world, name))[0].public_key().key_size for name in names]


def test_a_key_type_change_applies_to_leaf_certificates_at_once_and_to_the_ca_at_the_next_ca_rotation():
    world = created()
    world.settle()
    pod = world.pod_of(1)["metadata"]["uid"]
    world.apply(secure(RSA))
    world.settle()
    assert key_sizes(world, CA_SECRET, MEMBERS, CLIENTS) == [256, 2048, 2048]
    annotate(world, constants.ANNOTATION_ROTATE, "1")
    world.settle()
    assert key_sizes(world, CA_SECRET, MEMBERS, CLIENTS) == [2048] * 3
    world.apply(secure())
    annotate(world, constants.ANNOTATION_ROTATE, "2")
    world.settle()
    assert key_sizes(world, CA_SECRET, MEMBERS, CLIENTS) == [256] * 3
    assert world.pod_of(1)["metadata"]["uid"] == pod


def test_old_and_new_certificates_interoperate_across_random_renewals_and_rotations(tmp_path):
    rng, world = random.Random(1), created({**secure(P384), "replicas": 1})
    world.settle()
    for step in range(8):
        before = secrets(world)
        world.apply({**secure(rng.choice([{}, RSA, P384])), "replicas": 1})
        annotate(world, rng.choice([constants.ANNOTATION_ROTATE, constants.ANNOTATION_RENEW]), str(step))
        world.now += timedelta(minutes=rng.choice([0, 4, 4000]))
        world.settle()
        handshake(before[MEMBERS], secrets(world)[CLIENTS], tmp_path, HOSTS[0])
        handshake(secrets(world)[MEMBERS], before[CLIENTS], tmp_path, HOSTS[0])


def test_a_key_type_change_reissues_each_user_certificate_exactly_once():
    auth = {"users": [{"name": name, "clientCertificate": True} for name in "abc"]}
    world = created({**secure({"clientCertAuth": True}), "auth": auth, "replicas": 1})
    world.settle()
    world.apply({**world.cluster["spec"], "tls": {"clientCertAuth": True, **P384}})
    with mock.patch.object(pem, "issue", wraps=pem.issue) as issue:
        world.settle()
    assert key_sizes(world, *(f"demo-user-{name}" for name in "abc")) == [384] * 3
    assert issue.call_count == 3 + len((MEMBERS, CLIENTS, PEERS))


def test_a_cert_manager_certificate_keeps_its_key_type_unless_the_spec_sets_one():
    issuer = {"issuerRef": {"name": "company"}}
    world = created(secure(issuer))
    ca = pem.new_ca("company", world.now)
    provide_certificate(world, f"{MEMBERS}-issued", ca, HOSTS)
    provide_certificate(world, f"{CLIENTS}-issued", ca, ())
    world.settle()
    request = world.get(CERTIFICATES, MEMBERS)
    assert request["spec"]["privateKey"] == {"rotationPolicy": "Always"}
    request["spec"]["privateKey"] |= {"algorithm": "RSA", "size": 4096}
    world.touch(request)
    for tls, algorithm, size in (({}, "RSA", 4096), ({"privateKey": {"algorithm": "ECDSA"}}, "ECDSA", 256)):
        world.apply(secure(issuer | tls))
        world.settle()
        world.check_settled()
        expected = {"rotationPolicy": "Always", "algorithm": algorithm, "size": size}
        assert world.get(CERTIFICATES, MEMBERS)["spec"]["privateKey"] == expected


@pytest.mark.parametrize("max_version", ["TLS1.2", "TLS1.3"])
@pytest.mark.parametrize("key_type", [KeyType("RSA", 2048), KeyType("ECDSA", 384)], ids=str)
def test_the_operator_connects_to_a_member_with_each_key_type(key_type, max_version, tmp_path):
    now = datetime.now(UTC)
    ca, ca_key, _ = pem.new_ca("ca", now, None, key_type)
    leaf, key = pem.issue(ca, ca_key, "member", HOSTS, now, key_type)
    files = {tmp_path / "crt": pem.write([leaf]), tmp_path / "key": key, tmp_path / "ca": pem.write([ca])}
    for file, content in files.items():
        file.write_bytes(content)

    async def describe(port):
        channels, credentials = Channels(), Credentials(pem.write([ca]), pem.write([leaf]), key, HOSTS[0])
        try:
            await channels.for_cluster("token", credentials).describe(f"https://127.0.0.1:{port}")
        finally:
            await channels.close()

    config = native.TlsConfig(*map(str, files), require_client_cert=True, max_version=max_version)
    with Harness().start(tls=config) as member, pytest.raises(MemberError) as error:
        asyncio.run(describe(member.port))
    assert error.value.code == "UNIMPLEMENTED"


def test_a_corrupted_rsa_key_does_not_match_its_certificate() -> None:
    certificate, key, _ = pem.new_ca("ca", datetime.now(UTC), key_type=KeyType("RSA", 2048))
    header, *lines, footer = key.splitlines(keepends=True)
    intact = base64.b64decode(b"".join(lines))
    assert pem.fits(certificate, header + base64.encodebytes(intact) + footer)
    for offset in range(50, len(intact), 50):
        damaged = bytearray(intact)
        damaged[offset] ^= 2
        assert not pem.fits(certificate, header + base64.encodebytes(damaged) + footer), offset
