"""Every port and method of the sample cluster, tried without a login. The methods come from the member's registry."""

from __future__ import annotations

import json
import socket
import ssl
import struct
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf.json_format import MessageToDict
from raftkv_node._engine import crc32c
from raftkv_node.api import gateway
from raftkv_node.api.http import CHECKS
from raftkv_node.api.methods import Method
from raftkv_node.server.peers.hello import NO_DISK, Hello, HelloKind

from tests.deployment.e2e.kube import CLIENT_PORT, METRICS_PORT, NAME, Kubectl, member_pods
from tests.deployment.e2e.secure_clients import secret_data, tls_client
from tests.support.engine.certificates import Pair
from tests.support.engine.tls_client import client_context
from tests.support.writer import Connect, insecure_channel

pytestmark = pytest.mark.slow
PEER_PORT = 2380
SECONDS = 30.0
PLAINTEXT, TLS, WITH_CERTIFICATE = "plaintext", "TLS", "TLS with the applications' certificate"

_KEY, _LEADER = {"key": b"k"}, {"leader": {"name": b"e", "key": b"e/1", "rev": 1, "lease": 1}}
REQUESTS: dict[Method, dict[str, Any]] = {
    **dict.fromkeys((Method.RANGE, Method.RANGE_STREAM, Method.PUT, Method.DELETE_RANGE, Method.UNLOCK), _KEY),
    **dict.fromkeys((Method.PROCLAIM, Method.RESIGN), _LEADER),
    Method.WATCH: {"create_request": _KEY},
    Method.AUTHENTICATE: {"name": "root"},
}
"""The requests that would be invalid if they were empty."""
BY_PATH = {method.path: method for method in Method}
DENIALS = ("user name is empty", "authentication failed", "admin-token-file")
NOT_SERVED = ("failed to connect to all addresses", "unknown method", "unknown service", "404 page not found")

PROBES = {"/health", *(f"/{probe}" for probe in CHECKS), *(f"/{p}/{check}" for p in CHECKS for check in CHECKS[p])}
MONITORING = PROBES | {"/version", "/metrics"}
OTHER_PATHS = {"/", "/debug/vars", "/debug/pprof/", "/config/local/log", "/v2/keys", "/members", "/leases", "/raft"}
"""Further paths that etcd serves on one of its ports."""
GRPC_HEALTH = {Method.HEALTH_CHECK.path, Method.HEALTH_WATCH.path}
ANSWERED: dict[tuple[int, str], set[str]] = {
    (CLIENT_PORT, PLAINTEXT): set(),
    (CLIENT_PORT, TLS): MONITORING | GRPC_HEALTH,
    (CLIENT_PORT, WITH_CERTIFICATE): MONITORING | GRPC_HEALTH,
    (PEER_PORT, PLAINTEXT): set(),
    (PEER_PORT, TLS): set(),
    (PEER_PORT, WITH_CERTIFICATE): set(),
    (METRICS_PORT, PLAINTEXT): MONITORING,
    (METRICS_PORT, TLS): MONITORING,
    (METRICS_PORT, WITH_CERTIFICATE): MONITORING,
}


def context_with(kubectl: Kubectl, secret: str, directory: Path) -> ssl.SSLContext:
    """Returns a client that presents the certificate in a Secret, and accepts any server."""
    for name, contents in secret_data(kubectl, secret).items():
        (directory / name).write_bytes(contents)
    return client_context(Pair(str(directory / "tls.crt"), str(directory / "tls.key")))


def grpc_responses(connect: Connect, address: str) -> Iterator[tuple[str, str]]:
    """Yields each RPC's path with its first response or its error. A unary call is a stream of one message."""
    with connect(address) as channel:
        for method in Method:
            request = method.request(**REQUESTS.get(method, {})).SerializeToString()
            call = channel.stream_stream(method.path)(iter([request]), timeout=SECONDS)
            try:
                yield method.path, repr(next(call, b""))
            except grpc.RpcError as error:
                yield method.path, error.details()
            call.cancel()


def http_responses(context: ssl.SSLContext | None, address: str) -> Iterator[tuple[str, str]]:
    """Yields each path that gets an HTTP response, with the first line of its body."""
    bodies: dict[str, str | None] = dict.fromkeys(MONITORING | OTHER_PATHS)
    for path, rpc in gateway.routes():
        method = BY_PATH.get(rpc)
        bodies[path] = json.dumps(MessageToDict(method.request(**REQUESTS.get(method, {}))) if method else {})
    for path, body in bodies.items():
        options: dict[str, Any] = {"timeout": SECONDS, **({"context": context} if context else {})}
        with closing((HTTPSConnection if context else HTTPConnection)(address, **options)) as connection:
            try:
                connection.request("GET" if body is None else "POST", path, body)
                yield path, connection.getresponse().readline().decode()
            except (ssl.SSLError, ConnectionError, HTTPException):
                continue


def answers_as_peer(context: ssl.SSLContext | None, host: str, port: int) -> bool:
    """Whether a member responds to the hello with which a new member asks for the configuration."""
    preface, hello = b"RKVLINK\x01", Hello(HelloKind.ASKING, 0, 0, 0, NO_DISK, 0, 0, "").encode()
    length = struct.pack("<I", len(hello))
    with socket.create_connection((host, port), SECONDS) as plain:
        try:
            with context.wrap_socket(plain) if context else plain as connection:
                connection.sendall(preface + length + struct.pack("<I", crc32c(length + hello)) + hello)
                return connection.recv(len(preface)) == preface
        except (ssl.SSLError, ConnectionError):
            return False


@pytest.mark.parametrize(("port", "transport"), ANSWERED)
def test_without_a_login_only_health_version_and_metrics_are_served(
    live_cluster: Kubectl, tmp_path: Path, port: int, transport: str
) -> None:
    connect, context = insecure_channel, None
    if transport == TLS:
        connect, context = tls_client(live_cluster, NAME, anonymous=True), client_context()
    elif transport == WITH_CERTIFICATE:
        connect, context = tls_client(live_cluster, NAME), context_with(live_cluster, f"{NAME}-tls-client", tmp_path)
    host = min(member_pods(live_cluster).values())
    responses = [*grpc_responses(connect, f"{host}:{port}"), *http_responses(context, f"{host}:{port}")]
    answered = {path: text for path, text in responses if not any(part in text for part in DENIALS + NOT_SERVED)}
    assert answered.keys() == ANSWERED[port, transport], answered
    assert not answers_as_peer(context, host, port)


def test_the_peer_port_answers_a_member_but_no_certificate_of_an_application(
    live_cluster: Kubectl, tmp_path: Path
) -> None:
    secrets = [
        item["metadata"]["name"] for item in live_cluster.get("secrets")["items"] if "tls.key" in item.get("data", {})
    ]
    held_by_no_application = (f"{NAME}-tls-ca", f"{NAME}-tls")  # The second is the members' own, for the client port.
    contexts = {
        name: context_with(live_cluster, name, tmp_path) for name in secrets if name not in held_by_no_application
    }
    assert f"{NAME}-tls-client" in contexts
    for host in member_pods(live_cluster).values():
        accepted = [name for name, context in contexts.items() if answers_as_peer(context, host, PEER_PORT)]
        assert accepted == [f"{NAME}-tls-peer"]
