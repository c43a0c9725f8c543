"""SIGTERM during the start of a command that runs as PID 1, where a signal without a handler is discarded."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from raftkv_node.adr.errors import EXIT_ABSENT
from raftkv_node.adr.manifest import State, read_manifest

from tests.support.polling import wait_until
from tests.support.server.force_new_cluster import get, put
from tests.support.server.processes import RAFTKV, START_SECONDS, NodeProcess, free_ports

pytestmark = pytest.mark.slow

AS_PID_1 = ("unshare", "--map-root-user", "--pid", "--kill-child")
INSTANTS = {
    "interpreter": "stop()",
    "imports": "stop_at('import', 'raftkv_node.cli')",
    "log recovery": "stop_at('open', 'manifest.json')",
}
SITE_MODULE = """
import os, signal, sys

def stop():
    assert os.getpid() == 1
    os.kill(1, signal.SIGTERM)

def stop_at(name, text):
    sys.addaudithook(lambda event, arguments: event == name and str(arguments[0]).endswith(text) and stop())
"""


def run_stopped(directory: Path, instant: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs the image's entry point as PID 1, with a SIGTERM at one of `INSTANTS`."""
    if subprocess.run([*AS_PID_1, "true"], capture_output=True, check=False).returncode:
        pytest.skip("requires PID namespaces")
    (line,) = re.findall(r"^ENTRYPOINT (.*)", (Path(__file__).parents[3] / "Dockerfile").read_text(), re.MULTILINE)
    (directory / "sitecustomize.py").write_text(SITE_MODULE + INSTANTS[instant])
    python_path = os.pathsep.join(filter(None, (str(directory), os.environ.get("PYTHONPATH"))))
    return subprocess.run(
        [*AS_PID_1, *json.loads(line)[:-1], RAFTKV, *arguments],
        env={**os.environ, "PYTHONPATH": python_path},
        capture_output=True,
        text=True,
        timeout=START_SECONDS,
        check=False,
    )


@pytest.fixture
def killed(tmp_path: Path, medium: str) -> Iterator[NodeProcess]:
    """A member that was killed with an undrained write."""
    node = NodeProcess("n1", tmp_path / "n1", *free_ports(2))
    node.arguments = ["--initial-cluster", f"n1={node.peer_url}", "--minimum-durability=process"]
    (tmp_path / "buffer").mkdir()
    if medium != "disk":
        node.arguments += [f"--adr-path={tmp_path / 'buffer'}", f"--adr-medium={medium}", "--adr-size=4Mi"]
        node.arguments += ["--adr-drain-interval=60s"]
    node.start()
    try:
        wait_until("healthy member", node.healthy)
        put(node, b"key", b"acknowledged")
        node.kill()
        yield node
    finally:
        node.kill()


@pytest.mark.parametrize(
    ("medium", "instant"),
    [("memory", "interpreter"), ("auto", "imports"), ("local-disk", "log recovery"), ("disk", "log recovery")],
)
def test_a_member_stopped_during_startup_flushes_its_log_buffer_to_disk_and_exits(
    tmp_path: Path, killed: NodeProcess, instant: str
) -> None:
    stopped = run_stopped(tmp_path, instant, *killed.command()[1:])
    assert stopped.returncode == 0, stopped.stderr
    assert "stopped before the database was loaded" in stopped.stderr
    manifest = read_manifest(killed.data_dir)
    assert manifest is not None
    assert manifest.state == State.CLEAN
    shutil.rmtree(tmp_path / "buffer")
    (tmp_path / "buffer").mkdir()
    killed.start()
    wait_until("healthy member", killed.healthy)
    assert get(killed, b"key") == b"acknowledged"


@pytest.mark.parametrize("medium", ["local-disk"])
def test_sigterm_during_startup_with_a_missing_log_buffer_leaves_the_data_directory_unchanged(
    tmp_path: Path, killed: NodeProcess
) -> None:
    def contents() -> dict[Path, bytes]:
        files = (path for path in killed.data_dir.rglob("*") if path.is_file() and path.name != "lock.mdb")
        return {path: path.read_bytes() for path in files}

    shutil.rmtree(tmp_path / "buffer")
    before = contents()
    assert run_stopped(tmp_path, "interpreter", *killed.command()[1:]).returncode == EXIT_ABSENT
    assert contents() == before


def test_a_new_member_stopped_during_startup_does_not_create_its_data_directory(tmp_path: Path) -> None:
    node = NodeProcess("n1", tmp_path / "n1", *free_ports(2))
    node.arguments = ["--initial-cluster", f"n1={node.peer_url}"]
    assert run_stopped(tmp_path, "imports", *node.command()[1:]).returncode == 0
    assert not node.data_dir.exists()


@pytest.mark.parametrize("instant", ["interpreter", "imports"])
@pytest.mark.parametrize("command", ["operator", "snapshot", "archive", "follow"])
def test_cli_commands_stopped_during_startup_exit_with_the_sigterm_code(
    tmp_path: Path, command: str, instant: str
) -> None:
    stopped = run_stopped(tmp_path, instant, command, "--help")
    assert (stopped.returncode, stopped.stdout) == (128 + signal.SIGTERM, "")
