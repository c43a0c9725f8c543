"""The directories that the playground chooses on this host have space for its sample."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.support.polling import wait_until
from tests.support.server.processes import RAFTKV


def test_the_sample_becomes_ready_without_a_state_directory(tmp_path: Path) -> None:
    ready = tmp_path / "ready"
    command = [RAFTKV, "playground", "up", "--sample=three-nodes", "--timeout=180", f"--ready-file={ready}"]
    with subprocess.Popen(command) as playground:
        try:
            wait_until("the end of the startup", lambda: ready.exists() or playground.poll() is not None, 300)
        finally:
            playground.terminate()
    assert ready.exists() and playground.returncode == 0
