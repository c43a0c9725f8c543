"""Edge cases of HTTP/2 and gRPC, tested with exact frames from the `h2` library or raw bytes."""

from __future__ import annotations

import random
import socket
import struct
import threading
from collections.abc import Callable, Iterator

import h2.config
import h2.connection
import h2.errors
import h2.events
import h2.settings
import pytest
from raftkv_node import _engine as native

from tests.support.engine.harness import CHAT, ECHO, FLOOD, HANG, MUTE, SIZE, Harness, wait_for
from tests.support.engine.raw_http2 import EMPTY_SETTINGS, PREFACE, Raw, message


@pytest.fixture
def connect(server: Harness) -> Iterator[Callable[[], Raw]]:
    made: list[Raw] = []

    def make() -> Raw:
        made.append(Raw(server.port))
        return made[-1]

    yield make
    for raw in made:
        raw.sock.close()


@pytest.fixture
def raw(connect: Callable[[], Raw]) -> Raw:
    return connect()


def test_unary_response_has_the_exact_body_and_headers(raw: Raw) -> None:
    body, fields = raw.answer(raw.request(ECHO, message(b"hi")))
    assert body == message(b"hi")
    assert fields == {":status": "200", "content-type": "application/grpc", "grpc-status": "0"}


def test_message_split_into_single_bytes_is_reassembled(raw: Raw) -> None:
    assert raw.answer(raw.request(ECHO, *(bytes([b]) for b in message(b"slowly"))))[0] == message(b"slowly")
    chat = b"".join(message(bytes([65 + i]) * i) for i in range(20))
    assert raw.answer(raw.request(CHAT, *(bytes([b]) for b in chat)))[0] == chat
    assert raw.answer(raw.request(CHAT, chat))[0] == chat


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "chunks", "code", "text"),
    [
        (ECHO, [], 13, "the request ended before its message was complete"),
        (ECHO, [b"\0\0\0"], 13, "the request ended before its message was complete"),
        (ECHO, [message(b"abc")[:-1]], 13, "the request ended before its message was complete"),
        (ECHO, [message(b"a"), message(b"b")], 13, "a unary request must have exactly one message"),
        (ECHO, [message(b"a", flags=1)], 13, "grpc: compressed flag set with identity or empty encoding"),
        (ECHO, [message(b"a", flags=7)], 13, "grpc: a message with unknown flags 0x7"),
        (ECHO, [b"\0\xff\xff\xff\xff"], 8, "grpc: received message larger than max (4294967295 vs. 2097152)"),
        (CHAT, [message(b"abc")[:-1]], 13, "the request ended in the middle of a message"),
        (MUTE, [message(b"a", flags=1)], 13, "grpc: compressed flag set with identity or empty encoding"),
        ("/no/such", [message(b"")], 12, "unknown service no"),
        ("/nonsense", [message(b"")], 12, 'malformed method name: "/nonsense"'),
    ],
)
def test_malformed_requests_get_a_grpc_error_and_leave_the_connection_usable(
    raw: Raw, path: str, chunks: list[bytes], code: int, text: str
) -> None:
    _, fields = raw.answer(raw.request(path, *chunks))
    assert (int(fields["grpc-status"]), fields["grpc-message"]) == (code, text)
    assert raw.answer(raw.request(ECHO, message(b"next")))[0] == message(b"next")


def test_server_resets_the_stream_after_rejecting_a_request_that_is_still_being_sent(raw: Raw) -> None:
    stream = raw.request("/no/such", message(bytes(10)), end=False)
    _, fields = raw.answer(stream)
    assert fields["grpc-status"] == "12"
    raw.pump(lambda: raw.of(h2.events.StreamReset, stream))
    assert raw.of(h2.events.StreamReset, stream)[0].error_code == 0  # type: ignore[attr-defined]


def test_non_grpc_requests_get_plain_http_responses(raw: Raw) -> None:
    stream = raw.h2.get_next_available_stream_id()
    raw.h2.send_headers(
        stream, [(":method", "GET"), (":scheme", "http"), (":path", "/health"), (":authority", "x")], end_stream=True
    )
    raw.flush()
    body, fields = raw.answer(stream)
    assert (body, fields[":status"], fields["content-length"]) == (b"GET /health ", "200", "12")
    stream = raw.h2.get_next_available_stream_id()
    raw.h2.send_headers(
        stream, [(":method", "POST"), (":scheme", "http"), (":path", ECHO), (":authority", "x")], end_stream=True
    )
    raw.flush()
    assert raw.answer(stream)[1][":status"] == "415"


