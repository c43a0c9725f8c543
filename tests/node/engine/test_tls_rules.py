"""Revocation lists, allowed names, protocol versions and cipher suites, on listeners and on links."""

from __future__ import annotations

import socket
import ssl
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import DNSName, IPAddress
from raftkv_node import _engine as native

from tests.support.engine.certificates import CertificateAuthority
from tests.support.engine.harness import Harness, wait_for
from tests.support.engine.tls_client import client_context, status

TLS12, TLS13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3


@pytest.fixture
def ca(tmp_path):
    return CertificateAuthority(tmp_path)


@pytest.fixture
def member():
    with Harness() as harness:
        yield harness


@pytest.fixture
def mutual(ca):
    """Builds the settings of a server that requires client certificates."""
    own = ca.pair("server")
    return lambda **rules: native.TlsConfig(own.cert, own.key, ca.file, True, **rules)


def refusals(member, side):
    """Waits for a failed handshake on one side, and returns the reasons."""
    return wait_for(lambda: [one[2] for one in member.engine.connection_failures()[0] if one[0] == side], "a refusal")


def connect_to_self(member, listener, link):
    port = member.engine.listen_peer("127.0.0.1", 0, listener)
    member.start(grpc=False).engine.peer_connect(1, "127.0.0.1", port, b"", link)


@pytest.mark.parametrize("encoding", [Encoding.PEM, Encoding.DER], ids=["PEM", "DER"])
def test_a_client_with_a_revoked_certificate_is_refused(member, ca, mutual, encoding):
    valid, revoked = ca.pair("valid"), ca.pair("revoked")
    member.start(tls=mutual(crl_file=ca.revoke(revoked, encoding=encoding)))
    for version in (TLS12, TLS13):
        assert status(member.port, client_context(valid, version)) == 200
        assert status(member.port, client_context(revoked, version)) == 0
    assert refusals(member, "client") == ['tls: failed to verify certificate: certificate of "revoked" is revoked']


def test_every_crl_in_a_pem_file_applies(member, ca, mutual, tmp_path):
    clients = [ca.pair("first"), ca.pair("second")]
    (tmp_path / "all.crl").write_bytes(b"".join(Path(ca.revoke(one)).read_bytes() for one in clients))
    member.start(tls=mutual(crl_file=str(tmp_path / "all.crl")))
    assert [status(member.port, client_context(one)) for one in clients] == [0, 0]


@pytest.mark.parametrize("version", [TLS12, TLS13], ids=["TLS1.2", "TLS1.3"])
def test_a_client_cannot_resume_a_session_after_its_revocation(member, ca, mutual, version):
    client, tls = ca.pair("client"), mutual(crl_file=ca.revoke())
    member.start(tls=tls)
    context = client_context(client, version)

    def request(session):
        with context.wrap_socket(socket.create_connection(("127.0.0.1", member.port), 60), session=session) as stream:
            stream.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            assert stream.recv(100).startswith(b"HTTP/1.1 200")
            return stream.session

    session = request(None)
    assert tls.renew(mutual(crl_file=ca.revoke(client)))
    with pytest.raises(OSError):
        request(session)


def test_only_allowed_common_names_are_served(member, ca, mutual):
    member.start(tls=mutual(allowed_common_names=["api", "backup"]))
    names = {"api": 200, "backup": 200, "API": 0, "api2": 0, "api\0other": 0}
    assert {name: status(member.port, client_context(ca.pair("client", subject=name))) for name in names} == names


def test_only_allowed_hostnames_are_served(member, ca, mutual):
    member.start(tls=mutual(allowed_hostnames=["a.example.org", "b.example.org"]))
    hosts = {"b.example.org": 200, "*.example.org": 200, "c.example.org": 0, "x.a.example.org": 0}
    assert {host: status(member.port, client_context(ca.pair("client", hosts=(host,)))) for host in hosts} == hosts
    assert status(member.port, client_context(ca.pair("a.example.org.crt", subject="a.example.org"))) == 0


@pytest.mark.parametrize(("address", "expected"), [("127.0.0.1", 200), ("127.0.0.2", 0)])
def test_an_allowed_hostname_may_be_an_ip_address(member, ca, mutual, address, expected):
    member.start(tls=mutual(allowed_hostnames=[address]))
    assert status(member.port, client_context(ca.pair("client"))) == expected


@pytest.mark.parametrize("rule", ["crl_file", "allowed_common_names", "allowed_hostnames"])
def test_an_outgoing_peer_connection_checks_the_server_certificate_against_the_crl_and_allowed_names(
    member, ca, mutual, rule
):
    other = ca.pair("other")
    value = ca.revoke(other) if rule == "crl_file" else ["server"]
    connect_to_self(member, native.TlsConfig(other.cert, other.key), mutual(**{rule: value}))
    assert 'certificate of "other"' in refusals(member, "link")[0]
    assert not member.of(native.EV_PEER_INBOUND)


@pytest.mark.parametrize(
    ("listed", "host", "accepted"),
    [
        ("*.etcd", "n1.etcd", True),
        ("*.ETCD", "n_1.etcd", True),
        ("*.example.org", "n_1.example.org", True),
        ("*.my_net.example", "n1.my_net.example", True),
        ("*.etcd", "etcd", False),
        ("*.etcd", "a.b.etcd", False),
        ("*.etcd", "a.other", False),
        ("n2.etcd", "n1.etcd", False),
        ("n*.etcd", "n1.etcd", False),
        ("*", "n1", False),
    ],
)
def test_a_wildcard_covers_exactly_one_label(member, ca, mutual, listed, host, accepted):
    other = ca.pair("other", hosts=(listed,))
    connect_to_self(member, native.TlsConfig(other.cert, other.key), mutual().named(host))
    if accepted:
        member.event(native.EV_PEER_UP)
    else:
        assert "hostname mismatch" in refusals(member, "link")[0]


