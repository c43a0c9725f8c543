"""Compares framing and headers with a running etcd. Clients depend on both, and decoded messages show neither."""

from __future__ import annotations

import base64
import hashlib
import http.client
import json
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager

import h2.errors
import h2.events
import pytest
from raftkv_node.pb import rpc_pb2

from tests.support.engine.raw_http1 import chunks
from tests.support.engine.raw_http2 import Raw, message
from tests.support.polling import wait_until
from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import NodeProcess, cluster

pytestmark = pytest.mark.slow

RANGE = message(rpc_pb2.RangeRequest(key=b"absent").SerializeToString())
GRPC_HEADERS = {
    ":method": "POST",
    ":scheme": "http",
    ":path": "/etcdserverpb.KV/Range",
    ":authority": "localhost",
    "content-type": "application/grpc",
    "te": "trailers",
}
SERVED = [{":status": "200", "content-type": "application/grpc"}, "DATA", {"grpc-status": "0"}]
RESET = [h2.errors.ErrorCodes.PROTOCOL_ERROR]
OMITTED_HEADERS = ("Access-Control-", "Date", "Grpc-Metadata-")
"""Prefixes of the response headers that only etcd sends. The compatibility page lists them."""
AUTHORITIES = (
    *("#initially=[127.0.0.1:2379]", "#initially=[https://a:2379;https://b:2379]", "a:2379,b:2379"),
    *("/run/etcd.sock", "unix:///run/etcd.sock", "user@host", "[fe80::1%eth0]:2379", "bücher.example", " a b ", ""),
    None,
)


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with cluster(tmp_path_factory.mktemp("etcd"), 1, "disk", (), EtcdProcess) as started:
        yield started.members[0]


@pytest.fixture(scope="module")
def raftkv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with cluster(tmp_path_factory.mktemp("raftkv"), 1, "adr") as started:
        yield started.members[0]


def grpc_frames(server: NodeProcess, changes: dict[str, str | None], body: bytes = RANGE) -> list[object]:
    """Sends one call with changed headers, where None omits a header. Returns the response's frames, without data."""
    raw = Raw(server.client_port, normalize_outbound_headers=False)
    with raw.sock:
        raw.answer(raw.request(GRPC_HEADERS[":path"], RANGE))  # etcd routes a connection by its first request.
        raw.h2.send_headers(3, [(name, value) for name, value in (GRPC_HEADERS | changes).items() if value is not None])
        raw.h2.send_data(3, body, end_stream=True)
        raw.flush()
        raw.pump(lambda: raw.ended(3) or raw.closed)
    frames: list[object] = []
    for event in raw.of(h2.events.Event, 3):
        match event:
            case h2.events.ResponseReceived() | h2.events.TrailersReceived():
                # An empty grpc-message means the same as none.
                frames.append({name.decode(): value.decode() for name, value in event.headers if value})
            case h2.events.DataReceived():
                frames.append("DATA")
            case h2.events.StreamReset() if event.error_code and not frames:
                frames.append(event.error_code)
    return frames


@pytest.mark.parametrize("authority", AUTHORITIES)
def test_any_authority_or_host_header_is_accepted(etcd, raftkv, authority):
    for changes in ({":authority": authority}, {":authority": None, "host": authority}):
        assert grpc_frames(raftkv, changes) == grpc_frames(etcd, changes) == SERVED


@pytest.mark.parametrize(
    "changes",
    [
        {"host": "another"},
        {"te": None},
        {":scheme": "https"},
        {"content-length": str(len(RANGE))},
        {"user-agent": " padded "},
        {"user-agent": "bücher"},
        {"token": ""},
        {"trace-bin": "AAE"},
        {"grpc-timeout": "99999999H"},
        {"grpc-encoding": "identity", "grpc-accept-encoding": "gzip"},
        {":path": "/etcdserverpb.KV/Absent"},
        {":path": "/absent.Service/Range"},
        {":authority": "a\nb"},
        {"Upper": "case"},
        {"connection": "close"},
        {":late": "pseudo-header"},
    ],
    ids=str,
)
def test_grpc_request_headers_get_the_same_response_frames_as_from_etcd(etcd, raftkv, changes):
    assert grpc_frames(raftkv, changes) == grpc_frames(etcd, changes) != []


@pytest.mark.parametrize(
    ("changes", "frames"),
    [
        ({"te": "trailers, deflate"}, RESET),
        ({":scheme": None}, RESET),
        ({":path": "etcdserverpb.KV/Range"}, RESET),
        ({"keep-alive": "1"}, RESET),
        ({"control": "a\0b"}, SERVED),
        ({"content-type": "application/grpc+proto"}, SERVED),
    ],
)
def test_responses_to_some_grpc_headers_differ_from_etcd_as_documented(etcd, raftkv, changes, frames):
    assert grpc_frames(raftkv, changes) == frames != grpc_frames(etcd, changes)


