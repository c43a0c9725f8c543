"""Members on small file systems of their own. Each is a tmpfs in a user namespace, which requires no privileges."""

from __future__ import annotations

import contextlib
import errno
import os
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.support.server.processes import Cluster, NodeProcess

_MOUNT = 'mount -t tmpfs -o size="$1" tmpfs "$0" && mkdir "$0/ring" && echo ready && exec cat'


class VolumeMember(NodeProcess):
    """A member whose data directory is on the file system at `mount`."""

    keeper_pid = 0
    """The process that keeps the namespace alive between the member's runs."""

    @property
    def mount(self) -> Path:
        return self.folder / "volume"

    @property
    def data_dir(self) -> Path:
        return self.mount / "data"

    @property
    def filler(self) -> Path:
        return Path(f"/proc/{self.keeper_pid}/root{self.mount}/filler")

    def command_prefix(self) -> list[str]:
        return ["nsenter", f"--target={self.keeper_pid}", "--user", "--mount", "--preserve-credentials"]

    @contextlib.contextmanager
    def mounted(self, size_bytes: int) -> Iterator[None]:
        self.mount.mkdir(parents=True)
        command = ["unshare", "--map-root-user", "--mount", "sh", "-c", _MOUNT, str(self.mount), str(size_bytes)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as keeper:
            assert keeper.stdout is not None and keeper.stdout.readline() == "ready\n"
            self.keeper_pid = keeper.pid
            yield

    def take_free_space(self) -> None:
        """Acts as another process that uses the space which is free now."""
        found = os.statvfs(self.filler.parent)
        remaining_bytes = found.f_bfree * found.f_frsize
        try:
            with self.filler.open("ab", buffering=0) as file:
                while remaining_bytes > 0:
                    remaining_bytes -= file.write(bytes(min(remaining_bytes, 1 << 20)))
        except OSError as error:
            assert error.errno == errno.ENOSPC, error


@contextlib.contextmanager
def on_volumes(root: Path, sizes: Sequence[int], mode: str) -> Iterator[tuple[Cluster, list[VolumeMember]]]:
    """Runs a cluster with one member for each volume size. `mode` is the place of the log."""
    cluster = Cluster(root, len(sizes), None, ("--minimum-durability", "process"), VolumeMember)
    members = [member for member in cluster.members if isinstance(member, VolumeMember)]
    with contextlib.ExitStack() as stack:
        for member, size_bytes in zip(members, sizes, strict=True):
            stack.enter_context(member.mounted(size_bytes))
            member.arguments += {
                "disk": [],
                "buffer": [f"--adr-path={member.folder}", "--adr-size=8Mi"],
                "buffer on the volume": [f"--adr-path={member.mount}/ring", "--adr-size=8Mi"],
                "local disk": [f"--adr-path={member.folder}", "--adr-size=16Mi", "--adr-medium=local-disk"],
                "only the log": [f"--data-dir={member.folder}/elsewhere", f"--wal-dir={member.mount}/wal"],
            }[mode]
        stack.callback(cluster.kill_all)
        cluster.start()
        cluster.wait_for_feature_level()
        yield cluster, members
