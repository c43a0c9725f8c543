"""Certificate renewal on running listeners and peer links, and reporting of failed handshakes."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from raftkv_node import _engine as native

from tests.support.engine.certificates import CertificateAuthority, Pair
from tests.support.engine.harness import Harness, wait_for


@pytest.fixture
def authority(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


@pytest.fixture
def successor(tmp_path: Path) -> CertificateAuthority:
    (tmp_path / "new").mkdir()
    return CertificateAuthority(tmp_path / "new", "successor")


def connect(port: int, authority: CertificateAuthority, pair: Pair | None = None) -> ssl.SSLSocket:
    context = ssl.create_default_context(cafile=authority.file)
    if pair is not None:
        context.load_cert_chain(pair.cert, pair.key)
    plain = socket.create_connection(("127.0.0.1", port), timeout=20)
    return context.wrap_socket(plain, server_hostname="localhost")


def get(connection: ssl.SSLSocket) -> bytes:
    connection.sendall(b"GET /x HTTP/1.1\r\nHost: x\r\n\r\n")
    return connection.recv(1000)


def test_listener_presents_a_renewed_certificate_and_keeps_connections(
    launch: Callable[..., Harness], authority: CertificateAuthority, successor: CertificateAuthority
) -> None:
    pair = authority.pair("server")
    tls = native.TlsConfig(pair.cert, pair.key, authority.file)
    server = launch().start(tls=tls)
    with connect(server.port, authority) as before:
        assert get(before).endswith(b"GET /x ")
        renewed = successor.pair("server")
        assert tls.renew(native.TlsConfig(renewed.cert, renewed.key, successor.file))
        assert not tls.renew(native.TlsConfig(renewed.cert, renewed.key, successor.file)), "nothing changed"
        with connect(server.port, successor, successor.pair("client")) as after:
            assert get(after).endswith(b"GET /x ")
        with pytest.raises(ssl.SSLCertVerificationError):
            connect(server.port, authority)
        with connect(server.port, successor, authority.pair("client")) as unknown, pytest.raises(ssl.SSLError):
            get(unknown)
        assert get(before).endswith(b"GET /x "), "the existing connection still works"


def test_peer_link_reconnects_with_the_renewed_certificate(
    launch: Callable[..., Harness], authority: CertificateAuthority, successor: CertificateAuthority
) -> None:
    """Both members switch to another CA. The link reconnects without another call to peer_connect()."""
    pair = authority.pair("peer")
    configs = [native.TlsConfig(pair.cert, pair.key, authority.file, require_client_cert=True) for _ in range(2)]
    a, b = (launch(peer_backoff_min_seconds=0.01, peer_backoff_max_seconds=0.05) for _ in configs)
    port = b.engine.listen_peer("127.0.0.1", 0, configs[1])
    a.start(grpc=False)
    b.start(grpc=False)
    a.engine.peer_connect(1, "127.0.0.1", port, b"a", configs[0].named("localhost"))
    a.event(native.EV_PEER_UP)
    renewed = successor.pair("peer")
    for config in configs:
        config.renew(native.TlsConfig(renewed.cert, renewed.key, successor.file, require_client_cert=True))
    a.engine.peer_send([(1, b"the old connection goes on")])
    inbound = b.event(native.EV_PEER_INBOUND)[1]
    wait_for(lambda: b.frames.get(inbound), "a frame")
    b.engine.peer_disconnect(inbound)
    a.event(native.EV_PEER_UP, 2)
    with pytest.raises(ssl.SSLError), connect(port, successor, pair) as old:
        old.recv(100)


def test_tls_reload_is_rejected_if_the_new_config_omits_the_certificate_or_the_ca(
    authority: CertificateAuthority,
) -> None:
    pair = authority.pair("server")
    both, only_own, only_others = (
        native.TlsConfig(pair.cert, pair.key, authority.file),
        native.TlsConfig(pair.cert, pair.key),
        native.TlsConfig(ca_file=authority.file),
    )
    for other in (only_own, only_others):
        with pytest.raises(ValueError, match="of the same kind"):
            both.renew(other)


def test_tls_config_reports_the_validity_periods_of_its_certificate_and_ca(
    authority: CertificateAuthority, tmp_path: Path
) -> None:
    for days in [(-3, 40), (-1, 36_500)]:  # the second expiry is encoded with a four-digit year
        pair = authority.pair("server", days)
        certificate = x509.load_pem_x509_certificate(Path(pair.cert).read_bytes())
        tls = native.TlsConfig(pair.cert, pair.key, authority.file)
        assert tls.validity is not None
        since, until = (datetime.fromtimestamp(moment, UTC) for moment in tls.validity)
        assert (since, until) == (certificate.not_valid_before_utc, certificate.not_valid_after_utc)
    own = x509.load_pem_x509_certificate(Path(authority.file).read_bytes())
    assert tls.authorities_validity is not None
    assert tls.authorities_validity[1] == own.not_valid_after_utc.timestamp()
    assert native.TlsConfig(ca_file=authority.file).validity is None


def test_connection_failures_are_reported_with_address_and_reason(
    launch: Callable[..., Harness], authority: CertificateAuthority, successor: CertificateAuthority
) -> None:
    pair = authority.pair("server")
    server = launch().start(tls=native.TlsConfig(pair.cert, pair.key, authority.file, require_client_cert=True))
    reported: dict[str, int] = {}

    def count_failures() -> int:
        failures, others = server.engine.connection_failures()
        assert not others
        for side, remote, reason, times in failures:
            assert (side, remote.split(":")[0]) == ("client", "127.0.0.1")
            reported[reason] = reported.get(reason, 0) + times
        return sum(reported.values())

    with socket.create_connection(("127.0.0.1", server.port), timeout=20):
        pass  # a TCP probe is not a failure
    with socket.create_connection(("127.0.0.1", server.port), timeout=20) as plain:
        plain.sendall(b"GET / HTTP/1.0\r\n\r\n")
        plain.recv(100)
    for client in (None, successor.pair("stranger"), authority.pair("old", (-9, -1))):
        with pytest.raises(ssl.SSLError), connect(server.port, authority, client) as refused:
            refused.recv(100)
    for _ in range(2):
        with pytest.raises(ssl.SSLError):
            connect(server.port, successor)
    wait_for(lambda: count_failures() == 6, "six failures")
    assert reported == {
        "tls: first record does not look like a TLS handshake": 1,
        "tls: client didn't provide a certificate": 1,
        "tls: failed to verify certificate: x509: certificate signed by unknown authority": 1,
        "tls: failed to verify certificate: x509: certificate has expired or is not yet valid": 1,
        "remote error: tls: unknown certificate authority": 2,
    }


def test_both_members_report_why_a_peer_handshake_failed(
    launch: Callable[..., Harness], authority: CertificateAuthority, successor: CertificateAuthority
) -> None:
    own, other = authority.pair("own"), successor.pair("other")
    listener, caller = launch(), launch()
    port = listener.engine.listen_peer(
        "127.0.0.1", 0, native.TlsConfig(own.cert, own.key, authority.file, require_client_cert=True)
    )
    listener.start(grpc=False)
    caller.start(grpc=False)
    tls = native.TlsConfig(other.cert, other.key, authority.file, server_name="localhost")
    caller.engine.peer_connect(1, "127.0.0.1", port, b"", tls)
    ((side, _, reason, _),) = wait_for(lambda: listener.engine.connection_failures()[0], "the listener's word")
    assert (side, reason) == (
        "peer",
        "tls: failed to verify certificate: x509: certificate signed by unknown authority",
    )
    ((side, remote, reason, _),) = wait_for(lambda: caller.engine.connection_failures()[0], "the caller's word")
    assert (side, remote) == ("link", f"127.0.0.1:{port}")
    assert reason == "remote error: tls: unknown certificate authority"
