"""The JSON gateway, compared with a recording of etcd 3.5.30 and exercised as its clients use it.

`json-gateway-3.5.30.txt` contains requests with etcd's verbatim responses. The requests are sent to a member in order,
and the responses are compared, except for numbers that are specific to a cluster or a lease. Revisions are relative to
the first put. `DIFFERENCES` lists exactly the differences that exist, each with its reason.
"""

from __future__ import annotations

import base64
import http.client
import json
import re
import shlex
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from shutil import which
from typing import Any

import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.server.processes import Cluster, channel, cluster

pytestmark = pytest.mark.slow

HEADERS = ("Access-Control-Allow-Origin", "Content-Type", "Transfer-Encoding", "X-Content-Type-Options")
"""The headers that the recording includes."""
OWN_NUMBERS = re.compile(
    r'"(cluster_id|member_id|raft_term|compact_revision)":"\d+"|"(ID|lease)":"\d{5,}"|"(key)":"YS[89][^"]*"'
)
"""A lock's key is `a/` and a hexadecimal lease ID. Its Base64 starts with YS8 for a digit and YS9 for a letter."""
REVISIONS = re.compile(r'"(revision|create_revision|mod_revision)":"(\d+)"')

DIFFERENCES = {
    "Access-Control-Allow-Origin": "any page that somebody visits could read the store by their browser",
}
"""Headers that only etcd sends, each with the reason."""


@dataclass(frozen=True)
class Exchange:
    """A request, and the answer to it: status, headers, body."""

    method: str
    path: str
    body: str
    answer: tuple[int, dict[str, str], str]

    @property
    def name(self) -> str:
        return f"{self.method} {self.path} {self.body}"


def recorded() -> list[Exchange]:
    """The whole recording."""
    text = Path(__file__).with_name("json-gateway-3.5.30.txt").read_text()
    found = []
    for part in re.split(r"^## ", text, flags=re.MULTILINE)[1:]:
        request, _, answer = part.partition("\n")
        method, path, body = request.split(" ", 2)
        head, _, said = answer.partition("\n\n")
        status, *lines = head.split("\n")
        headers = dict(line.split(": ", 1) for line in lines)
        kept = {name: headers[name] for name in HEADERS if name in headers}
        found.append(Exchange(method, path, body, (int(status.split()[1]), kept, said.strip("\n"))))
    return found


RECORDED = recorded()


def ask(
    member: str, method: str, path: str, body: str, lines: int = 0, sent: dict[str, str] | None = None
) -> tuple[int, dict[str, str], str]:
    """Returns the response to a request with these headers. Reads only the given number of lines of an open stream."""
    connection = http.client.HTTPConnection(member, timeout=20)
    connection.request(method, path, body, sent or {})
    answer = connection.getresponse()
    said = b"".join(answer.readline() for _ in range(lines)) if lines else answer.read()
    connection.close()
    headers = {name: answer.headers[name] for name in HEADERS if name in answer.headers}
    return answer.status, headers, said.decode().strip("\n")


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("gateway"), 1, "adr") as made:
        yield made


@pytest.fixture(scope="module")
def member(alone: Cluster) -> str:
    return alone.members[0].endpoint


@pytest.fixture(scope="module")
def answers(member: str) -> dict[str, tuple[int, dict[str, str], str]]:
    """The member's responses to all recorded requests."""
    with channel(member) as connection:  # compacts revision 1, as in the recording
        kv = rpc_pb2_grpc.KVStub(connection)
        for _ in range(3):
            latest = kv.Put(rpc_pb2.PutRequest(key=b"before")).header.revision
        kv.Compact(rpc_pb2.CompactionRequest(revision=latest))
    found = {}
    for exchange in RECORDED:
        lines = exchange.answer[2].count("\n") + 1 if exchange.path == "/v3/watch" else 0
        found[exchange.name] = ask(member, exchange.method, exchange.path, exchange.body, lines)
    return found


def comparable(text: str, first: int) -> str:
    """Returns a response without its cluster-specific numbers."""
    text = text.replace("\xa0", " ")  # Go randomly writes either kind of space
    text = REVISIONS.sub(lambda found: f'"{found[1]}":+{int(found[2]) - first}', text)
    return OWN_NUMBERS.sub(lambda found: f'"{found[1] or found[2] or found[3]}":...', text)


def first_put(all_answers: Any) -> int:
    said = next(body for name, (_, _, body) in all_answers if name.startswith("POST /v3/kv/put"))
    return int(json.loads(said)["header"]["revision"])


@pytest.mark.parametrize("exchange", RECORDED, ids=lambda exchange: exchange.name[:60])
def test_responses_match_those_recorded_from_etcd(
    answers: dict[str, tuple[int, dict[str, str], str]], exchange: Exchange
) -> None:
    status, headers, body = answers[exchange.name]
    wanted_status, recorded_headers, wanted_body = exchange.answer
    wanted_headers = {name: value for name, value in recorded_headers.items() if name not in DIFFERENCES}
    found = (status, headers, comparable(body, first_put(answers.items())))
    base = first_put((exchange.name, exchange.answer) for exchange in RECORDED)
    assert found == (wanted_status, wanted_headers, comparable(wanted_body, base))


