"""The sample runs in the directories that the playground chooses on this host, and its environment script works."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from tests.support.polling import wait_until
from tests.support.server.processes import RAFTKV
from tools import binaries


def test_the_sample_becomes_ready_without_a_state_directory(tmp_path: Path) -> None:
    binaries.control_plane()
    ready = tmp_path / "ready"
    command = [RAFTKV, "playground", "up", "--sample=three-nodes", "--timeout=180", f"--ready-file={ready}"]
    with subprocess.Popen(command) as playground:
        try:
            wait_until("the end of the startup", lambda: ready.exists() or playground.poll() is not None, 300)
            script = 'source "$0" && test -f "$ETCDCTL_CACERT" && "$1" top demo --interval=1 --output=json'
            top = ["bash", "-c", script, f"{ready.read_text().strip()}.env", Path(RAFTKV).with_name("kubectl-raftkv")]
            assert len(json.loads(subprocess.check_output(top))["members"]) == 3
        finally:
            playground.terminate()
    assert playground.returncode == 0
