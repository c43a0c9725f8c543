"""Peer links: frames in both directions, reconnection, rejection, corruption and limits."""

from __future__ import annotations

import contextlib
import socket
import struct
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from raftkv_node import _engine as native

from tests.support.engine.certificates import CertificateAuthority
from tests.support.engine.harness import Harness, wait_for
from tests.support.machine import free_ports

PREFACE = b"RKVLINK\x01"
SYN_SENT = "02"


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def frame(payload: bytes) -> bytes:
    length = struct.pack("<I", len(payload))
    return length + struct.pack("<I", crc32c(length + payload)) + payload


@pytest.fixture
def node(launch: Callable[..., Harness]) -> Callable[..., Harness]:
    """A factory of started harnesses that listen for peers on `port` and reconnect quickly."""

    def make(port: int = 0, tls: native.TlsConfig | None = None, **options: Any) -> Harness:
        harness = launch(peer_backoff_min_seconds=0.01, peer_backoff_max_seconds=0.05, **options)
        harness.port = harness.engine.listen_peer("127.0.0.1", port, tls)
        return harness.start(grpc=False)

    return make


def link(a: Harness, b: Harness, link_id: int = 1, hello: bytes = b"a") -> int:
    """Connects a to b; returns b's id of the link."""
    a.engine.peer_connect(link_id, "127.0.0.1", b.port, hello)
    before = len(b.of(native.EV_PEER_INBOUND))
    wait_for(lambda: [e for e in a.of(native.EV_PEER_UP) if e[1] == link_id], "the link is up")
    inbound = wait_for(lambda: b.of(native.EV_PEER_INBOUND)[max(before - 1, 0) :], "the inbound link")
    return int(inbound[-1][1])


def test_peers_exchange_a_handshake_and_frames_in_both_directions(node: Callable[..., Harness]) -> None:
    a, b = node(), node()
    inbound = link(a, b, hello=b"I am a")
    assert a.event(native.EV_PEER_UP) == (native.EV_PEER_UP, 1, b"welcome I am a")
    _kind, inbound_id, hello, remote = b.event(native.EV_PEER_INBOUND)
    assert (inbound_id, hello, remote.split(":")[0]) == (inbound, b"I am a", "127.0.0.1")
    assert inbound >= 2**32
    sent = [str(i).encode() * (i % 100) for i in range(2000)]
    for at in range(0, 2000, 50):
        assert all(queued > 0 for queued in a.engine.peer_send([(1, f) for f in sent[at : at + 50]]))
        assert all(queued > 0 for queued in b.engine.peer_send([(inbound, f) for f in sent[at : at + 50]]))
    wait_for(lambda: b.frames.get(inbound) == sent, "a's frames")
    wait_for(lambda: a.frames.get(1) == [b"first", *sent], "b's frames")
    stats = a.engine.stats()
    assert stats["link.1.up"] == 1
    assert stats["link.1.bytes_out"] >= sum(map(len, sent))
    wait_for(lambda: a.stat("link.1.queued_bytes") == 0, "all is written")


def test_large_frames_are_delivered_intact_and_in_order(node: Callable[..., Harness]) -> None:
    a, b = node(), node()
    inbound = link(a, b)
    frames = [bytes(range(256)) * 40_000, b"small", bytes(5_000_000), b""]
    a.engine.peer_send([(1, f) for f in frames])
    wait_for(lambda: b.frames.get(inbound) == frames, "all frames")


def test_concurrent_links_each_deliver_their_own_frames(node: Callable[..., Harness]) -> None:
    a, b = node(), node()
    for i in range(20):
        a.engine.peer_connect(i, "localhost", b.port, str(i).encode())
    wait_for(lambda: len(a.of(native.EV_PEER_UP)) == 20, "all links")
    a.engine.peer_send([(i, str(i).encode()) for i in range(20)])
    name = {e[1]: e[2] for e in b.of(native.EV_PEER_INBOUND)}
    wait_for(
        lambda: {name[k]: v for k, v in b.frames.items()} == {str(i).encode(): [str(i).encode()] for i in range(20)}, ""
    )


