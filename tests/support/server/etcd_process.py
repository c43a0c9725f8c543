"""Members of a real etcd. They start like RaftKV members, because both take the same flags."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.machine import free_ports
from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess
from tools.debian import unpacked


def etcd_programs() -> Path:
    """Returns the directory of etcd, etcdctl and etcdutl. Raises `PackageUnavailable` if they are unavailable."""
    return unpacked(("etcd-server", "etcd-client"))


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
