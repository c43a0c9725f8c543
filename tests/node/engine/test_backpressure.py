"""Requests that exceed a connection's buffer limit wait for space instead of being rejected."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable

import grpc
import h2.events
import pytest

from tests.support.engine.harness import ECHO, SIZE, Harness, wait_for
from tests.support.engine.raw_http2 import Raw, message

MESSAGE_BYTES = 1_500_000


def send_round_robin(raw: Raw, bodies: dict[int, bytes]) -> None:
    """Sends several request bodies round-robin, one frame at a time, as Go clients do."""
    sent = dict.fromkeys(bodies, 0)
    while sent:
        moved = False
        for stream in list(sent):
            body, at = bodies[stream], sent[stream]
            room = min(raw.h2.local_flow_control_window(stream), 16_384, len(body) - at)
            if room > 0:
                raw.h2.send_data(stream, body[at : at + room], end_stream=at + room == len(body))
                sent[stream], moved = at + room, True
            if sent[stream] == len(body):
                del sent[stream]
        raw.flush()
        if not moved:  # all windows are exhausted, so wait for a window update or a rejection
            seen = len(raw.events)
            raw.pump(lambda seen=seen: len(raw.events) > seen)  # type: ignore[misc]
            assert not raw.of(h2.events.StreamReset)


@pytest.mark.slow
def test_concurrent_large_requests_above_the_buffer_limit_all_complete(server: Harness) -> None:
    """100 half-sent requests of 1.5 MB would exceed the connection's limit before any of them completed."""
    raw = Raw(server.port)
    streams = [raw.request(ECHO, end=False) for _ in range(100)]
    send_round_robin(raw, {stream: message(bytes([stream % 251]) * MESSAGE_BYTES) for stream in streams})
    for stream in streams:
        body, fields = raw.answer(stream)
        assert fields.get("grpc-status") == "0", fields
        assert len(body) == MESSAGE_BYTES + 5 and body[-1] == stream % 251
    raw.sock.close()


@pytest.mark.slow
def test_a_large_response_is_sent_completely_while_the_request_queue_is_full(launch: Callable[..., Harness]) -> None:
    server = launch(max_inbox_bytes=4 << 20).start()
    raw = Raw(server.port)
    raw.auto_window = False
    large = raw.request(SIZE, message(b"30000000"))
    raw.h2.increment_flow_control_window(1 << 30)
    raw.h2.increment_flow_control_window(1 << 30, large)
    raw.flush()
    wait_for(lambda: server.stat("client_bytes_out") > 1 << 17, "the start of the response")
    with grpc.insecure_channel(server.target) as channel:
        echo = channel.unary_unary(ECHO)
        echo(b"connected", timeout=60)
        server.pause()
        calls = [echo.future(bytes(10_000), timeout=60) for _ in range(1000)]
        try:
            wait_for(lambda: server.stat("inbox_full") > 0, "a full inbox")
            assert len(raw.answer(large)[0]) == 30_000_005
        finally:
            server.resume()
        assert all(len(call.result()) == 10_000 for call in calls)
    raw.sock.close()


@pytest.mark.slow
def test_new_request_is_delayed_while_unread_responses_exceed_the_connection_buffer_limit(
    launch: Callable[..., Harness],
) -> None:
    server = launch(max_queued_bytes_per_connection=64 << 20).start()
    raw = Raw(server.port)
    raw.auto_window = False
    # Only the last response may cross the limit. Otherwise, the engine could hold back one of these requests too.
    large = [raw.request(SIZE, message(b"30000000")) for _ in range(3)]
    raw.pump(lambda: len(raw.of(h2.events.ResponseReceived)) == len(large))
    small = raw.request(ECHO, message(b"small"))
    raw.h2.ping(bytes(8))  # The acknowledgement proves that the engine has read the request.
    raw.flush()
    raw.pump(lambda: raw.of(h2.events.PingAckReceived))
    other = Raw(server.port)
    other.answer(other.request(ECHO, message(b"later")))
    other.sock.close()
    assert [request for method, _, request, _ in server.unary if method == ECHO] == [b"later"]
    raw.auto_window = True
    raw.h2.increment_flow_control_window(1 << 30)
    for stream in large:
        raw.h2.increment_flow_control_window(1 << 30, stream)
    raw.flush()
    assert raw.answer(small)[0] == message(b"small")
    assert all(len(raw.answer(stream)[0]) == 30_000_005 for stream in large)
    raw.sock.close()


def test_one_message_may_exceed_the_connection_buffer_limit(launch: Callable[..., Harness]) -> None:
    server = launch(max_message_bytes=3_000_000, max_queued_bytes_per_connection=1_000_000).start()
    with grpc.insecure_channel(server.target, options=[("grpc.max_receive_message_length", -1)]) as channel:
        echo = channel.unary_unary(ECHO)
        calls = [echo.future(bytes(2_500_000), timeout=60) for _ in range(5)]
        assert [len(call.result()) for call in calls] == [2_500_000] * 5


def test_pipelined_http1_requests_above_the_buffer_limit_all_complete(server: Harness) -> None:
    """The engine stops reading at the limit, and resumes after it has responded."""
    one = b"GET /next HTTP/1.1\r\nX: " + b"x" * 60_000 + b"\r\n\r\n"
    with socket.create_connection(("127.0.0.1", server.port), timeout=20) as sock:
        server.pause()
        sender = threading.Thread(target=sock.sendall, args=(one * 200,))
        sender.start()
        wait_for(lambda: server.stat("http_calls") == 1, "the first request")
        time.sleep(0.2)
        server.resume()
        answers = b""
        while answers.count(b"GET /next ") < 200:
            answers += (data := sock.recv(1 << 20))
            assert data, answers[-100:]
        sender.join()


def test_reset_stream_releases_its_buffer_space_to_the_next_stream(launch: Callable[..., Harness]) -> None:
    """Only one of the three messages fits at a time, so each waits for the previous one."""
    server = launch(max_queued_bytes_per_connection=1_000_000).start()
    raw = Raw(server.port)
    raw.answer(raw.request(ECHO, message(b"settled")))
    body = message(bytes(900_000))
    first, second, third = (raw.request(ECHO, body[:16_384], end=False) for _ in range(3))
    raw.pump(lambda: raw.h2.local_flow_control_window(first) == len(body) - 16_384)
    assert raw.h2.local_flow_control_window(second) < 262_144
    raw.h2.reset_stream(first, 8)
    raw.flush()
    raw.pump(lambda: raw.h2.local_flow_control_window(second) == len(body) - 16_384)
    assert raw.h2.local_flow_control_window(third) < 262_144
    for stream in (second, third):
        send_round_robin(raw, {stream: body[16_384:]})
        assert raw.answer(stream)[0] == body
    raw.sock.close()
