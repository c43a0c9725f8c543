"""The Dockerfile is executed: every stage is built, and the commands run from the finished images.

The images are kept afterwards, because the real cluster uses the same ones.
"""

from __future__ import annotations

import json
import subprocess

import pytest

from tests.deployment.image.build import missing_prerequisite, product_image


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


def test_the_image_runs_without_privileges(image: str) -> None:
    done = _docker("run", "--rm", "--entrypoint", "id", image, "-u")
    assert done.stdout.strip() == "65532"


def test_a_member_serves_from_the_image(image: str) -> None:
    script = (
        "raftkv node --name n1 --data-dir /tmp/data --log-level error & "
        "for i in $(seq 100); do "
        "python3 -c 'import urllib.request as u; print(u.urlopen(\"http://127.0.0.1:2379/health\").read().decode())' "
        "2>/dev/null && exit 0; sleep 0.3; done; exit 1"
    )
    done = _docker("run", "--rm", "--entrypoint", "sh", image, "-c", script)
    assert done.returncode == 0, done.stderr
    assert '"health":"true"' in done.stdout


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
    for words in (("operator", "--help"), ("status", "--help"), ("snapshot", "--help")):
        done = _docker("run", "--rm", operator_image, *words)
        assert done.returncode == 0, done.stderr


def test_each_image_contains_an_sbom(image: str, node_image: str) -> None:
    for one in (image, node_image):
        assert {"pkg:pypi/lmdb", "pkg:pypi/raftkv", "pkg:cargo/mio"} <= _parts(one)
    assert "pkg:pypi/kubernetes" not in _parts(node_image)
