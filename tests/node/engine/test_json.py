"""The JSON gateway, tested with a small protocol defined in this module."""

from __future__ import annotations

import base64
import http.client
import json
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from google.protobuf import descriptor_pb2
from raftkv_node import _engine as native

from tests.support.engine.certificates import CertificateAuthority
from tests.support.engine.harness import CHAT, ECHO, FAIL, FLOOD, HANG, MUTE, Harness, wait_for
from tests.support.engine.raw_http1 import chunks

ROUTES = [(f"/v9/{path.rpartition('/')[2].lower()}", path) for path in (ECHO, FAIL, HANG, CHAT, FLOOD, MUTE)]
Field = descriptor_pb2.FieldDescriptorProto


def descriptors() -> bytes:
    """`message Note { string text = 1; bytes blob = 2; int64 whole = 3; repeated Note notes = 4; }` and its service."""
    files = descriptor_pb2.FileDescriptorSet()
    file = files.file.add(name="test.proto", package="test", syntax="proto3")
    note = file.message_type.add(name="Note")
    kinds = (("text", Field.TYPE_STRING), ("blob", Field.TYPE_BYTES), ("whole", Field.TYPE_INT64))
    for number, (name, kind) in enumerate(kinds, 1):
        note.field.add(name=name, number=number, type=kind, label=Field.LABEL_OPTIONAL)
    note.field.add(name="notes", number=4, type=Field.TYPE_MESSAGE, type_name=".test.Note", label=Field.LABEL_REPEATED)
    service = file.service.add(name="Service")
    for _, path in ROUTES:
        streams = path in (CHAT, FLOOD, MUTE)
        service.method.add(
            name=path.rpartition("/")[2],
            input_type=".test.Note",
            output_type=".test.Note",
            client_streaming=streams,
            server_streaming=streams,
        )
    return files.SerializeToString()


def blob(size: int) -> bytes:
    """Returns an encoded Note whose blob has `size` zero bytes."""
    length = bytes((size & 127 | 128, size >> 7 & 127 | 128, size >> 14))
    return b"\x12" + length + bytes(size)


def start(launch: Callable[..., Harness], **options: Any) -> Harness:
    server = launch(**options)
    server.engine.register_gateway([*ROUTES, ("/v9/none", "/test.Service/None")], descriptors())
    return server.start()


@pytest.fixture
def gateway(launch: Callable[..., Harness]) -> Harness:
    return start(launch)


def post(server: Harness, path: str, body: bytes | str, **headers: str) -> tuple[int, str, str]:
    """Sends a POST request, and returns the response's status, content type and body."""
    connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=20)
    connection.request("POST", path, body, {name.replace("_", "-"): value for name, value in headers.items()})
    answer = connection.getresponse()
    text = answer.read().decode()
    connection.close()
    return answer.status, answer.headers["content-type"], text


@pytest.fixture
def connection(gateway: Harness) -> Iterator[http.client.HTTPConnection]:
    made = http.client.HTTPConnection("127.0.0.1", gateway.port, timeout=20)
    yield made
    made.close()


def test_unary_call_is_converted_between_json_and_protobuf(gateway: Harness) -> None:
    sent = '{"text":"a","blob":"/w==","whole":9007199254740993,"notes":[{},{"whole":"-1"}],"more":1}'
    said = '{"text":"a", "blob":"/w==", "whole":"9007199254740993", "notes":[{}, {"whole":"-1"}]}'
    assert post(gateway, "/v9/echo", sent) == (200, "application/json", said)
    (method, _, message, metadata) = gateway.unary[0]
    assert (method, metadata) == (ECHO, None)
    assert message == b'\n\x01a\x12\x01\xff\x18\x81\x80\x80\x80\x80\x80\x80\x10"\x00"\x0b\x18' + b"\xff" * 9 + b"\x01"
    assert post(gateway, "/v9/echo?pretty=1", "") == (200, "application/json", "{}")


