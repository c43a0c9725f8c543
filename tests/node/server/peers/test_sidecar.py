"""Members behind proxies, which can reset the connections of a living leader or accept those of a dead one."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import cached_property
from pathlib import Path

import pytest

from tests.support.client.service import Service
from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, NodeProcess, cluster

pytestmark = pytest.mark.slow


class Sidecar(Service):
    """Keeps a new connection open even if the member does not listen."""

    def __init__(self, member: str) -> None:
        self._held: list[socket.socket] = []
        super().__init__(member)

    def _accept(self) -> None:
        try:
            super()._accept()
        except OSError:
            self._held.append(self.connections.popitem()[0])

    def reset(self) -> None:
        while self._held:
            self._held.pop().close()
        for connection in list(self.connections):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


class ProxiedMember(NodeProcess):
    @cached_property
    def sidecar(self) -> Sidecar:
        return Sidecar(f"127.0.0.1:{self.peer_port}")

    @property
    def peer_url(self) -> str:
        return f"http://{self.sidecar.endpoint}"

    def member_flags(self) -> list[str]:
        flags = super().member_flags()
        flags[flags.index("--listen-peer-urls") + 1] = f"http://{self.sidecar.default}"
        return flags


@pytest.fixture
def members(tmp_path: Path) -> Iterator[Cluster]:
    with ExitStack() as sidecars, cluster(tmp_path, 3, "disk", make=ProxiedMember) as started:
        for member in started.members:
            sidecars.callback(member.sidecar.close)
            member.sidecar.reset()  # Some connections were accepted before their member listened.
        started.wait_healthy()
        yield started


def test_resetting_all_peer_connections_causes_no_election(members: Cluster) -> None:
    def links_up() -> list[int]:
        return [member.log_text().count("peer link is up") for member in members.members]

    wait_until("all links", lambda: all(len(member.sidecar.connections) == 2 for member in members.members))
    term = members.leader().describe().term
    for _ in range(10):
        before = links_up()
        for member in members.members:
            member.sidecar.reset()
        wait_until("new links", lambda: all(now >= then + 2 for now, then in zip(links_up(), before, strict=True)))  # noqa: B023
        members.wait_healthy()
    assert members.leader().describe().term == term


def test_a_dead_leader_whose_proxy_accepts_connections_is_replaced_in_one_term(members: Cluster) -> None:
    leader = members.leader()
    term = leader.describe().term
    leader.kill()
    assert members.leader().describe().term == term + 1