def test_link_reconnects_after_the_peer_restarts(node: Callable[..., Harness]) -> None:
    a, b = node(), node()
    link(a, b)
    port = b.port
    b.close()
    assert a.event(native.EV_PEER_DOWN) == (native.EV_PEER_DOWN, 1)
    assert a.engine.peer_send([(1, b"into the void")]) == [-1]
    assert a.stat("peer_frames_dropped") == 1
    c = node(port)
    a.event(native.EV_PEER_UP, 2)
    inbound = c.event(native.EV_PEER_INBOUND)[1]
    a.engine.peer_send([(1, b"again")])
    wait_for(lambda: c.frames.get(inbound) == [b"again"], "only what was sent on the new connection")


def test_link_connects_to_a_peer_that_starts_later(node: Callable[..., Harness]) -> None:
    a = node()
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    a.engine.peer_connect(7, "127.0.0.1", port, b"early")
    wait_for(lambda: a.stat("peer_connects") > 2, "some attempts")
    assert a.engine.peer_send([(7, b"x")]) == [-1]
    assert a.of(native.EV_PEER_DOWN) == []
    node(port)
    assert a.event(native.EV_PEER_UP) == (native.EV_PEER_UP, 7, b"welcome early")


def test_link_id_can_be_reused_after_closing_a_link_to_an_unresolvable_hostname(node: Callable[..., Harness]) -> None:
    a = node()
    a.engine.peer_connect(1, "no-such-host.invalid", 1, b"")
    time.sleep(0.1)
    a.engine.peer_disconnect(1)
    a.engine.peer_connect(1, "localhost", a.port, b"self")
    assert a.event(native.EV_PEER_UP)[1] == 1


def test_link_reconnects_until_the_peer_accepts_its_handshake(node: Callable[..., Harness]) -> None:
    a, b = node(), node()
    b.accept_hello = lambda hello: False
    a.engine.peer_connect(1, "127.0.0.1", b.port, b"stranger")
    assert a.event(native.EV_PEER_REJECTED) == (native.EV_PEER_REJECTED, 1, b"not you, stranger")
    a.event(native.EV_PEER_REJECTED, 3)  # the link retries
    assert a.engine.peer_send([(1, b"x")]) == [-1]
    b.event(native.EV_PEER_INBOUND_CLOSED, 3)
    b.accept_hello = lambda hello: True
    a.event(native.EV_PEER_UP)
    assert a.of(native.EV_PEER_DOWN) == []


def test_either_side_can_close_a_link(node: Callable[..., Harness]) -> None:
    a, b = node(), node()
    inbound = link(a, b)
    b.engine.peer_disconnect(inbound)
    assert b.event(native.EV_PEER_INBOUND_CLOSED) == (native.EV_PEER_INBOUND_CLOSED, inbound)
    a.event(native.EV_PEER_DOWN)
    a.event(native.EV_PEER_UP, 2)
    a.engine.peer_disconnect(1)
    b.event(native.EV_PEER_INBOUND_CLOSED, 2)
    time.sleep(0.1)
    assert len(a.of(native.EV_PEER_UP)) == 2
    assert len(a.of(native.EV_PEER_DOWN)) == 1
    assert a.engine.peer_send([(1, b"x")]) == [-1]
    assert "link.1.up" not in a.engine.stats()


def raw_inbound(b: Harness, hello: bytes = PREFACE + frame(b"raw")) -> tuple[socket.socket, int]:
    """Connects a raw socket to b, and returns the socket and b's ID of the accepted link."""
    number = len(b.of(native.EV_PEER_INBOUND)) + 1
    sock = socket.create_connection(("127.0.0.1", b.port), timeout=20)
    sock.sendall(hello)
    inbound = b.event(native.EV_PEER_INBOUND, number)[1]
    expected = PREFACE + frame(b"\x01welcome raw") + frame(b"first")
    got = b""
    while len(got) < len(expected):
        got += sock.recv(len(expected) - len(got))
    assert got == expected
    return sock, inbound