@pytest.mark.parametrize(
    ("names", "accepted"),
    [
        ([IPAddress(ip_address("127.0.0.1"))], True),
        ([IPAddress(ip_address("127.0.0.9")), DNSName("localhost")], True),
        ([DNSName("127.0.0.1")], True),  # only a forward lookup matches, and it needs no name server
        ([], True),
        ([IPAddress(ip_address("127.0.0.9"))], False),
        ([DNSName("127.0.0.9"), DNSName("*.etcd")], False),
    ],
)
def test_the_source_address_of_a_peer_must_match_its_certificate(member, ca, mutual, names, accepted):
    peer = ca.pair("peer", names=names)
    connect_to_self(member, mutual(check_source_address=True), native.TlsConfig(peer.cert, peer.key, ca.file))
    if accepted:
        member.event(native.EV_PEER_UP)
    else:
        assert "source address matches no" in refusals(member, "peer")[0]
        assert not member.of(native.EV_PEER_INBOUND)


def test_every_ca_of_a_bundle_with_byte_order_marks_is_trusted(member, ca, tmp_path):
    files = (CertificateAuthority(tmp_path, "other").file, ca.file)
    bundle, own = tmp_path / "bundle", ca.pair("own")
    bundle.write_text("".join(f"\ufeff{Path(file).read_text()}" for file in files))
    tls = native.TlsConfig(own.cert, own.key, str(bundle), True)
    connect_to_self(member, tls, tls)
    member.event(native.EV_PEER_UP)


def test_an_outgoing_peer_connection_presents_the_separately_configured_client_certificate(member, ca, mutual):
    client = ca.pair("caller", serves=False)
    link = mutual(client_cert_file=client.cert, client_key_file=client.key)
    connect_to_self(member, mutual(allowed_common_names=["caller"]), link)
    member.event(native.EV_PEER_UP)


@pytest.mark.parametrize(
    ("rules", "accepted"),
    [
        ({}, [TLS12, TLS13]),
        ({"min_version": "TLS1.3"}, [TLS13]),
        ({"max_version": "TLS1.2"}, [TLS12]),
        ({"cipher_suites": ["TLS_AES_128_GCM_SHA256", "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA"]}, [TLS13]),
    ],
)
def test_only_configured_tls_versions_are_accepted(member, ca, mutual, rules, accepted):
    member.start(tls=mutual(**rules))
    client = ca.pair("client")
    assert [version for version in (TLS12, TLS13) if status(member.port, client_context(client, version))] == accepted


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_tls_1_1_is_refused(member, ca, mutual):
    member.start(tls=mutual())
    assert status(member.port, client_context(ca.pair("client"), ssl.TLSVersion.TLSv1_1, "ALL:@SECLEVEL=0")) == 0
    assert refusals(member, "client") == ["tls: unsupported protocol"]


def test_an_outgoing_peer_connection_enforces_its_minimum_tls_version(member, mutual):
    connect_to_self(member, mutual(max_version="TLS1.2"), mutual(min_version="TLS1.3"))
    assert refusals(member, "link") == ["remote error: tls: protocol version not supported"]


@pytest.mark.parametrize(
    ("suites", "accepted"),
    [
        ([], ["AES128-GCM-SHA256", "AES256-GCM-SHA384", "CHACHA20-POLY1305"]),
        (["AES_256_GCM_SHA384"], ["AES256-GCM-SHA384"]),
        (["CHACHA20_POLY1305", "AES_128_CBC_SHA", "NULL_SHA"], ["CHACHA20-POLY1305", "AES128-SHA"]),
    ],
)
def test_only_configured_cipher_suites_are_served(member, ca, mutual, suites, accepted):
    member.start(tls=mutual(cipher_suites=[f"TLS_ECDHE_ECDSA_WITH_{suite}" for suite in suites]))
    client = ca.pair("client")
    offered = ["AES128-GCM-SHA256", "AES256-GCM-SHA384", "CHACHA20-POLY1305", "AES128-SHA", "NULL-SHA"]
    contexts = {suite: client_context(client, TLS12, f"ECDHE-ECDSA-{suite}:@SECLEVEL=0") for suite in offered}
    assert [suite for suite in offered if status(member.port, contexts[suite])] == accepted


def test_invalid_crl_allowed_name_tls_version_and_cipher_suite_settings_are_rejected(ca, mutual):
    for rules, text in [
        ({"crl_file": ca.file}, "cannot read the revocation list .*ca.crt: expected a CRL"),
        ({"crl_file": "/nonexistent"}, "cannot read the revocation list /nonexistent"),
        ({"allowed_hostnames": [".example.org"]}, "is not a valid server name"),
        ({"min_version": "TLS1.1"}, "use TLS1.2 or TLS1.3"),
        ({"min_version": "TLS1.3", "max_version": "TLS1.2"}, "higher than the maximum"),
        ({"max_version": "TLS1.2", "cipher_suites": ["TLS_RSA_WITH_RC4_128_SHA"]}, "add an AES or ChaCha20 suite"),
    ]:
        with pytest.raises(ValueError, match=text):
            mutual(**rules)
    own = ca.pair("own")
    with pytest.raises(ValueError, match="require a trusted CA file"):
        native.TlsConfig(own.cert, own.key, allowed_common_names=["api"])
