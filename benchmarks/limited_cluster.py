"""A RaftKV cluster whose members run in Docker containers, so that the kernel enforces a memory limit on each."""

from __future__ import annotations

import time
from pathlib import Path

from benchmarks.clusters import Cluster, Member, RaftKVCluster
from tests.support.server.containers import DOCKER_SECONDS, ContainerMember, docker, import_empty_image


class LimitedCluster(RaftKVCluster):
    """A cluster in disk mode with a memory limit for each member. The limit includes the page cache and allows no swap.

    The Docker daemon must run on this host, because the members' memory is read from `/proc`.
    """

    def __init__(self, size: int, directory: Path, extra: tuple[str, ...], limit_bytes: int) -> None:
        super().__init__(size, directory, extra=extra)
        self._limit_bytes = limit_bytes
        self._image = ""
        self._containers: dict[str, ContainerMember] = {}

    def __enter__(self) -> Cluster:
        self._image = import_empty_image()
        super().__enter__()
        try:
            if (found := set(self._metric_values("raftkv_memory_limit_bytes"))) != {self._limit_bytes}:
                raise RuntimeError(f"the members detect memory limits of {found} bytes instead of {self._limit_bytes}")
        except BaseException:
            self.__exit__()
            raise
        return self

    def _command(self, member: Member) -> list[str]:
        return [*self._containers[member.name].command_prefix(), *super()._command(member)]

    def start(self, member: Member) -> None:
        """Starts the member in a new container, and waits until its process exists."""
        limits = (f"--memory={self._limit_bytes}", f"--memory-swap={self._limit_bytes}")
        container = self._containers[member.name] = ContainerMember(
            member.name, member.directory, member.client_port, member.peer_port, image=self._image, limits=limits
        )
        super().start(member)
        assert member.process is not None
        deadline = time.monotonic() + DOCKER_SECONDS
        while not (pid := int(docker("inspect", "--format={{.State.Pid}}", container.container).stdout.strip() or 0)):
            if member.process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"the container of member {member.name} did not start:\n{member.log_tail()}")
            time.sleep(0.05)
        member.contained_pid = pid

    def kill(self, member: Member) -> None:
        """Kills the member's container. `docker run` forwards SIGTERM, but it cannot forward SIGKILL."""
        assert member.process is not None
        docker("kill", self._containers[member.name].container)
        member.process.wait(DOCKER_SECONDS)

    def _clean(self) -> None:
        for container in self._containers.values():
            docker("rm", "--force", container.container)
        docker("image", "rm", "--force", self._image)
        super()._clean()