def test_a_failed_call_has_only_trailers(etcd, raftkv):
    (trailers,) = grpc_frames(etcd, {}, message(b""))
    assert grpc_frames(raftkv, {}, message(b"")) == [trailers]


def test_a_member_without_tls_logs_a_clients_http2_protocol_error(raftkv):
    raw = Raw(raftkv.client_port)
    with raw.sock:
        raw.sock.sendall(bytes(9))  # a DATA frame for stream 0
        raw.pump(lambda: raw.closed)
    wait_until("log line", lambda: "http2: PROTOCOL_ERROR" in raftkv.log_text())


def request(server: NodeProcess, method: str, path: str, body: str = "") -> tuple[http.client.HTTPResponse, bytes]:
    with closing(http.client.HTTPConnection(server.endpoint, timeout=60)) as connection:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response, response.read()


@pytest.mark.parametrize(
    "line",
    [
        *("GET /version", "GET /health", "GET /livez", "GET /readyz", "GET /absent", "POST /version", "POST /health"),
        *('POST /v3/kv/range {"key":"YQ=="}', "POST /v3/kv/range {}", "POST /v3/kv/range {", "GET /v3/kv/range"),
        *("POST /v3/absent", 'POST /v3/lease/keepalive {"ID":1}'),
    ],
)
def test_http_responses_have_the_same_headers_as_in_etcd(etcd, raftkv, line):
    def head(server: NodeProcess) -> dict[str, object]:
        response, _ = request(server, *line.split())
        headers = {name: value for name, value in response.getheaders() if not name.startswith(OMITTED_HEADERS)}
        return headers | {"status": response.status, "Content-Length": "Content-Length" in headers}

    documented = {"Content-Type": "application/json"} if line == "GET /health" else {}
    assert head(raftkv) == head(etcd) | documented


def encoded(fields: dict[str, object]) -> str:
    return json.dumps(fields, default=lambda value: base64.b64encode(value).decode())


def call(server: NodeProcess, path: str, **fields: object) -> dict:
    response, body = request(server, "POST", f"/v3/{path}", encoded(fields))
    assert response.status == 200, body
    return json.loads(body)


@contextmanager
def results(server: NodeProcess, path: str, *requests: dict[str, object]) -> Iterator[Iterator[dict]]:
    """Opens a JSON stream, and parses each HTTP chunk as one response, as etcd3gw does."""
    with socket.create_connection(("127.0.0.1", server.client_port), 60) as connection:
        received = chunks(connection, f"/v3/{path}", "".join(map(encoded, requests)))
        with closing(received):
            # etcd sends the newline after a long response as a separate chunk.
            yield (json.loads(chunk)["result"] for chunk in received if chunk != b"\n")


@pytest.fixture(params=["etcd", "raftkv"])
def server(request: pytest.FixtureRequest) -> NodeProcess:
    return request.getfixturevalue(request.param)


def test_each_watch_response_is_one_http_chunk(server):
    with results(server, "watch", *[{"create_request": {"key": b"watched"}}] * 3) as responses:
        assert all(next(responses)["created"] for _ in range(3))
        for size in (1, 13_000, 1_400_000):
            call(server, "kv/put", key=b"watched", value=bytes(size))
            for _ in range(3):
                assert base64.b64decode(next(responses)["events"][0]["kv"]["value"]) == bytes(size)


def test_a_very_large_watch_response_is_one_http_chunk(server):
    keys = {"key": b"large/", "range_end": b"large0"}
    for batch in range(100):
        puts = [{"request_put": {"key": b"large/%d/%d" % (batch, n), "value": bytes(1000)}} for n in range(120)]
        call(server, "kv/txn", success=puts)
    with results(server, "watch", {"create_request": keys | {"prev_kv": True}}) as responses:
        assert next(responses)["created"]
        call(server, "kv/deleterange", **keys)
        assert len(next(responses)["events"]) == 12_000


def test_each_keep_alive_response_is_one_http_chunk(server):
    lease = call(server, "lease/grant", TTL=600)["ID"]
    with results(server, "lease/keepalive", *[{"ID": lease}] * 5) as responses:
        assert [response["TTL"] for response in responses] == ["600"] * 5


def test_each_election_observe_response_is_one_http_chunk(server):
    lease = call(server, "lease/grant", TTL=600)["ID"]
    call(server, "election/campaign", name=b"election", lease=lease, value=bytes(50_000))
    with results(server, "election/observe", {"name": b"election"}) as responses:
        assert base64.b64decode(next(responses)["kv"]["value"]) == bytes(50_000)


def test_each_snapshot_response_is_one_http_chunk(server):
    with results(server, "maintenance/snapshot", {}) as responses:
        *data, digest = (base64.b64decode(response["blob"]) for response in responses)
    assert hashlib.sha256(b"".join(data)).digest() == digest
