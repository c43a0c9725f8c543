"""Runs the examples of docs/connect.md. The real cluster tests their settings with lost hosts."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.client.clusters import write_binding
from tests.support.connection_guide import BINDING, advised_ttl_seconds, go_example, grpcio_example, python_example
from tests.support.engine.certificates import CertificateAuthority
from tests.support.polling import wait_until
from tests.support.server.processes import START_SECONDS, NodeProcess, cluster
from tests.support.server.users import READWRITE, Client, add_user, enable
from tools import ROOT, golang

QUIET_SECONDS = 45
"""Time for four pings. By default, gRPC sends only two without data, and a member rejects the third early ping."""


def run_go(source: str, directory: Path) -> None:
    (directory / "main.go").write_text(source)
    golang.run_go(directory, "run", "main.go")


def run_python(source: str, directory: Path) -> None:
    subprocess.run([sys.executable, "-c", source], cwd=ROOT / "client", timeout=START_SECONDS, check=True)


@pytest.fixture
def member(tmp_path: Path) -> Iterator[NodeProcess]:
    """A member with TLS and the user app, whose Secret is in `tmp_path`. The test's own clients use plaintext."""
    ca = CertificateAuthority(tmp_path)
    server = ca.pair("server")
    flags = ("--cert-file", server.cert, "--key-file", server.key, "--client-tls=both")
    with cluster(tmp_path, 1, "adr", flags) as single:
        (found,) = single.members
        add_user(enable(found), "app", (READWRITE, b"\0", b"\0"))
        host, port = found.endpoint.split(":")
        write_binding(tmp_path, uri=f"https://{found.endpoint}", host=host, port=port, username="app", password="pw")
        yield found


def grpcio_session(binding: Path):
    example = {"__name__": "example"}
    exec(grpcio_example().replace(BINDING, str(binding)), example)
    return example["Session"]()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("example", "run"),
    [
        pytest.param(python_example, run_python, id="python"),
        pytest.param(grpcio_example, run_python, id="grpcio"),
        pytest.param(go_example, run_go, id="go", marks=pytest.mark.long),
    ],
)
def test_the_example_writes_its_key_with_the_secret(example, run, member: NodeProcess, tmp_path: Path) -> None:
    run(example().replace(BINDING, str(tmp_path)), tmp_path)
    (found,) = Client(member).log_in("root").kv.Range(rpc_pb2.RangeRequest(key=b"config/colour")).kvs
    assert found.value == b"blue"


@pytest.mark.slow
def test_the_grpcio_example_logs_in_again_with_the_current_password(member: NodeProcess, tmp_path: Path) -> None:
    session = grpcio_session(tmp_path)
    change = rpc_pb2.AuthUserChangePasswordRequest(name="app", password="new")
    Client(member).log_in("root").auth.UserChangePassword(change)
    write_binding(tmp_path, password="new")
    with session.channel as channel:
        assert session.call(rpc_pb2_grpc.KVStub(channel).Put, rpc_pb2.PutRequest(key=b"key")).header.revision == 2


@pytest.mark.long
def test_the_grpcio_options_keep_a_quiet_watch_open_and_detect_a_frozen_member(
    member: NodeProcess, tmp_path: Path
) -> None:
    session = grpcio_session(tmp_path)
    create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"quiet"))
    with session.channel as channel:
        watch = rpc_pb2_grpc.WatchStub(channel).Watch(iter([create]), metadata=session.metadata)
        assert not next(watch).canceled
        time.sleep(QUIET_SECONDS)
        assert watch.is_active()
        member.process.send_signal(signal.SIGSTOP)
        try:
            wait_until("the end of the watch", watch.done, advised_ttl_seconds() * 2 / 3)
        finally:
            member.process.send_signal(signal.SIGCONT)
        assert watch.code() is grpc.StatusCode.UNAVAILABLE