def test_frames_have_the_exact_wire_format(node: Callable[..., Harness]) -> None:
    b = node()
    sock, inbound = raw_inbound(b)
    for byte in frame(b"in single bytes") + frame(b"!"):
        sock.sendall(bytes([byte]))
    wait_for(lambda: b.frames.get(inbound) == [b"in single bytes", b"!"], "both frames")
    b.engine.peer_send([(inbound, b"answer")])
    assert sock.recv(100) == frame(b"answer")
    sock.close()
    b.event(native.EV_PEER_INBOUND_CLOSED)


def test_frames_sent_together_with_the_handshake_are_delivered(node: Callable[..., Harness]) -> None:
    b = node()
    _, inbound = raw_inbound(b, PREFACE + frame(b"raw") + frame(b"eager") + frame(b"more"))
    wait_for(lambda: b.frames.get(inbound) == [b"eager", b"more"], "both frames")


@pytest.mark.parametrize("bit", [0, 13, 35, 50, 64, 70, 100])
def test_a_corrupted_frame_closes_the_link(node: Callable[..., Harness], bit: int) -> None:
    b = node(max_peer_frame_bytes=1000)
    sock, inbound = raw_inbound(b)
    bad = bytearray(frame(b"payload!"))
    bad[bit // 8] ^= 1 << (bit % 8)
    sock.sendall(frame(b"good") + bad + bytes(1000))
    assert b.event(native.EV_PEER_INBOUND_CLOSED) == (native.EV_PEER_INBOUND_CLOSED, inbound)
    assert b.frames.get(inbound) == [b"good"]


@pytest.mark.parametrize(
    "greeting",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"RKVLINK\x02" + frame(b"from the future"),
        PREFACE + b"\xff" * 100,
        PREFACE + frame(bytes(70_000)),
    ],
)
def test_invalid_handshake_is_closed_without_a_response(node: Callable[..., Harness], greeting: bytes) -> None:
    b = node()
    with socket.create_connection(("127.0.0.1", b.port), timeout=20) as sock:
        sock.sendall(greeting)
        with contextlib.suppress(ConnectionResetError):
            assert sock.recv(100) == b""
    wait_for(lambda: b.stat("peer_connections") == 0, "closed")
    assert b.of(native.EV_PEER_INBOUND) == []


@pytest.mark.slow
def test_handshake_with_a_silent_peer_times_out(node: Callable[..., Harness]) -> None:
    b = node(handshake_timeout_seconds=0.2)
    with socket.create_connection(("127.0.0.1", b.port), timeout=20) as sock:
        sock.sendall(PREFACE)
        assert sock.recv(100) == b""
    with socket.socket() as mute:
        mute.bind(("127.0.0.1", 0))
        mute.listen()
        b.engine.peer_connect(1, "127.0.0.1", mute.getsockname()[1], b"anyone?")
        wait_for(lambda: b.stat("peer_connects") >= 3, "attempts go on")
    assert b.of(native.EV_PEER_UP) == []


def test_frames_above_the_queue_limit_are_dropped(node: Callable[..., Harness]) -> None:
    b = node(max_queued_bytes_per_peer=16 << 20)
    sock, inbound = raw_inbound(b)
    big = bytes(1 << 20)
    results = [b.engine.peer_send([(inbound, big)])[0] for _ in range(64)]
    assert -1 in results
    assert max(results) <= 16 << 20
    sent = sum(result > 0 for result in results)
    got = 0
    while got < sent * (len(big) + 8):
        got += len(sock.recv(1 << 20))
    wait_for(lambda: b.stat(f"link.{inbound}.queued_bytes") == 0, "drained")
    assert b.engine.peer_send([(inbound, b"room again")])[0] > 0
    assert b.stat("peer_frames_dropped") == results.count(-1)