def test_error_responses_have_an_http_status_a_grpc_code_and_a_message(gateway: Harness) -> None:
    refusals = {
        ("/v9/fail", '{"text":"no"}'): (403, 7, "\n\x02no"),
        ("/v9/echo", "{"): (400, 3, "unexpected EOF"),
        ("/v9/echo", '{"blob":"*"}'): (400, 3, 'proto: (line 1:9): invalid value for bytes field blob: "*"'),
        ("/v9/nonsense", "{}"): (404, 5, "Not Found"),
        ("/v9/none", "{}"): (501, 12, "unknown method None for service test.Service"),
        ("/v9/chat", '{}{"whole":"x"}'): (400, 3, 'proto: (line 1:10): invalid value for int64 field whole: "x"'),
    }
    for (path, body), (status, code, text) in refusals.items():
        found, kind, answer = post(gateway, path, body)
        assert (found, kind, json.loads(answer)) == (status, "application/json", {"code": code, "message": text})
    assert gateway.events == []


def test_gateway_rejects_non_post_methods_and_ignores_other_paths(
    gateway: Harness, connection: http.client.HTTPConnection
) -> None:
    connection.request("GET", "/v9/echo")
    answer = connection.getresponse()
    assert (answer.status, answer.read()) == (501, b'{"code":12, "message":"Method Not Allowed"}')
    connection.request("HEAD", "/v9/echo")
    answer = connection.getresponse()
    assert (answer.status, answer.read()) == (501, b"")
    connection.request("GET", "/v9")  # all requests use the same connection
    assert connection.getresponse().read() == b"GET /v9 "
    assert gateway.stat("connections_accepted") == 1


def test_stream_returns_one_line_per_message(gateway: Harness) -> None:
    body = '{"text":"a"}\n{"notes":[{},{}]}'
    lines = '{"result":{"text":"a"}}\n{"result":{"notes":[{},{}]}}\n'
    assert post(gateway, "/v9/chat", body) == (200, "application/json", lines)
    assert post(gateway, "/v9/chat", "")[::2] == (200, "")


def test_stream_lines_are_sent_immediately_and_errors_end_the_stream(
    gateway: Harness, connection: http.client.HTTPConnection
) -> None:
    connection.request("POST", "/v9/mute", "{}")
    _, call_id, *_ = gateway.event(native.EV_STREAM_OPEN)
    gateway.event(native.EV_STREAM_HALF_CLOSE)
    for text in (b"one", b"two"):
        gateway.engine.stream_send([(call_id, b"\n\x03" + text)])
        if text == b"one":
            answer = connection.getresponse()
        assert answer.readline() == b'{"result":{"text":"%s"}}\n' % text
    gateway.engine.stream_close(call_id, 14, "no leader")
    assert answer.read() == b'{"error":{"code":14,"message":"no leader"}}\n'
    connection.request("POST", "/v9/mute", "{}")  # the connection is reused
    _, call_id, *_ = gateway.event(native.EV_STREAM_OPEN, 2)
    gateway.engine.stream_close(call_id, 14, "no leader")
    answer = connection.getresponse()
    assert (answer.status, answer.read()) == (503, b'{"error":{"code":14,"message":"no leader"}}\n')


def test_client_disconnect_cancels_its_stream(gateway: Harness) -> None:
    with socket.create_connection(("127.0.0.1", gateway.port), timeout=20) as sock:
        sock.sendall(b"POST /v9/mute HTTP/1.1\r\n\r\n")
        _, call_id, *_ = gateway.event(native.EV_STREAM_OPEN)
    assert gateway.event(native.EV_CANCELLED) == (native.EV_CANCELLED, call_id)
    wait_for(lambda: gateway.stat("calls") == 0, "it is forgotten")


