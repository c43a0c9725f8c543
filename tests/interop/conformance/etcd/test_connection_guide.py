"""Runs the Go and grpcio examples of docs/connect.md. The real cluster tests their settings with lost hosts."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from pathlib import Path

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.connection_guide import ENDPOINT, advised_ttl_seconds, go_example, grpcio_example
from tests.support.polling import wait_until
from tests.support.server.processes import START_SECONDS, cluster
from tests.support.server.users import Client
from tools import golang

QUIET_SECONDS = 45
"""Time for four pings. By default, gRPC sends only two without data, and a member rejects the third early ping."""


def run_go(source: str, directory: Path) -> None:
    (directory / "main.go").write_text(source)
    golang.run_go(directory, "run", "main.go")


def run_python(source: str, directory: Path) -> None:
    subprocess.run([sys.executable, "-c", source], cwd=directory, timeout=START_SECONDS, check=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("example", "run"),
    [
        pytest.param(grpcio_example, run_python, id="grpcio"),
        pytest.param(go_example, run_go, id="go", marks=pytest.mark.long),
    ],
)
def test_the_example_writes_its_key(example, run, tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "adr") as single:
        (member,) = single.members
        run(example().replace(ENDPOINT, member.endpoint), tmp_path)
        (found,) = Client(member).kv.Range(rpc_pb2.RangeRequest(key=b"config/colour")).kvs
    assert found.value == b"blue"


@pytest.mark.long
def test_the_grpcio_options_keep_a_quiet_watch_open_and_detect_a_frozen_member(tmp_path: Path) -> None:
    example = {"__name__": "example"}
    exec(grpcio_example(), example)
    create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"quiet"))
    with cluster(tmp_path, 1, "adr") as single:
        (member,) = single.members
        with grpc.insecure_channel(member.endpoint, example["OPTIONS"]) as channel:
            watch = rpc_pb2_grpc.WatchStub(channel).Watch(iter([create]))
            assert next(watch).created
            time.sleep(QUIET_SECONDS)
            assert watch.is_active()
            member.process.send_signal(signal.SIGSTOP)
            try:
                wait_until("the end of the watch", watch.done, advised_ttl_seconds() * 2 / 3)
            finally:
                member.process.send_signal(signal.SIGCONT)
            assert watch.code() is grpc.StatusCode.UNAVAILABLE
