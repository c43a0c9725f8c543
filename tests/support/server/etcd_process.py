"""Members of a real etcd. They start like RaftKV members, because both take the same flags."""

from __future__ import annotations

import atexit
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from tests.support.machine import free_ports
from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess
from tools.debian import unpacked

_DEBIAN_PACKAGES = ("etcd-server", "etcd-client")


def etcd_programs() -> Path:
    """Returns a directory with etcd, etcdctl and etcdutl. They are Debian's, unless the variable ETCD names a binary.

    Raises:
        ValueError: if ETCD does not name an executable file.
        PackageUnavailable: if Debian's packages are needed and cannot be downloaded.
    """
    selected = os.environ.get("ETCD")
    return _link_programs(selected) if selected else unpacked(_DEBIAN_PACKAGES)


@cache
def _link_programs(selected: str) -> Path:
    """Links an etcd binary and the tools next to it into a new directory. Debian supplies any missing tool."""
    found = shutil.which(selected)
    if found is None:
        raise ValueError(f"ETCD={selected} is not an executable file; set it to an etcd binary")
    binary = Path(found).absolute()
    directory = Path(tempfile.mkdtemp(prefix="etcd-binaries-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    (directory / "etcd").symlink_to(binary)
    for name in ("etcdctl", "etcdutl"):
        tool = binary.with_name(name)
        (directory / name).symlink_to(tool if tool.exists() else unpacked(_DEBIAN_PACKAGES) / name)
    if (tool := binary.with_name("benchmark")).exists():  # Debian does not package it
        (directory / tool.name).symlink_to(tool)
    return directory


@dataclass
class EtcdProcess(NodeProcess):
    """One etcd member, with access to etcdctl and etcdutl."""

    programs: Path = field(default_factory=etcd_programs)

    def command(self) -> list[str]:
        return [str(self.programs / "etcd"), *super().command()[2:]]

    def restore(self, snapshot: Path) -> None:
        """Restores a snapshot into the data directory, as a single-member cluster."""
        where = ("--data-dir", self.data_dir, "--initial-advertise-peer-urls", self.peer_url)
        who = ("--name", self.name, "--initial-cluster", f"{self.name}={self.peer_url}")
        command = [self.programs / "etcdutl", "snapshot", "restore", snapshot, *where, *who]
        subprocess.run([*map(str, command)], capture_output=True, check=True, timeout=120)

    def control(self, *arguments: str) -> str:
        """Runs etcdctl, and returns its output."""
        command = [str(self.programs / "etcdctl"), "--endpoints", self.endpoint, *arguments]
        return subprocess.run(command, capture_output=True, check=True, timeout=60).stdout.decode(errors="replace")


@contextmanager
def etcd(folder: Path, snapshot: Path | None = None, programs: Path | None = None) -> Iterator[EtcdProcess]:
    """Runs etcd for the duration of the block, restored from `snapshot` if one is given."""
    made = EtcdProcess("etcd", folder, *free_ports(2), programs=programs or etcd_programs())
    made.arguments = ["--initial-cluster", f"etcd={made.peer_url}", "--unsafe-no-fsync"]
    if snapshot is not None:
        made.restore(snapshot)
    made.start()
    try:
        wait_until("etcd", made.healthy)
        yield made
    finally:
        made.kill()