def test_client_disconnect_is_detected_even_if_the_server_has_not_read_all_request_bytes(
    launch: Callable[..., Harness],
) -> None:
    """While the stream is open, the engine buffers at most one more request from the client."""
    server = start(launch, max_header_bytes=1000, max_http_body_bytes=1000)
    with socket.create_connection(("127.0.0.1", server.port), timeout=20) as sock:
        sock.sendall(b"POST /v9/mute HTTP/1.1\r\n\r\n")
        server.event(native.EV_STREAM_OPEN)
        sock.sendall(bytes(10_000))
    server.event(native.EV_CANCELLED)


def test_http_headers_set_grpc_metadata_and_deadlines(launch: Callable[..., Harness]) -> None:
    server = start(launch, capture_metadata=["authorization", "hasleader"])
    post(server, "/v9/echo", "{}", Authorization="token")
    post(server, "/v9/echo", "{}", Grpc_Metadata_HasLeader="true")
    assert [metadata for *_, metadata in server.unary] == [(b"token", None), (None, b"true")]
    refused = (504, "application/json", '{"code":4, "message":"context deadline exceeded"}')
    assert post(server, "/v9/hang", "{}", Grpc_Timeout="100m") == refused


@pytest.mark.slow
def test_large_response_is_queued_until_the_client_reads_it(launch: Callable[..., Harness]) -> None:
    """A large response is converted to JSON as the client reads it. The rest counts as queued, as for gRPC."""
    server = start(launch, max_message_bytes=20_000_000, max_http_body_bytes=40_000_000)
    blob = "QUJD" * 3_000_000
    body = json.dumps({"blob": blob, "whole": 7}).encode()
    with socket.create_connection(("127.0.0.1", server.port), timeout=20) as sock:
        head = b"POST /v9/echo HTTP/1.1\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
        sock.sendall(head % len(body) + body)
        wait_for(lambda: server.engine.answers_queued_bytes() > 4_000_000, "the answer waits")
        answer = http.client.HTTPResponse(sock)
        answer.begin()
        assert answer.headers["transfer-encoding"] == "chunked"
        assert json.loads(answer.read()) == {"blob": blob, "whole": "7"}
    assert server.engine.answers_queued_bytes() == 0


def test_response_sent_in_parts_is_one_json_document(gateway: Harness, connection: http.client.HTTPConnection) -> None:
    connection.request("POST", "/v9/hang", "{}")
    wait_for(lambda: gateway.unary, "the call")
    call_id = gateway.unary[0][1]
    gateway.engine.reply_in_parts(call_id)
    message = blob(2_000_000) + b"\x18\x07"
    size = len(message)
    for at in range(0, size, 300_001):
        gateway.engine.stream_send_part(call_id, 0 if at else size, message[at : at + 300_001])
    gateway.engine.stream_close(call_id, 0, "")
    answer = json.loads(connection.getresponse().read())
    assert answer == {"blob": base64.b64encode(bytes(2_000_000)).decode(), "whole": "7"}


@pytest.mark.parametrize(
    ("part", "size", "cause"), [(blob(9) + b"\x18\x07" + blob(9), 24, "it cannot be converted"), (blob(9), 99, "stop")]
)
def test_an_aborted_response_is_reported(gateway: Harness, connection, part: bytes, size: int, cause: str) -> None:
    connection.request("POST", "/v9/hang", "{}")
    wait_for(lambda: gateway.unary, "the call")
    call_id = gateway.unary[0][1]
    gateway.engine.reply_in_parts(call_id)
    gateway.engine.stream_send_part(call_id, size, part)
    gateway.engine.stream_close(call_id, 14, "stop")
    with pytest.raises((http.client.HTTPException, ConnectionError)):
        connection.getresponse().read()
    assert f"a response was aborted: {cause}" in str(gateway.engine.connection_failures())


