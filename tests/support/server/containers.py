"""Members that run in containers, so that the kernel enforces their CPU and memory limits.

The image is empty. The host's system directories, its Python and this checkout are mounted read-only, so nothing is
built or pulled. The containers use the host's network, and listen on loopback like any other test member.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import pytest

from tests.support.server.processes import Cluster, NodeProcess, cluster

_CHECKOUT = Path(__file__).parents[3]
_EMPTY_TAR = bytes(1024)


def _docker(*arguments: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(["docker", *arguments], input=stdin, capture_output=True, timeout=120, check=False)


@dataclass
class ContainerMember(NodeProcess):
    """A member in a container. `process` is the `docker run` command, which exits with the member's exit code."""

    image: str = ""
    limits: tuple[str, ...] = ()
    """Options of `docker run`, for example `--cpus=0.5`."""
    container: str = field(default_factory=lambda: f"raftkv-test-{uuid.uuid4().hex[:12]}")

    def _limits(self) -> list[str]:
        python_path = [entry for entry in os.environ.get("PYTHONPATH", "").split(os.pathsep) if entry]
        shared = ["/usr", "/bin", "/lib", "/lib64", sys.base_prefix, sys.prefix, str(_CHECKOUT), *python_path]
        return [
            *("docker", "run", "--rm", f"--name={self.container}", "--network=host", "--env=PYTHONPATH"),
            *(f"--volume={path}:{path}:ro" for path in sorted(set(shared)) if Path(path).exists()),
            *(f"--volume={self.folder}:{self.folder}", f"--user={os.getuid()}:{os.getgid()}", *self.limits, self.image),
        ]

    def signal(self, number: int) -> None:
        if self.running:
            _docker("kill", f"--signal={int(number)}", self.container)

    def throttled_periods(self) -> int:
        """Returns how often the CPU limit has suspended the member."""
        files = ("/sys/fs/cgroup/cpu.stat", "/sys/fs/cgroup/cpu/cpu.stat")  # cgroup v2 and v1
        found = re.search(rb"nr_throttled (\d+)", _docker("exec", self.container, "/bin/cat", *files).stdout)
        assert found is not None, "the container has no CPU controller"
        return int(found[1])


@contextmanager
def limited_cluster(root: Path, size: int, *limits: str) -> Iterator[Cluster]:
    """Runs a cluster in disk mode whose members each have `limits`. Skips the test if Docker is unavailable."""
    if shutil.which("docker") is None or _docker("info").returncode:
        pytest.skip("requires Docker")
    imported = _docker("import", "-", stdin=_EMPTY_TAR)
    assert imported.returncode == 0, imported.stderr
    image = imported.stdout.decode().strip()
    try:
        with cluster(root, size, "disk", make=partial(ContainerMember, image=image, limits=limits)) as running:
            yield running
    finally:
        _docker("image", "rm", "--force", image)
