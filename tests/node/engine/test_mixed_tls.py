"""TLS and plaintext on one port, which lets a running cluster and its clients migrate to or from TLS."""

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Callable
from pathlib import Path

import grpc
import pytest
from raftkv_node import _engine as native

from tests.support.engine.certificates import CertificateAuthority, Pair
from tests.support.engine.harness import CHAT, ECHO, Harness, wait_for


@pytest.fixture
def authority(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


@pytest.fixture
def pair(authority: CertificateAuthority) -> Pair:
    return authority.pair("member")


def credentials(authority: CertificateAuthority, client: Pair | None = None) -> grpc.ChannelCredentials:
    key, chain = client.pem() if client else (None, None)
    return grpc.ssl_channel_credentials(Path(authority.file).read_bytes(), key, chain)


@pytest.mark.slow
def test_one_port_serves_grpc_with_and_without_tls(
    launch: Callable[..., Harness], authority: CertificateAuthority, pair: Pair
) -> None:
    tls = native.TlsConfig(pair.cert, pair.key, authority.file, require_client_cert=True).or_plain()
    server = launch(max_message_bytes=16 << 20).start(tls=tls)
    sent = [bytes([i % 256]) * i for i in range(200)]
    large = bytes(range(256)) * 10_000
    with (
        grpc.insecure_channel(server.target) as plain,
        grpc.secure_channel(f"localhost:{server.port}", credentials(authority, pair)) as secure,
    ):
        for channel in (plain, secure, plain):
            assert channel.unary_unary(ECHO)(large, timeout=20) == large
            assert list(channel.stream_stream(CHAT)(iter(sent), timeout=20)) == sent
    unknown = grpc.secure_channel(f"localhost:{server.port}", credentials(authority))
    with unknown, pytest.raises(grpc.RpcError):  # TLS clients still require a certificate
        unknown.unary_unary(ECHO)(b"x", timeout=2)


def test_one_port_serves_http_with_and_without_tls(
    launch: Callable[..., Harness], authority: CertificateAuthority, pair: Pair
) -> None:
    server = launch()
    port = server.engine.listen_http("127.0.0.1", 0, native.TlsConfig(pair.cert, pair.key).or_plain())
    server.start()
    context = ssl.create_default_context(cafile=authority.file)
    for secure in (False, True):
        with socket.create_connection(("127.0.0.1", port), timeout=20) as sock:
            connection = context.wrap_socket(sock, server_hostname="localhost") if secure else sock
            for byte in b"GET /metrics HTTP/1.0\r\n\r\n":  # the first byte is sent separately
                connection.sendall(bytes([byte]))
            assert connection.recv(1000).endswith(b"GET /metrics ")


def test_client_that_sends_no_data_is_disconnected_without_a_response(
    launch: Callable[..., Harness], pair: Pair
) -> None:
    server = launch(handshake_timeout_seconds=0.2).start(tls=native.TlsConfig(pair.cert, pair.key).or_plain())
    with socket.create_connection(("127.0.0.1", server.port), timeout=20) as sock:
        assert sock.recv(100) == b""
    with socket.create_connection(("127.0.0.1", server.port), timeout=20) as sock:
        sock.shutdown(socket.SHUT_WR)
        assert sock.recv(100) == b""
    wait_for(lambda: server.stat("connections") == 0, "both are closed")


def test_peers_connect_at_every_step_of_a_tls_migration(
    launch: Callable[..., Harness], authority: CertificateAuthority, pair: Pair
) -> None:
    """Members that are at most one migration step apart can connect in either direction."""
    secure = native.TlsConfig(pair.cert, pair.key, authority.file, require_client_cert=True).named("localhost")
    steps = [None, secure.or_plain(), secure]
    for ours, theirs in [(0, 0), (0, 1), (1, 0), (1, 1), (1, 2), (2, 1), (2, 2)]:
        a, b = (launch(peer_backoff_min_seconds=0.01, peer_backoff_max_seconds=0.05) for _ in range(2))
        port = b.engine.listen_peer("127.0.0.1", 0, steps[theirs])
        a.start(grpc=False)
        b.start(grpc=False)
        a.engine.peer_connect(1, "127.0.0.1", port, b"a", steps[ours])
        a.event(native.EV_PEER_UP)
        inbound = b.event(native.EV_PEER_INBOUND)[1]
        a.engine.peer_send([(1, b"x" * 100_000)])
        wait_for(lambda: b.frames.get(inbound) == [b"x" * 100_000], f"a frame from {ours} to {theirs}")  # noqa: B023
        a.close()
        b.close()


def test_tls_peer_link_never_falls_back_to_plaintext(
    launch: Callable[..., Harness], authority: CertificateAuthority, pair: Pair
) -> None:
    a, b = (launch(peer_backoff_min_seconds=0.01, peer_backoff_max_seconds=0.05) for _ in range(2))
    port = b.engine.listen_peer("127.0.0.1", 0)
    a.start(grpc=False)
    b.start(grpc=False)
    secure = native.TlsConfig(pair.cert, pair.key, authority.file)
    a.engine.peer_connect(1, "127.0.0.1", port, b"a", secure.named("localhost"))
    wait_for(lambda: a.stat("peer_connects") > 4, "some attempts")
    assert b.of(native.EV_PEER_INBOUND) == []


@pytest.mark.slow
def test_certificates_are_renewed_under_load(
    launch: Callable[..., Harness], authority: CertificateAuthority, pair: Pair, tmp_path: Path
) -> None:
    """No new TLS or plaintext connection fails while the CA and the certificate change."""
    (tmp_path / "new").mkdir()
    successor = CertificateAuthority(tmp_path / "new", "successor")
    both = tmp_path / "both.crt"
    both.write_bytes(Path(authority.file).read_bytes() + Path(successor.file).read_bytes())
    tls = native.TlsConfig(pair.cert, pair.key, authority.file).or_plain()
    server = launch().start(tls=tls)
    stop, answered, failed = threading.Event(), [0, 0], list[str]()
    context = ssl.create_default_context(cafile=str(both))

    def ask(secure: bool) -> None:
        while not stop.is_set():
            try:
                with socket.create_connection(("127.0.0.1", server.port), timeout=20) as sock:
                    connection = context.wrap_socket(sock, server_hostname="localhost") if secure else sock
                    connection.sendall(b"GET /x HTTP/1.0\r\n\r\n")
                    assert connection.recv(1000).endswith(b"GET /x ")
                answered[secure] += 1
            except (OSError, AssertionError) as error:
                failed.append(repr(error))

    threads = [threading.Thread(target=ask, args=(secure,)) for secure in (False, True)]
    for thread in threads:
        thread.start()
    for turn in range(20):
        new = (successor if turn % 2 else authority).pair("renewed")
        assert tls.renew(native.TlsConfig(new.cert, new.key, str(both)))
        seen = list(answered)
        wait_for(lambda: all(now > then for now, then in zip(answered, seen, strict=True)), "answers")  # noqa: B023
    stop.set()
    for thread in threads:
        thread.join(20)
    assert failed == []
