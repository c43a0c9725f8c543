"""Calls that share a connection do not affect each other, even when some of them exceed a limit."""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Iterator

import h2.events
import pytest
from raftkv_node import _engine as native

from tests.support.engine.harness import CHAT, ECHO, HANG, MUTE, Harness, wait_for
from tests.support.engine.raw_http2 import EMPTY_SETTINGS, PREFACE, Raw, message

FRAME_BYTES = 1_000
TOO_LARGE = b"\0" + struct.pack(">I", 3_000_000)
"""The prefix of a message that is rejected immediately for its size."""


@pytest.fixture
def raw(server: Harness) -> Iterator[Raw]:
    made = Raw(server.port)
    yield made
    made.sock.close()


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return struct.pack(">I", len(payload))[1:] + bytes([kind, flags]) + struct.pack(">I", stream) + payload


def headers(path: str) -> bytes:
    """Returns a header block that does not depend on the HPACK dynamic table."""
    fields = {
        ":method": "POST",
        ":scheme": "http",
        ":path": path,
        ":authority": "x",
        "content-type": "application/grpc",
    }
    return b"".join(b"\0" + bytes([len(n)]) + n.encode() + bytes([len(v)]) + v.encode() for n, v in fields.items())


def test_rejecting_oversized_requests_does_not_affect_other_streams(server: Harness, raw: Raw) -> None:
    """Regression test: each in-flight frame of a rejected message counted as client misbehaviour."""
    chat = raw.request(CHAT, message(b"before"), end=False)
    raw.pump(lambda: raw.of(h2.events.DataReceived, chat))
    upload = [TOO_LARGE + bytes(FRAME_BYTES - len(TOO_LARGE)), *(bytes(FRAME_BYTES) for _ in range(59))]
    for _ in range(50):
        _, fields = raw.answer(raw.request(ECHO, *upload, end=False))
        assert fields["grpc-status"] == "8"
    raw.h2.send_data(chat, message(b"after"), end_stream=True)
    raw.flush()
    assert raw.answer(chat)[0] == message(b"before") + message(b"after")


@pytest.mark.slow
def test_mass_cancellation_does_not_close_the_connection(server: Harness, raw: Raw) -> None:
    """Regression test: cancelling 20,000 watches closed the connection for all other calls."""
    chat = raw.request(CHAT, end=False)
    block, last = headers(MUTE), 10_001 + 2 * 20_000
    streams = range(10_001, last, 2)
    raw.sock.sendall(b"".join(frame(1, 4, stream, block) for stream in streams))
    wait_for(lambda: server.stat("calls") == 1 + len(streams), "all calls")
    raw.sock.sendall(b"".join(frame(3, 0, stream, struct.pack(">I", 8)) for stream in streams))
    wait_for(lambda: server.stat("calls") == 1, "the end of all but one")
    raw.h2.send_data(chat, message(b"still here"), end_stream=True)
    raw.flush()
    assert raw.answer(chat)[0] == message(b"still here")


@pytest.mark.slow
def test_one_connection_carries_thousands_of_streams(server: Harness, raw: Raw) -> None:
    """Regression test: the 4,097th stream and all later calls hung."""
    streams = [raw.request(MUTE, end=False) for _ in range(5_000)]
    assert raw.answer(raw.request(ECHO, message(b"beside them")))[0] == message(b"beside them")
    assert server.stat("calls") == len(streams)


@pytest.mark.slow
def test_server_stops_reading_from_a_client_that_reads_no_responses(server: Harness) -> None:
    """Otherwise, error responses would accumulate without limit. The server continues when the client reads."""
    block = headers("/no/such")
    with socket.create_connection(("127.0.0.1", server.port), timeout=20) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        sock.sendall(PREFACE + EMPTY_SETTINGS)
        sock.settimeout(1)
        calls = (frame(1, 5, stream, block) for stream in range(1, 2_000_000, 2))
        sent = 0
        with pytest.raises(TimeoutError):
            for call in calls:
                sent += sock.send(call) == len(call)
        assert server.stat("calls_started") < sent
        sock.settimeout(20)
        wait_for(lambda: sock.recv(1 << 20) and server.stat("calls_started") >= sent, "all calls are refused", 60)
    wait_for(lambda: server.stat("connections") == 0, "the connection is closed")


def test_call_above_the_concurrency_limit_is_refused_without_affecting_other_calls(
    launch: Callable[..., Harness],
) -> None:
    """All connections share the limit on calls. A refused call can be retried."""
    server = launch(max_calls=5).start()
    raw, other = Raw(server.port), Raw(server.port)
    held = [one.request(HANG, message(b"x")) for one in (raw, raw, raw, other, other)]
    wait_for(lambda: server.stat("calls") == 5, "five calls")
    refused = raw.request(ECHO, message(b"x"))
    raw.pump(lambda: raw.of(h2.events.StreamReset, refused))
    assert raw.of(h2.events.StreamReset, refused)[0].error_code == 7  # type: ignore[attr-defined]
    other.h2.reset_stream(held[-1], 8)
    other.flush()
    server.event(native.EV_CANCELLED)
    assert raw.answer(raw.request(ECHO, message(b"again")))[0] == message(b"again")
    assert server.stat("calls") == 4
    for one in (raw, other):
        one.sock.close()