class Gateway:
    """A client that posts JSON and parses numbers from strings, like Patroni and etcd3gw."""

    def __init__(self, member: str) -> None:
        self._member = member
        self.headers: dict[str, str] = {}

    def __call__(self, path: str, **request: Any) -> Any:
        status, _, text = ask(self._member, "POST", f"/v3/{path}", json.dumps(request), sent=self.headers)
        return json.loads(text) | ({} if status == 200 else {"status": status})


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def test_patronis_leader_key_workflow_succeeds(member: str) -> None:
    call = Gateway(member)
    key, name = b64("/service/demo/leader"), b64("one")
    revision = int(call("kv/range", key=key, serializable=False)["header"]["revision"])
    watch = http.client.HTTPConnection(member, timeout=20)
    wish = {
        "key": b64("/service/demo/"),
        "range_end": b64("/service/demo0"),
        "start_revision": revision + 1,
        "filters": [],
    }
    watch.request("POST", "/v3/watch", json.dumps({"create_request": wish}))
    lines = watch.getresponse()
    assert json.loads(lines.readline())["result"]["created"]

    lease = call("lease/grant", TTL=30)["ID"]
    absent = {"key": key, "target": "CREATE", "create_revision": "0"}
    take = {"request_put": {"key": key, "value": name, "lease": lease}}
    assert call("kv/txn", compare=[absent], success=[take])["succeeded"]
    again = call("kv/txn", compare=[absent], success=[take], failure=[{"request_range": {"key": key}}])
    assert "succeeded" not in again
    (held,) = again["responses"][0]["response_range"]["kvs"]
    assert (held["value"], held["lease"]) == (name, lease)
    event = json.loads(lines.readline())["result"]["events"][0]
    assert event == {"kv": held}

    assert call("lease/keepalive", ID=lease)["result"]["TTL"] == "30"
    assert call("kv/lease/timetolive", ID=int(lease), keys=True)["keys"] == [key]
    assert {"ID": lease} in call("kv/lease/leases")["leases"]
    call("kv/lease/revoke", ID=int(lease))
    gone = json.loads(lines.readline())["result"]["events"][0]
    assert (gone["type"], gone["kv"]["key"]) == ("DELETE", key)
    assert "TTL" not in call("lease/keepalive", ID=lease)["result"]
    watch.close()


def test_member_list_and_status_use_etcds_field_names(member: str) -> None:
    call = Gateway(member)
    (one,) = call("cluster/member/list")["members"]
    assert one["clientURLs"] == [f"http://{member}"]
    status = call("maintenance/status")
    assert status["leader"] == one["ID"] == status["header"]["member_id"]
    assert int(status["dbSize"]) > 0


def test_a_value_near_the_size_limit_round_trips_and_a_larger_one_fails(member: str) -> None:
    call = Gateway(member)
    value = base64.b64encode(bytes(range(256)) * 5800).decode()
    assert "status" not in call("kv/put", key=b64("large"), value=value)
    assert call("kv/range", key=b64("large"))["kvs"][0]["value"] == value
    assert call("kv/put", key=b64("large"), value=value + b64("x" * 30_000))["status"] == 400


def test_the_gateway_authenticates_users_and_enforces_their_permissions(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "adr") as made:
        call = Gateway(made.members[0].endpoint)
        for user in ("root", "app"):
            call("auth/user/add", name=user, password="secret")
            call("auth/role/add", name=user)
            call("auth/user/grant", user=user, role=user)
        call("auth/role/grant", name="app", perm={"permType": "READWRITE", "key": b64("a/"), "range_end": b64("a0")})
        call("auth/enable")
        assert call("kv/put", key=b64("a/1"), value=b64("x"))["status"] == 400
        wrong = call("auth/authenticate", name="app", password="wrong")
        assert (wrong["status"], wrong["message"][:25]) == (400, "etcdserver: authenticatio")
        token = call("auth/authenticate", name="app", password="secret")["token"]
        for sent in (token, f"Bearer {token}"):
            call.headers = {"Authorization": sent}
            assert "status" not in call("kv/put", key=b64("a/1"), value=b64("x"))
            refused = call("kv/range", key=b64("b"))
            assert (refused["status"], refused["message"]) == (403, "etcdserver: permission denied")
        watch = http.client.HTTPConnection(made.members[0].endpoint, timeout=20)
        for key, created in ((b64("b"), False), (b64("a/1"), True)):
            watch.request("POST", "/v3/watch", json.dumps({"create_request": {"key": key}}), call.headers)
            said = json.loads(watch.getresponse().readline())["result"]
            assert (said["created"], said.get("canceled", False)) == (True, not created), said
            watch.close()


@pytest.mark.skipif(which("curl") is None, reason="needs curl (Debian curl)")
def test_the_documented_curl_example_works(tmp_path: Path) -> None:
    page = (Path(__file__).parents[4] / "docs" / "reference" / "compatibility.md").read_text()
    example = next(block for block in re.findall(r"```console\n(.*?)```", page, re.DOTALL) if "/v3/" in block)
    with cluster(tmp_path, 1, "adr") as made:
        for part in example.split("$ curl ")[1:]:
            command, _, said = part.partition("\n")
            command = command.replace("demo:2379", made.members[0].endpoint)
            wanted = said.splitlines()
            with subprocess.Popen(["curl", "-sS", *shlex.split(command)], stdout=subprocess.PIPE, text=True) as curl:
                assert curl.stdout is not None
                found = [curl.stdout.readline().strip("\n") for _ in wanted]
                curl.kill()
            assert [comparable(line, 0) for line in found] == [comparable(line, 0) for line in wanted]
