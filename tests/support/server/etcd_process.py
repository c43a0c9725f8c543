"""Members of a real etcd, started as those of this project are: it takes the same flags."""

from __future__ import annotations

import subprocess
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.server.processes import NodeProcess
from tools.debian import unpacked


def etcd_programs() -> Path:
    """The folder of etcd, etcdctl and etcdutl. `PackageUnavailable`: there is none."""
    return unpacked(("etcd-server", "etcd-client"))


@dataclass
class EtcdProcess(NodeProcess):
    """One member, with its tools."""

    programs: Path = field(default_factory=etcd_programs)

    def command(self) -> list[str]:
        return [str(self.programs / "etcd"), *super().command()[2:]]

    def restore(self, snapshot: Path) -> None:
        """Makes the data folder, of a cluster of one."""
        where = ("--data-dir", self.data_dir, "--initial-advertise-peer-urls", self.peer_url)
        who = ("--name", self.name, "--initial-cluster", f"{self.name}={self.peer_url}")
        command = [self.programs / "etcdutl", "snapshot", "restore", snapshot, *where, *who]
        subprocess.run([*map(str, command)], capture_output=True, check=True, timeout=120)

    def control(self, *arguments: str) -> None:
        """Runs etcdctl."""
        command = [str(self.programs / "etcdctl"), "--endpoints", self.endpoint, *arguments]
        subprocess.run(command, capture_output=True, check=True, timeout=60)
