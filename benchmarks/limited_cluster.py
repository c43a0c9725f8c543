"""A RaftKV cluster whose members run in Docker containers, so that the kernel enforces a memory limit on each."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from benchmarks.clusters import RaftKVCluster
from tests.support.server.containers import DOCKER_SECONDS, ContainerMember, docker, import_empty_image
from tests.support.server.processes import wait_until


class _LimitedMember(ContainerMember):
    """A member in a container, whose `pid` is that of the member instead of `docker run`."""

    _pid = 0

    @property
    def pid(self) -> int:
        return self._pid

    def start(self) -> None:
        super().start()
        wait_until(f"container of {self.name}", self._find_pid, DOCKER_SECONDS)

    def _find_pid(self) -> bool:
        assert self.running, f"the container of {self.name} did not start:\n{self.log_text()[-2000:]}"
        found = int(docker("inspect", "--format={{.State.Pid}}", self.container).stdout.strip() or 0)
        self._pid = found or self._pid
        return bool(found)


class LimitedCluster(RaftKVCluster):
    """A cluster in disk mode with a memory limit for each member. The limit includes the page cache and allows no swap.

    The Docker daemon must run on this host, because the members' memory is read from `/proc`.
    """

    def __init__(self, size: int, directory: Path, extra: tuple[str, ...], limit_bytes: int) -> None:
        image, limits = import_empty_image(), (f"--memory={limit_bytes}", f"--memory-swap={limit_bytes}")
        make = partial(_LimitedMember, image=image, limits=limits)
        super().__init__(size, directory, extra=extra, login="password", make=make)
        self._cleanup.callback(docker, "image", "rm", "--force", image)
        self._limit_bytes = limit_bytes

    def start(self) -> None:
        super().start()
        found = {member.metric("raftkv_memory_limit_bytes") for member in self.members}
        if found != {self._limit_bytes}:
            raise RuntimeError(f"the members detect memory limits of {found} bytes instead of {self._limit_bytes}")