def test_stream_reset_cancels_the_call(server: Harness, raw: Raw) -> None:
    streams = [raw.request(HANG, message(b"x")), raw.request(MUTE, end=False)]
    wait_for(lambda: server.unary and server.of(native.EV_STREAM_OPEN), "both calls")
    for stream in streams:
        raw.h2.reset_stream(stream, 8)
    raw.flush()
    wait_for(lambda: len(server.of(native.EV_CANCELLED)) == 2, "both cancellations")
    assert server.stat("calls") == 0
    assert raw.answer(raw.request(ECHO, message(b"next")))[0] == message(b"next")


def test_server_enforces_the_grpc_timeout_header(server: Harness, raw: Raw) -> None:
    for path in (HANG, MUTE):
        _, fields = raw.answer(raw.request(path, message(b"x"), headers=(("grpc-timeout", "50m"),)))
        assert (fields["grpc-status"], fields["grpc-message"]) == ("4", "context deadline exceeded")
    wait_for(lambda: len(server.of(native.EV_CANCELLED)) == 2, "both cancellations")
    assert server.stat("deadline_exceeded") == 2
    assert raw.answer(raw.request(ECHO, message(b"x"), headers=(("grpc-timeout", "1H"),)))[1]["grpc-status"] == "0"


def test_a_stream_blocked_by_flow_control_is_reset_at_its_deadline(server: Harness, raw: Raw) -> None:
    raw.auto_window = False
    stream = raw.request(FLOOD, message(b"10 100000"), end=False, headers=(("grpc-timeout", "200m"),))
    raw.pump(lambda: raw.of(h2.events.StreamReset, stream))
    assert raw.of(h2.events.StreamReset, stream)[0].error_code == 8  # type: ignore[attr-defined]
    server.event(native.EV_CANCELLED)
    wait_for(lambda: server.stat("calls") == 0, "the call is forgotten")


def test_response_respects_the_flow_control_window(raw: Raw) -> None:
    raw.auto_window = False
    stream = raw.request(SIZE, message(b"200000"))
    raw.pump(lambda: sum(len(e.data) for e in raw.of(h2.events.DataReceived)) >= 65535)  # type: ignore[attr-defined]
    raw.sock.settimeout(0.2)
    with pytest.raises(TimeoutError):
        raw.sock.recv(1)
    raw.sock.settimeout(20)
    raw.auto_window = True
    raw.h2.increment_flow_control_window(500_000)
    raw.h2.increment_flow_control_window(500_000, stream)
    raw.flush()
    assert raw.answer(stream)[0] == message(bytes(200_000))


def test_oversized_headers_fail_only_their_request(server: Harness, raw: Raw) -> None:
    many = tuple((f"x-{i}", "v" * 1000) for i in range(80))
    _, fields = raw.answer(raw.request(ECHO, message(b"x"), headers=many))
    assert (fields["grpc-status"], fields["grpc-message"]) == ("8", "request headers are larger than 65536 bytes")
    assert raw.answer(raw.request(ECHO, message(b"next")))[0] == message(b"next")
    assert raw.h2.remote_settings[h2.settings.SettingCodes.MAX_HEADER_LIST_SIZE] == 65536
    assert server.stat("calls_rejected") == 1


@pytest.mark.slow
def test_exceeding_max_concurrent_streams_closes_the_connection(launch: Callable[..., Harness]) -> None:
    server = launch(max_concurrent_streams=10).start()
    raw = Raw(server.port)
    raw.pump(lambda: raw.of(h2.events.RemoteSettingsChanged) and raw.of(h2.events.SettingsAcknowledged))
    assert raw.h2.remote_settings.max_concurrent_streams == 10
    raw.h2.remote_settings[h2.settings.SettingCodes.MAX_CONCURRENT_STREAMS] = 100
    raw.h2.remote_settings.acknowledge()
    for _ in range(11):
        raw.request(HANG, message(b"x"))
    raw.pump(lambda: raw.of(h2.events.ConnectionTerminated))
    wait_for(lambda: len(server.of(native.EV_CANCELLED)) == 10, "the first ten are cancelled")
    assert len(server.unary) == 10
    wait_for(lambda: server.stat("connections") == 0, "the connection is closed")
    raw.sock.close()


def test_ping_flood_gets_a_goaway(server: Harness, raw: Raw) -> None:
    raw.answer(raw.request(ECHO, message(b"x")))
    for i in range(5):
        raw.h2.ping(struct.pack(">Q", i))
        raw.flush()
    raw.pump(lambda: raw.of(h2.events.ConnectionTerminated))
    [goaway] = raw.of(h2.events.ConnectionTerminated)
    assert (goaway.error_code, goaway.additional_data) == (11, b"too_many_pings")  # type: ignore[attr-defined]
    wait_for(lambda: raw.sock.recv(100) == b"", "the connection is closed")
    assert server.stat("too_many_pings") == 1


