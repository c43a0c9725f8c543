"""Members that each have a network namespace, with one link to the clients and one to the other members.

The kernel slows, cuts and resets the peer connections, so both stores get the same faults and no proxy adds latency.
The calling process must have been started with `ISOLATED`, which requires no privileges.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.server.processes import NodeProcess

ISOLATED = ("unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--fork", "--kill-child")
"""A command prefix. The members, links and mounts disappear when the command exits."""
_SUBNETS = {"clients": "192.0.2", "peers": "198.51.100"}
ADDRESSES = [f"{subnet}.{number}" for subnet in _SUBNETS.values() for number in range(1, 6)]
"""The addresses of up to five members."""


def _run(command: str, *paths: Path) -> str:
    done = subprocess.run([*command.split(), *paths], capture_output=True, text=True, check=False, timeout=60)
    if done.returncode:
        raise RuntimeError(f"`{command}` failed: {done.stderr.strip()}")
    return done.stdout


def create_network() -> None:
    """Creates the bridges to which `Host.attach` connects."""
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if os.getpid() != 1 or _run("ip link show up"):
        raise RuntimeError("this process has no namespaces of its own; start it with hosts.ISOLATED")
    _run("mount -t tmpfs tmpfs /run")  # for `ip netns`
    _run("ip link set lo up")
    for bridge in _SUBNETS:
        _run(f"ip link add name {bridge} up type bridge")
    _run(f"ip address add {_SUBNETS['clients']}.254/24 dev clients")


@dataclass
class Host(NodeProcess):
    """A member in its own network namespace."""

    etcd: Path | None = None
    """The binary that runs instead of RaftKV."""

    def _address(self, network: str) -> str:
        return f"{_SUBNETS[network]}.{self.name.removeprefix('n')}"

    @property
    def endpoint(self) -> str:
        return f"{self._address('clients')}:{self.client_port}"

    @property
    def peer_url(self) -> str:
        return f"https://{self._address('peers')}:{self.peer_port}"

    def command(self) -> list[str]:
        urls = [f"--{kind}-client-urls=https://{self.endpoint}" for kind in ("listen", "advertise")]
        return [str(self.etcd), *self.member_flags(), *urls] if self.etcd else [*super().command(), *urls]

    def command_prefix(self) -> list[str]:
        return ["nsenter", f"--net=/run/netns/{self.name}"]

    def _inside(self, command: str) -> str:
        return _run(" ".join([*self.command_prefix(), command]))

    def attach(self) -> None:
        """Creates the namespace and its links."""
        _run(f"ip netns add {self.name}")
        self._inside("ip link set lo up")
        for net in _SUBNETS:
            _run(f"ip link add name {net}-{self.name} up master {net} type veth peer name {net} netns {self.name}")
            self._inside(f"ip address add {self._address(net)}/24 dev {net}")
            self._inside(f"ip link set dev {net} up")

    def mount_volume(self, size_bytes: int) -> None:
        """Puts the data directory on a tmpfs of its own."""
        self.data_dir.mkdir(parents=True)
        _run(f"mount -t tmpfs -o size={size_bytes},mode=700 tmpfs", self.data_dir)

    def listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((self._address("clients"), self.client_port)) == 0

    def limit_peer_link(self, megabits_per_second: int) -> None:
        """Limits the traffic from the other members."""
        _run(f"tc qdisc add dev peers-{self.name} root tbf rate {megabits_per_second}mbit burst 64kb latency 50ms")

    def cut_peer_link(self) -> None:
        """Drops all packets between this member and the others."""
        _run(f"ip link set dev peers-{self.name} nomaster")

    def reset_peer_connections(self) -> int:
        """Resets all connections to and from the other members, and returns their number."""
        return len(self._inside(f"ss -K -Htn state established dst {_SUBNETS['peers']}.0/24").splitlines())

    @contextmanager
    def unable_to_dial(self, other: Host) -> Iterator[None]:
        """Fails this member's attempts to connect to another. Connections in the opposite direction work."""
        rule = f"ipproto tcp dport {other.peer_port} prohibit"
        self._inside(f"ip rule add {rule}")
        yield
        self._inside(f"ip rule delete {rule}")

    def received_peer_bytes(self) -> int:
        (link,) = json.loads(self._inside("ip -json -statistics link show dev peers"))
        return int(link["stats64"]["rx"]["bytes"])
