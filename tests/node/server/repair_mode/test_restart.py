"""The descriptors that survive when a member replaces its process."""

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import os, pathlib
if not os.path.exists("data.mdb"):
    import lmdb
    from raftkv_node.server.repair_mode.restart import restart_process
    database = lmdb.open(".")
    restart_process(lambda: False)
print([entry.resolve().name for entry in pathlib.Path("/proc/self/fd").iterdir()])
"""


@pytest.mark.slow
def test_a_restart_closes_the_database_and_keeps_the_descriptors_of_the_parent(tmp_path: Path) -> None:
    with (tmp_path / "inherited").open("w") as file:
        command = [sys.executable, "-c", PROGRAM, "node"]
        names = subprocess.check_output(command, cwd=tmp_path, pass_fds=[file.fileno()], text=True, timeout=60)
    assert "inherited" in names and "data.mdb" not in names