def test_pings_between_responses_are_allowed(server: Harness, raw: Raw) -> None:
    for i in range(30):
        raw.h2.ping(struct.pack(">Q", i))
        assert raw.answer(raw.request(ECHO, message(b"x")))[0] == message(b"x")
    raw.pump(lambda: len(raw.of(h2.events.PingAckReceived)) == 30)
    assert server.stat("too_many_pings") == 0


@pytest.mark.slow
def test_shutdown_sends_goaway_and_completes_pending_calls(server: Harness, raw: Raw) -> None:
    assert raw.answer(raw.request(ECHO, message(b"x")))[0] == message(b"x")
    hang = raw.request(HANG, message(b"x"))
    wait_for(lambda: len(server.unary) == 2, "the call")
    stopper = threading.Thread(target=server.engine.shutdown, args=(20.0,))
    stopper.start()
    raw.pump(lambda: len(raw.of(h2.events.ConnectionTerminated)) == 2)
    first, last = raw.of(h2.events.ConnectionTerminated)
    assert (first.last_stream_id, last.last_stream_id) == (2**31 - 1, hang)  # type: ignore[attr-defined]
    assert first.error_code == last.error_code == 0  # type: ignore[attr-defined]
    # The h2 library treats GOAWAY as the end of the connection, so read the rest as raw bytes.
    server.engine.reply([server.unary[1][1]], [b"last words"])
    rest = b""
    while data := raw.sock.recv(65536):
        rest += data
    assert message(b"last words") in rest
    raw.sock.close()
    stopper.join(20)
    assert not stopper.is_alive()


@pytest.mark.parametrize(
    "garbage",
    [
        PREFACE[:-2] + b"xx",
        PREFACE + b"\xff" * 100,
        PREFACE + EMPTY_SETTINGS + b"\xff\xff\xff\x00\x00\x00\x00\x00\x01",  # a DATA frame of 16 MiB
        PREFACE + EMPTY_SETTINGS + b"\0\0\x01\0\0\0\0\0\x01x",  # DATA on an idle stream
        PREFACE + EMPTY_SETTINGS + b"\0\0\x05\x01\x04\0\0\0\x01" + b"\xff" * 5,  # invalid HPACK
        PREFACE + EMPTY_SETTINGS + b"\0\0\0\x09\0\0\0\0\x01",  # CONTINUATION without HEADERS
        PREFACE + EMPTY_SETTINGS + b"\0\0\x04\x08\0\0\0\0\0\0\0\0\0",  # a window update of zero
        PREFACE + b"\0\0\x06\x04\0\0\0\0\0\0\x04\xff\xff\xff\xff",  # a window that is too large
    ],
)
def test_malformed_frames_close_only_their_connection(server: Harness, garbage: bytes) -> None:
    good = Raw(server.port)
    with socket.create_connection(("127.0.0.1", server.port), timeout=20) as sock:
        sock.sendall(garbage)
        while sock.recv(65536):
            pass
    assert good.answer(good.request(ECHO, message(b"fine")))[0] == message(b"fine")
    good.sock.close()
    wait_for(lambda: server.stat("connections") == 0, "all are gone")
    ((side, remote, reason, times),), _ = server.engine.connection_failures()
    assert (side, times) == ("client", 1) and remote.startswith("127.0.0.1:") and reason.startswith("http")


def test_goaway_from_a_closing_grpc_go_client_is_not_reported_as_a_connection_failure(
    server: Harness, raw: Raw
) -> None:
    stream = raw.request(ECHO, message(b"x"))
    raw.answer(stream)
    raw.h2.close_connection(last_stream_id=stream, additional_data=b"client transport shutdown")
    raw.flush()
    while raw.sock.recv(65536):
        pass
    assert server.engine.connection_failures() == ([], 0)