def test_oversized_frame_is_rejected_by_sender_and_receiver(node: Callable[..., Harness]) -> None:
    a, b = node(), node(max_peer_frame_bytes=1000)
    inbound = link(a, b)
    with pytest.raises(ValueError, match="a frame of 1001 bytes for link"):
        b.engine.peer_send([(inbound, b"ok"), (inbound, bytes(1001))])
    a.engine.peer_send([(1, bytes(1001))])
    b.event(native.EV_PEER_INBOUND_CLOSED)
    a.event(native.EV_PEER_DOWN)


def test_invalid_link_ids_are_rejected_or_ignored(node: Callable[..., Harness]) -> None:
    a = node()
    a.engine.peer_connect(1, "127.0.0.1", a.port, b"")
    with pytest.raises(ValueError, match="link 1 exists"):
        a.engine.peer_connect(1, "127.0.0.1", a.port, b"")
    with pytest.raises(ValueError, match=r"not below 2\*\*32"):
        a.engine.peer_connect(2**32, "127.0.0.1", a.port, b"")
    a.engine.peer_accept(99, b"")
    a.engine.peer_reject(2**40, b"")
    a.engine.peer_disconnect(2**40)
    assert a.engine.peer_send([(2**40, b"x"), (99, b"x")]) == [-1, -1]


