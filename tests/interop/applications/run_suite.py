"""Runs one suite against one server, in a private network namespace where the suite's fixed ports are free.

    python -m tests.interop.applications.run_suite SUITE etcd|raftkv FOLDER

``run.py`` starts this module. The results are written to ``FOLDER/results``, and the output to ``FOLDER/output``.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.interop.applications.suites import SUITES, Suite
from tests.support.server.etcd_process import EtcdProcess, etcd_programs
from tests.support.server.processes import NodeProcess, cluster

FIRST_PORT = 2379
SUITE_SECONDS = 900


def run(suite: Suite, server: str, folder: Path) -> None:
    """Starts members with the names and ports that the suite's own tooling uses, then runs the suite."""
    kind = EtcdProcess if server == "etcd" else NodeProcess

    def member(name: str, root: Path, _client_port: int, peer_port: int) -> NodeProcess:
        number = int(name[1:]) - 1
        return kind(f"pifpaf{number}", root, FIRST_PORT + number, peer_port)

    environment = {**os.environ, "PATH": f"{etcd_programs()}:{os.environ['PATH']}", **suite.environment}
    mode = "disk" if server == "etcd" else "adr"
    with cluster(folder, suite.members, mode, suite.flags, member), (folder / "output").open("wb") as output:
        options: dict[str, Any] = {"cwd": suite.folder, "env": environment, "stdout": output, "stderr": output}
        subprocess.run(suite.first, shell=True, timeout=SUITE_SECONDS, check=True, **options)
        subprocess.run(suite.command(folder / "results"), timeout=SUITE_SECONDS, check=False, **options)


if __name__ == "__main__":
    run(next(one for one in SUITES if one.name == sys.argv[1]), sys.argv[2], Path(sys.argv[3]))