METHOD, SCHEME, PATH = HEAD = [(":method", "POST"), (":scheme", "http"), (":path", ECHO)]
GRPC = ("content-type", "application/grpc")


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ([SCHEME, PATH], "is missing"),
        ([METHOD, PATH], "is missing"),
        ([METHOD, SCHEME], "is missing"),
        ([(":method", "PO ST"), SCHEME, PATH], "invalid :method"),
        ([METHOD, (":scheme", "1"), PATH], "invalid :scheme"),
        *(([METHOD, SCHEME, (":path", path)], "invalid :path") for path in ("", "*", "a", "/a b", "/a\n")),
        *(([METHOD, SCHEME, (":path", f"/{'a' * at} {'a' * (18 - at)}")], "invalid :path") for at in (0, 8, 17)),
        ([*HEAD, PATH], "repeated"),
        *(([*HEAD, (name, "6"), (name, "6")], "repeated") for name in (":authority", "host", "content-length")),
        ([*HEAD, (":authority", "a\r\n")], "control character"),
        ([*HEAD, (":common-name", "root")], "unknown pseudo-header"),
        ([METHOD, SCHEME, ("a", "b"), PATH], "follows other headers"),
        ([*HEAD, ("Token", "a")], "upper-case"),
        ([*HEAD, ("transfer-encoding", "chunked")], "connection-specific"),
        ([*HEAD, ("te", "gzip")], "other than trailers"),
        *(([*HEAD, ("content-length", text)], "invalid content-length") for text in ("", "+6", "-1", "9" * 30)),
        *(([*HEAD, ("content-length", text)], "differs from content-length") for text in ("5", "7")),
    ],
)
def test_server_resets_the_stream_of_a_malformed_request_and_records_the_reason(
    server: Harness, fields: list[tuple[str, str]], reason: str
) -> None:
    raw = Raw(server.port, normalize_outbound_headers=False)
    with raw.sock:
        raw.h2.send_headers(1, [*fields, GRPC])
        raw.h2.send_data(1, message(b"x"), end_stream=True)
        assert raw.answer(raw.request(ECHO, message(b"fine")))[0] == message(b"fine")
    assert [reset.error_code for reset in raw.of(h2.events.StreamReset, 1)] == [h2.errors.ErrorCodes.PROTOCOL_ERROR]
    assert [call[2] for call in server.unary] == [b"fine"]
    (failure,), _ = server.engine.connection_failures()
    assert failure[0] == "request" and reason in failure[2]


def test_request_trailers_do_not_override_request_headers(raw: Raw) -> None:
    stream = raw.request(ECHO, message(b"x"), end=False)
    raw.h2.send_headers(stream, [("content-type", "text/plain")], end_stream=True)
    raw.flush()
    assert raw.answer(stream)[0] == message(b"x")


def test_malformed_trailers_cancel_a_stream(server: Harness, raw: Raw) -> None:
    stream = raw.request(MUTE, end=False)
    raw.h2.send_headers(stream, [PATH], end_stream=True)
    raw.flush()
    assert server.event(native.EV_CANCELLED)[1] == server.event(native.EV_STREAM_OPEN)[1]
    assert not server.of(native.EV_STREAM_HALF_CLOSE)


def test_server_keeps_serving_after_randomly_corrupted_http2_input(server: Harness) -> None:
    """Replays a recorded session many times, with flipped, dropped and duplicated bytes."""
    record = h2.connection.H2Connection(h2.config.H2Configuration(client_side=True))
    record.initiate_connection()
    headers = [(":method", "POST"), (":scheme", "http"), (":authority", "x"), ("content-type", "application/grpc")]
    for stream, path in ((1, ECHO), (3, CHAT), (5, "/health"), (7, MUTE)):
        record.send_headers(stream, [(":path", path), *headers])
        record.send_data(stream, message(b"payload") * 3, end_stream=stream != 7)
    record.ping(b"12345678")
    record.reset_stream(7, 8)
    whole = record.data_to_send()
    rng = random.Random(20261123)
    for _ in range(300):
        data = bytearray(whole)
        for _ in range(rng.randint(1, 6)):
            at = rng.randrange(len(PREFACE) if rng.random() < 0.9 else 0, len(data))
            match rng.randrange(3):
                case 0:
                    data[at] ^= 1 << rng.randrange(8)
                case 1:
                    del data[at : at + rng.randint(1, 9)]
                case 2:
                    data[at:at] = data[at : at + rng.randint(1, 40)]
        with socket.create_connection(("127.0.0.1", server.port), timeout=20) as sock:
            try:
                for at in range(0, len(data), 50):
                    sock.sendall(data[at : at + 50])
                sock.shutdown(socket.SHUT_WR)
                while sock.recv(65536):
                    pass
            except OSError:
                pass  # the engine may reset the connection
    good = Raw(server.port)
    assert good.answer(good.request(ECHO, message(b"fine")))[0] == message(b"fine")
    good.sock.close()
    wait_for(lambda: server.stat("calls") == 0 and server.stat("connections") == 0, "nothing is left behind")


def test_server_closes_the_connection_on_a_flood_of_continuation_frames(server: Harness) -> None:
    with socket.create_connection(("127.0.0.1", server.port), timeout=20) as sock:
        sock.sendall(PREFACE + EMPTY_SETTINGS + b"\0\0\x01\x01\0\0\0\0\x01\x82")
        try:
            for _ in range(10_000):
                sock.sendall(b"\0\0\x01\x09\0\0\0\0\x01\x40")
        except OSError:
            pass
        else:
            while sock.recv(65536):
                pass
    wait_for(lambda: server.stat("connections") == 0, "the connection is closed")
