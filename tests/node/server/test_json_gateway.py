"""A member's JSON gateway: responses that are sent in parts, and requests from web pages."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import Any

import pytest
from raftkv_node.pb import rpc_pb2

from tests.support.server import users
from tests.support.server.processes import NodeProcess, cluster

pytestmark = pytest.mark.slow
VALUES = {b"large/%03d" % number: b"%03d" % number * 20_000 for number in range(200)}
"""12 MB, which a member with a memory limit of 256Mi sends in parts."""
FIXED_HOSTS = ("localhost:8080", "ui.localhost", "127.0.0.1:8080", "[::1]:8080")
REBINDABLE_HOSTS = ("ui.example.com:2379", "localhost.example.com", "127.0.0.1.example.com", "notlocalhost")
CROSS_SITE = {"Origin": "https://example.com", "Sec-Fetch-Site": "cross-site", "Content-Type": "text/plain"}


def text(data: bytes) -> str:
    return b64encode(data).decode()


LARGE = {"key": text(b"large/"), "range_end": text(b"large0")}


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with cluster(tmp_path_factory.mktemp("gateway"), 1, "adr", ("--memory-limit=256Mi",)) as running:
        yield running.members[0]


@contextmanager
def response_to(member: NodeProcess, path: str, body: Any, headers: Any = None) -> Iterator[HTTPResponse]:
    with closing(HTTPConnection(member.endpoint, timeout=60)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(body), headers or {})
        yield connection.getresponse()


def post(member: NodeProcess, path: str, body: Any, headers: Any = None) -> tuple[int, Any]:
    with response_to(member, path, body, headers) as response:
        return response.status, json.loads(response.read())


def values_of(records: list[dict[str, str]]) -> dict[bytes, bytes]:
    return {b64decode(record["key"]): b64decode(record["value"]) for record in records}


def test_large_responses_arrive_whole(member: NodeProcess) -> None:
    client = users.Client(member)
    for key, value in VALUES.items():
        client.kv.Put(rpc_pb2.PutRequest(key=key, value=value))
    _, whole = post(member, "kv/range", LARGE)
    assert (values_of(whole["kvs"]), whole["count"], list(whole)) == (VALUES, "200", ["header", "kvs", "count"])
    _, limited = post(member, "kv/range", LARGE | {"limit": 150})
    assert (len(limited["kvs"]), limited["more"]) == (150, True)
    _, txn = post(member, "kv/txn", {"success": [{"request_range": LARGE}]})
    assert values_of(txn["responses"][0]["response_range"]["kvs"]) == VALUES
    _, deleted = post(member, "kv/deleterange", LARGE | {"prev_kv": True})
    assert values_of(deleted["prev_kvs"]) == VALUES
    create = LARGE | {"prev_kv": True, "start_revision": deleted["header"]["revision"]}
    with response_to(member, "watch", {"create_request": create}) as stream:
        assert json.loads(stream.readline())["result"]["created"]
        assert values_of([event["prev_kv"] for event in json.loads(stream.readline())["result"]["events"]]) == VALUES


@pytest.mark.parametrize(
    ("headers", "is_served"),
    [
        (CROSS_SITE, False),
        ({"Origin": "http://localhost:8080", "Sec-Fetch-Site": "same-site"}, False),
        ({"Origin": "http://example.com"}, False),
        ({"Origin": "null"}, False),
        ({"Content-Type": "text/plain"}, True),
        ({"Origin": "https://ui.example.com", "Sec-Fetch-Site": "same-origin"}, True),
        ({"Origin": "https://ui.example.com", "Host": "ui.example.com"}, True),
        *(
            ({"Origin": f"http://{host}", "Host": host, **site}, is_served)
            for site in ({}, {"Sec-Fetch-Site": "same-origin"})
            for hosts, is_served in ((FIXED_HOSTS, True), (REBINDABLE_HOSTS, False))
            for host in hosts
        ),
    ],
)
def test_without_authentication_a_page_of_another_origin_is_refused(member: NodeProcess, headers, is_served) -> None:
    key = {"key": text(repr(headers).encode())}
    status, body = post(member, "kv/put", key, headers)
    assert (status, "another origin" in str(body)) == ((200, False) if is_served else (403, True))
    assert ("kvs" in post(member, "kv/range", key)[1]) == is_served
    with response_to(member, "watch", {"create_request": key}, headers) as stream:
        assert stream.status == status


def test_with_authentication_a_page_of_another_origin_needs_a_token(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "adr", ("--bcrypt-cost=4",)) as running:
        (member,) = running.members
        users.enable(member)
        assert "user name is empty" in post(member, "kv/put", {"key": "YQ=="}, CROSS_SITE)[1]["message"]
        token = post(member, "auth/authenticate", {"name": "root", "password": "pw"}, CROSS_SITE)[1]["token"]
        assert post(member, "kv/put", {"key": "YQ=="}, CROSS_SITE | {"Authorization": token})[0] == 200
