"""Runs a command in its own network namespace, in which several hosts' addresses are local to this machine.

    python -m tests.interop.control_plane.isolated COMMAND [ARGUMENT ...]

kubeadm rejects loopback addresses, and its ports are fixed. In this namespace, the hosts' addresses need no setup and
all ports are free. Nothing outside is reachable, so the tests' downloads happen first. No privileges are required.
"""

from __future__ import annotations

import os
import sys

from tests.interop.control_plane.control_plane import programs

_HOST_NETWORK = "10.77.0.0/20"
_INSIDE = "TEST_ISOLATED"
_SET_UP = f'ip link set lo up && ip route add local {_HOST_NETWORK} dev lo && exec "$@"'


def isolated() -> bool:
    """Whether this process is in such a namespace."""
    return os.environ.get(_INSIDE) == "yes"


def isolate(command: list[str]) -> None:
    """Downloads the prerequisites, then replaces this process with the command in a new namespace."""
    programs()
    line = ["unshare", "--map-root-user", "--net", "sh", "-c", _SET_UP, "sh", *command]
    os.execvpe(line[0], line, {**os.environ, _INSIDE: "yes"})


if __name__ == "__main__":
    isolate(sys.argv[1:])
