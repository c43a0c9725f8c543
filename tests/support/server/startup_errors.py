"""Helpers for tests in which a member refuses to start."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess


def start_and_kill(node: NodeProcess) -> None:
    """Starts the member and kills it with SIGKILL, leaving records in its log buffer."""
    node.start()
    wait_until("healthy member", node.healthy)
    assert node.get("/readyz")[0] == 200
    node.kill()


def refused(node: NodeProcess, code: int, *words: str) -> None:
    """Asserts that the next start exits with `code` and prints a single line that contains all of `words`."""
    before = len(node.log_text()) if (node.folder / "log").exists() else 0
    node.start()
    assert node.wait() == code, node.log_text()[before:]
    said = node.log_text()[before:]
    assert said.startswith("raftkv node: "), said
    assert said.count("\n") == 1, said
    for word in words:
        assert word in said, said


def ring_file(node: NodeProcess) -> Path:
    """Returns the member's only log buffer file."""
    folder = Path(node.arguments[node.arguments.index("--adr-path") + 1])
    files = [path for path in folder.rglob("*") if path.is_file() and path.stat().st_size >= 1 << 20]
    assert len(files) == 1, files
    return files[0]


def _read_only_mounts() -> bool:
    """Returns whether this user may create a private mount namespace."""
    probe = ["unshare", "--user", "--map-root-user", "--mount", "true"]
    return (
        shutil.which("unshare") is not None and subprocess.run(probe, capture_output=True, check=False).returncode == 0
    )