def test_a_tls_link_delivers_frames_in_both_directions(node: Callable[..., Harness], tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    pair = authority.pair("member")
    tls = native.TlsConfig(pair.cert, pair.key, authority.file, require_client_cert=True)
    a, b = node(tls=tls), node(tls=tls)
    a.engine.peer_connect(1, "localhost", b.port, b"over tls", tls)
    a.event(native.EV_PEER_UP)
    inbound = b.event(native.EV_PEER_INBOUND)[1]
    sent = [bytes([i % 256]) * (i * 37 % 5000) for i in range(1000)] + [bytes(3_000_000)]
    a.engine.peer_send([(1, f) for f in sent])
    b.engine.peer_send([(inbound, f) for f in sent])
    wait_for(lambda: b.frames.get(inbound) == sent, "a's frames")
    wait_for(lambda: a.frames.get(1) == [b"first", *sent], "b's frames")
    wait_for(lambda: a.stat("link.1.queued_bytes") == 0, "all is written")


def test_link_with_mismatched_tls_settings_never_connects(node: Callable[..., Harness], tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    pair = authority.pair("member")
    b = node(tls=native.TlsConfig(pair.cert, pair.key, authority.file, require_client_cert=True))
    a = node()
    ca_only = native.TlsConfig(ca_file=authority.file)
    wrong_name = native.TlsConfig(pair.cert, pair.key, authority.file, server_name="other.example")
    a.engine.peer_connect(1, "127.0.0.1", b.port, b"no certificate", ca_only)
    a.engine.peer_connect(2, "127.0.0.1", b.port, b"wrong name", wrong_name)
    a.engine.peer_connect(3, "127.0.0.1", b.port, b"no tls")
    wait_for(lambda: a.stat("peer_connects") >= 9, "attempts go on")
    assert a.of(native.EV_PEER_UP) == b.of(native.EV_PEER_INBOUND) == []


def _await_dial_error(harness: Harness, text: str) -> None:
    wait_for(lambda: text in (harness.engine.peer_dial_error(1) or ""), text)
    assert harness.of(native.EV_PEER_DOWN) == [], "a failed attempt is not a closed connection"


def test_a_refused_dial_is_reported_until_the_link_is_up(node: Callable[..., Harness]) -> None:
    a, (port,) = node(), free_ports(1)
    assert a.engine.peer_dial_error(1) is None
    a.engine.peer_connect(1, "127.0.0.1", port, b"a")
    _await_dial_error(a, f"dial tcp 127.0.0.1:{port}: Connection refused")
    node(port)
    a.event(native.EV_PEER_UP)
    assert a.engine.peer_dial_error(1) == ""


def test_a_failed_lookup_is_reported(node: Callable[..., Harness]) -> None:
    a = node()
    a.engine.peer_connect(1, "empty..label", 2380, b"a")  # The C library rejects this name without a query.
    _await_dial_error(a, "lookup empty..label: ")


@pytest.mark.slow
@pytest.mark.parametrize(("backlog", "step"), [(0, "dial tcp"), (1000, "handshake with")], ids=["firewall", "frozen"])
def test_a_peer_that_never_responds_is_reported(node: Callable[..., Harness], backlog: int, step: str) -> None:
    """A listener with a full backlog drops packets, as a firewall does."""
    a = node(handshake_timeout_seconds=0.1)
    with socket.create_server(("127.0.0.1", 0), backlog=backlog) as listener:
        port = listener.getsockname()[1]
        a.engine.peer_connect(1, "127.0.0.1", port, b"a")
        _await_dial_error(a, f"{step} 127.0.0.1:{port}: i/o timeout")


def test_an_untrusted_certificate_is_reported_as_a_tls_error(node: Callable[..., Harness], tmp_path: Path) -> None:
    pair = CertificateAuthority(tmp_path).pair("member")
    a, b = node(), node(tls=native.TlsConfig(pair.cert, pair.key))
    other_ca = native.TlsConfig(ca_file=CertificateAuthority(tmp_path, "other").file)
    a.engine.peer_connect(1, "127.0.0.1", b.port, b"a", other_ca)
    _await_dial_error(a, f"handshake with 127.0.0.1:{b.port}: tls: ")


def test_a_closed_connection_is_redialed_without_a_backoff(launch: Callable[..., Harness], node) -> None:
    a, b = launch(peer_backoff_min_seconds=0.5, peer_backoff_max_seconds=3600).start(grpc=False), node()
    link(a, b)
    time.sleep(0.5)
    attempts = a.stat("peer_connects")
    b.close()
    a.event(native.EV_PEER_DOWN)
    assert a.event(native.EV_PEER_DIAL_FAILED) == (native.EV_PEER_DIAL_FAILED, 1)
    wait_for(lambda: a.stat("peer_connects") > attempts + 3, "further attempts")
    assert len(a.of(native.EV_PEER_DIAL_FAILED)) == 1, "only the first failure raises an event"


def test_a_reset_connection_to_a_living_peer_is_no_failed_dial(node: Callable[..., Harness]) -> None:
    a, b = node(), node()
    link(a, b)
    for number in range(1, 4):
        b.engine.peer_disconnect(b.event(native.EV_PEER_INBOUND, number)[1])
        a.event(native.EV_PEER_UP, number + 1)
    assert a.of(native.EV_PEER_DIAL_FAILED) == []


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_only_a_closed_port_is_redialed_within_the_backoff(launch: Callable[..., Harness], node, host: str) -> None:
    a, (port,) = launch(peer_backoff_min_seconds=3600, peer_backoff_max_seconds=3600).start(grpc=False), free_ports(1)
    a.engine.peer_connect(1, host, port, b"a")
    wait_for(lambda: a.stat("peer_connects") > 3, "some attempts")
    b = launch()
    b.accept_hello = lambda hello: False
    b.engine.listen_peer("127.0.0.1", port)
    b.start(grpc=False)
    a.event(native.EV_PEER_REJECTED)
    time.sleep(0.5)
    assert len(a.of(native.EV_PEER_REJECTED)) == 1


def test_a_host_that_has_dropped_packets_is_probed_with_new_sockets(node: Callable[..., Harness]) -> None:
    """A listener with a full backlog drops packets. A socket that waits for the kernel's next SYN keeps its port."""
    a = node(handshake_timeout_seconds=600)
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        port = listener.getsockname()[1]
        with socket.create_connection(("127.0.0.1", port)):
            a.engine.peer_connect(1, "127.0.0.1", port, b"a")
            sources: set[str] = set()

            def has_probed() -> bool:
                sockets = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
                sources.update(row[1] for row in sockets if row[2].endswith(f":{port:04X}") and row[3] == SYN_SENT)
                return len(sources) > 3

            wait_for(has_probed, "several probes")
    node(port)
    a.event(native.EV_PEER_UP)