@pytest.mark.parametrize(("max_bytes", "is_split"), [(16 << 20, False), (1 << 20, True)])
def test_a_message_sent_in_parts_becomes_one_http_chunk_if_memory_allows(
    launch, max_bytes: int, is_split: bool
) -> None:
    server = start(launch, max_queued_bytes_of_streams=max_bytes)
    engine, message = server.engine, blob(600_000)
    with socket.create_connection(("127.0.0.1", server.port), 20) as sock:
        received = chunks(sock, "/v9/mute", "{}")
        _, call_id, *_ = server.event(native.EV_STREAM_OPEN)
        engine.stream_send_part(call_id, len(message), message[:300_000])
        wait_for(lambda: server.stat("client_bytes_out"), "the response head")
        engine.stream_send_part(call_id, 0, message[300_000:])
        engine.stream_send([(call_id, blob(30_000))])
        engine.stream_close(call_id, 14, "stop")
        *first, second, error = received
    assert base64.b64decode(json.loads(b"".join(first))["result"]["blob"]) == bytes(600_000)
    assert base64.b64decode(json.loads(second)["result"]["blob"]) == bytes(30_000)
    assert json.loads(error) == {"error": {"code": 14, "message": "stop"}}
    assert (len(first) > 1) == is_split == ("several chunks" in str(engine.connection_failures()))
    assert engine.streams_queued_bytes() == 0


