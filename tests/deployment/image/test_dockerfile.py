"""The Dockerfile is executed: every stage is built, and the commands run from the finished images.

The images are kept afterwards, because the real cluster uses the same ones.
"""

from __future__ import annotations

import json
import re
import subprocess
import urllib.request
import uuid
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.deployment.image.build import missing_prerequisite, product_image
from tests.support import procedures
from tests.support.machine import free_ports
from tests.support.polling import wait_until


def _docker(*arguments: str, seconds: float = 120) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["docker", *arguments], capture_output=True, text=True, timeout=seconds, check=False)


@pytest.fixture(scope="module")
def image() -> str:
    """The image with all commands."""
    return product_image()


@pytest.fixture(scope="module")
def node_image() -> str:
    """The members' image."""
    return product_image("node")


@pytest.fixture(scope="module")
def operator_image() -> str:
    """The operator's image."""
    return product_image("operator")


def _size(image: str) -> int:
    return int(_docker("image", "inspect", "--format", "{{.Size}}", image).stdout)


def _parts(image: str) -> set[str]:
    listed = _docker("run", "--rm", "--entrypoint", "cat", image, "/opt/raftkv/sbom.cdx.json").stdout
    return {part["purl"].partition("@")[0] for part in json.loads(listed)["components"]}


_MISSING = missing_prerequisite()
pytestmark = [pytest.mark.slow, pytest.mark.skipif(_MISSING is not None, reason=_MISSING or "")]


def test_the_node_and_operator_commands_run_from_the_image(image: str) -> None:
    node = _docker("run", "--rm", image, "node", "--help")
    assert node.returncode == 0
    assert "--adr-path" in node.stdout
    operator = _docker("run", "--rm", image, "operator", "--help")
    assert operator.returncode == 0
    assert "--kubeconfig" in operator.stdout


def test_an_injected_protobuf_does_not_replace_that_of_the_image(node_image: str) -> None:
    script = """
        mkdir -p /tmp/injected/google && cd /tmp/injected
        echo 'raise ImportError("an older protobuf")' >google/protobuf.py
        echo 'import raftkv_node.pb.rpc_pb2; print("instrumented")' >sitecustomize.py
        cd / && PYTHONPATH=/tmp/injected raftkv node --help
    """
    done = _docker("run", "--rm", "--entrypoint=sh", node_image, "-ec", script)
    assert done.returncode == 0 and "instrumented" in done.stdout, done.stderr


def test_the_image_runs_without_privileges(image: str) -> None:
    done = _docker("run", "--rm", "--entrypoint", "id", image, "-u")
    assert done.stdout.strip() == "65532"


@contextmanager
def _running(command: str, image: str, volume: str = "") -> Iterator[tuple[str, str]]:
    """Runs a `docker run` of the manual on a free port. Yields its URL and name, and checks that it stops cleanly."""
    (printed,) = re.findall(r" -p 127\.0\.0\.1:(\d+):", command)
    port, name = str(free_ports(1)[0]), f"raftkv-test-{uuid.uuid4().hex}"
    command = command.replace(printed, port).replace(" raftkv ", f" --name={name} --env=CONDA_FORGE_URL {image} ")
    with subprocess.Popen(command.replace("raftkv-data", volume).split()) as process:
        try:
            yield f"http://127.0.0.1:{port}", name
        finally:
            _docker("stop", "-t", "60", name)
    assert process.returncode == 0


def _fetch(url: str, body: bytes | None = None) -> str:
    def attempt() -> str:
        with urllib.request.urlopen(url, body, timeout=10) as response:
            return response.read().decode()

    return wait_until(url, attempt, 180, retry_on=(OSError,))


def test_the_documented_member_keeps_its_data_in_a_volume(image: str) -> None:
    command, volume = procedures.DOCKER_RUN.steps()[1], f"raftkv-test-{uuid.uuid4().hex}"
    try:
        with _running(command, image, volume) as (url, _):
            _fetch(f"{url}/v3/kv/put", b'{"key": "aw==", "value": "dg=="}')
        with _running(command, image, volume) as (url, _):
            assert json.loads(_fetch(f"{url}/v3/kv/range", b'{"key": "aw=="}'))["kvs"][0]["value"] == "dg=="
    finally:
        _docker("volume", "rm", volume)


@pytest.mark.long
def test_the_documented_playground_serves_its_page_once_the_sample_is_ready(image: str) -> None:
    with _running(procedures.DOCKER_RUN.steps()[2], image) as (url, name):
        printed = re.compile(rf"{re.escape(url)}/\w+/")
        (address,) = wait_until("the page's address", lambda: printed.findall(_docker("logs", name).stdout), 180)
        assert "RaftKV" in _fetch(address)


def test_the_image_contains_the_third_party_notices(node_image: str) -> None:
    done = _docker("run", "--rm", "--entrypoint=cat", node_image, "/usr/share/doc/raftkv/THIRD_PARTY_NOTICES.txt")
    assert "nghttp2 contributors" in done.stdout and "===== mio " in done.stdout


def test_an_unknown_flag_is_reported_with_exit_code_64(image: str) -> None:
    done = _docker("run", "--rm", image, "node", "--no-such-flag")
    assert done.returncode == 64
    assert "--no-such-flag" in done.stderr


def test_the_member_image_runs_member_commands_and_excludes_the_operator(image: str, node_image: str) -> None:
    for words in (("node", "--help"), ("snapshot", "save", "--help"), ("bench", "--help")):
        done = _docker("run", "--rm", node_image, *words)
        assert done.returncode == 0, done.stderr
    refused = _docker("run", "--rm", node_image, "operator")
    assert refused.returncode == 64
    assert "not part of this installation" in refused.stderr
    assert _size(node_image) < _size(image) - 150_000_000


def test_the_operator_image_has_the_operator_status_and_snapshot_commands(operator_image: str) -> None:
    for binary, command in (("raftkv", "operator"), ("kubectl-raftkv", "status"), ("raftkv", "snapshot")):
        done = _docker("run", "--rm", f"--entrypoint={binary}", operator_image, command, "--help")
        assert done.returncode == 0, done.stderr


def test_each_image_contains_an_sbom(image: str, node_image: str) -> None:
    for one in (image, node_image):
        assert {"pkg:pypi/lmdb", "pkg:pypi/raftkv", "pkg:cargo/mio", "pkg:generic/nghttp2"} <= _parts(one)
    assert "pkg:pypi/kubernetes" not in _parts(node_image)