def test_partial_stream_response_counts_toward_queued_bytes_until_the_client_disconnects(gateway: Harness) -> None:
    with socket.create_connection(("127.0.0.1", gateway.port), 20) as sock:
        chunks(sock, "/v9/mute", "{}")
        _, call_id, *_ = gateway.event(native.EV_STREAM_OPEN)
        gateway.engine.stream_send_part(call_id, len(blob(600_000)), blob(600_000)[:300_000])
        wait_for(lambda: gateway.engine.streams_queued_bytes() // 1000 == 400, "the size in base64")
    wait_for(lambda: gateway.engine.streams_queued_bytes() == 0, "the release of the line")


def test_stream_messages_are_queued_until_the_client_reads_them(gateway: Harness) -> None:
    with socket.create_connection(("127.0.0.1", gateway.port), timeout=20) as sock:
        sock.sendall(b"POST /v9/mute HTTP/1.1\r\n\r\n")
        _, call_id, *_ = gateway.event(native.EV_STREAM_OPEN)
        sent = 150  # The kernel's socket buffers take several megabytes, although the client does not read.
        assert gateway.engine.stream_send([(call_id, blob(100_000))] * sent)[-1] >= 2_000_000
        assert gateway.of(native.EV_STREAM_DRAINED) == []
        gateway.engine.stream_close(call_id, 0, "")
        answer = http.client.HTTPResponse(sock)
        answer.begin()
        lines = answer.read().splitlines()
    assert len(lines) == sent
    assert {len(line) for line in lines} == {len('{"result":{"blob":""}}') + (100_000 + 2) // 3 * 4}
    assert gateway.event(native.EV_STREAM_DRAINED)[1] == call_id
    assert gateway.engine.streams_queued_bytes() == 0


def test_size_limit_errors_are_returned_as_json(launch: Callable[..., Harness]) -> None:
    server = start(launch, max_message_bytes=1000, max_http_body_bytes=2000)
    status, _, text = post(server, "/v9/echo", json.dumps({"text": "x" * 1100}))
    refusal = "grpc: received message larger than max (1103 vs. 1000)"
    assert (status, json.loads(text)) == (429, {"code": 8, "message": refusal})
    status, _, text = post(server, "/v9/echo", b" " * 3000)
    assert (status, json.loads(text)) == (429, {"code": 8, "message": "Content Too Large"})
    status, _, text = post(server, "/v9/echo", "{}", X="x" * 70_000)
    assert (status, json.loads(text)["code"]) == (429, 8)


def test_pipelined_requests_are_answered_in_order(gateway: Harness) -> None:
    """Covers requests that the engine answers itself and requests that it passes to Python."""
    with socket.create_connection(("127.0.0.1", gateway.port), timeout=20) as sock:
        for path, count in ((b"nonsense", 300), (b"echo", 50)):
            body = b'{"whole":%d}'
            bodies = [body % number for number in range(count)]
            head = b"POST /v9/%s HTTP/1.1\r\nContent-Length: %d\r\n\r\n"
            sock.sendall(b"".join(head % (path, len(one)) + one for one in bodies))
            reader = sock.makefile("rb")
            for number in range(count):
                length = 0
                while (line := reader.readline()) != b"\r\n":
                    name, _, value = line.partition(b":")
                    length = int(value) if name == b"Content-Length" else length
                answer = json.loads(reader.read(length))
                wanted = {"whole": str(number)} if number else {}
                assert answer == (wanted if path == b"echo" else {"code": 5, "message": "Not Found"})


@pytest.mark.slow
def test_many_pipelined_requests_take_bounded_cpu_time(gateway: Harness) -> None:
    """Moving the remaining input after each request would take quadratic time."""
    count = 150_000
    request = b"GET /v9/ HTTP/1.1\r\n\r\n"
    with socket.create_connection(("127.0.0.1", gateway.port), timeout=60) as sock:
        began = time.process_time()
        sock.sendall(request * count)
        left = count
        with sock.makefile("rb") as reader:
            while left:
                left -= b"HTTP/1.1 404" in reader.readline()
        assert time.process_time() - began < 3


def test_stream_request_is_limited_to_1024_messages(gateway: Harness) -> None:
    """One body could hold a million messages, which would block the Python thread for seconds."""
    assert post(gateway, "/v9/chat", "{}" * 1024)[0] == 200
    seen = len(gateway.events)
    refusal = '{"code":3, "message":"more than 1024 messages"}'
    assert post(gateway, "/v9/chat", "{}" * 1025) == (400, "application/json", refusal)
    assert len(gateway.events) == seen


def test_http_1_0_responses_are_not_chunked(gateway: Harness) -> None:
    with socket.create_connection(("127.0.0.1", gateway.port), timeout=20) as sock:
        sock.sendall(b'POST /v9/chat HTTP/1.0\r\nContent-Length: 12\r\n\r\n{"text":"a"}')
        said = b"".join(iter(lambda: sock.recv(1000), b""))
    assert said.startswith(b"HTTP/1.1 200 OK\r\n")
    assert said.endswith(b'Connection: close\r\n\r\n{"result":{"text":"a"}}\n')


@pytest.mark.parametrize(
    ("header", "marker"),
    [
        (("origin", "https://x"), None),
        (("origin", "https://y"), (b"true",)),
        (("sec-fetch-site", "same-origin"), None),
        (("sec-fetch-site", "cross-site"), (b"true",)),
    ],
)
def test_a_request_from_another_origin_is_marked_in_http2(launch, header, marker) -> None:
    server, client = (
        start(launch, capture_metadata=[":cross-origin"]),
        pytest.importorskip("h2.connection").H2Connection(),
    )
    client.initiate_connection()
    head = [(":method", "POST"), (":authority", "x"), (":scheme", "https"), (":path", "/v9/mute"), header]
    client.send_headers(1, head, end_stream=True)
    with socket.create_connection(("127.0.0.1", server.port), timeout=20) as sock:
        sock.sendall(client.data_to_send())
        assert server.event(native.EV_STREAM_OPEN)[3] == marker


def test_gateway_works_over_http2(gateway: Harness) -> None:
    """The content type distinguishes JSON requests from gRPC requests."""
    h2_connection = pytest.importorskip("h2.connection")
    h2_events = pytest.importorskip("h2.events")
    client = h2_connection.H2Connection()
    client.initiate_connection()
    requests = {1: ("echo", b'{"whole":7}'), 3: ("chat", b'{"whole":1}{}'), 5: ("nonsense", b""), 7: ("mute", b"{}")}
    for stream, (name, body) in requests.items():
        headers = [(":method", "POST"), (":scheme", "http"), (":path", f"/v9/{name}"), (":authority", "x")]
        client.send_headers(stream, headers)
        client.send_data(stream, body, end_stream=True)
    bodies = dict.fromkeys(requests, b"")
    statuses: dict[int, bytes] = {}
    ended: set[int] = set()
    with socket.create_connection(("127.0.0.1", gateway.port), timeout=20) as sock:
        sock.sendall(client.data_to_send())
        wait_for(lambda: MUTE in gateway.method_of.values(), "the last stream")
        mute = next(call_id for call_id, path in gateway.method_of.items() if path == MUTE)
        gateway.engine.stream_send([(mute, b"\x18\x05")])
        gateway.engine.stream_close(mute, 5, "gone")
        while len(ended) < len(requests):
            for event in client.receive_data(sock.recv(65536)):
                if isinstance(event, h2_events.ResponseReceived):
                    fields = {bytes(name): bytes(value) for name, value in _raw(event.headers)}
                    assert fields[b"content-type"] == b"application/json"
                    statuses[event.stream_id] = fields[b":status"]
                elif isinstance(event, h2_events.DataReceived):
                    bodies[event.stream_id] += event.data
                elif isinstance(event, h2_events.StreamEnded):
                    ended.add(event.stream_id)
    assert statuses == {1: b"200", 3: b"200", 5: b"404", 7: b"200"}
    assert bodies[1] == b'{"whole":"7"}'
    assert bodies[3] == b'{"result":{"whole":"1"}}\n{"result":{}}\n'
    assert bodies[7] == b'{"result":{"whole":"5"}}\n{"error":{"code":5,"message":"gone"}}\n'


def _raw(headers: list[tuple[Any, Any]]) -> Iterator[tuple[bytes, bytes]]:
    for name, value in headers:
        yield (
            name if isinstance(name, bytes) else name.encode(),
            value if isinstance(value, bytes) else value.encode(),
        )


def test_gateway_works_over_tls(launch: Callable[..., Harness], tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    pair = authority.pair("server")
    server = launch()
    server.engine.register_gateway(ROUTES, descriptors())
    server.start(tls=native.TlsConfig(pair.cert, pair.key))
    context = ssl.create_default_context(cafile=authority.file)
    connection = http.client.HTTPSConnection("localhost", server.port, timeout=20, context=context)
    connection.request("POST", "/v9/chat", '{"text":"a"}')
    assert connection.getresponse().read() == b'{"result":{"text":"a"}}\n'
    connection.close()


def test_gateway_is_not_served_on_the_metrics_port(launch: Callable[..., Harness]) -> None:
    """The port for probes and metrics is usually more widely reachable than the client port."""
    server = launch()
    server.engine.register_gateway(ROUTES, descriptors())
    port = server.engine.listen_http("127.0.0.1", 0)
    server.start()
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=20)
    connection.request("POST", "/v9/echo", "{}")
    assert connection.getresponse().read() == b"POST /v9/echo {}"
    connection.close()
    assert server.unary == []


def test_gateway_routes_are_rejected_if_invalid_or_registered_after_startup() -> None:
    engine = native.Engine()
    with pytest.raises(ValueError, match="bad descriptors"):
        engine.register_gateway([], b"\x01")
    with pytest.raises(ValueError, match="/echo: the route needs a parent path"):
        engine.register_gateway([("/echo", ECHO)], descriptors())
    engine.start()
    with pytest.raises(RuntimeError, match="before start"):
        engine.register_gateway(ROUTES, descriptors())
    engine.shutdown(0)


def test_oversized_or_deeply_nested_json_is_rejected_quickly(gateway: Harness) -> None:
    """These bodies would take far more memory than their wire size, or are deeply nested."""
    many = '{"notes":[' + "{}," * 1_200_000 + "{}]}"
    began = time.monotonic()
    assert post(gateway, "/v9/echo", many)[0] == 400
    assert post(gateway, "/v9/echo", '{"notes":[' * 300_000)[0] == 400
    assert post(gateway, "/v9/echo", '{"x":' + "[" * 3_000_000)[0] == 400
    assert time.monotonic() - began < 10
    assert gateway.unary == []
