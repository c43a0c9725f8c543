"""Runs a command in its own network namespace, in which the pod addresses are local to this machine.

    python -m tests.interop.control_plane.isolated COMMAND [ARGUMENT ...]

Kubernetes does not allow loopback addresses in Endpoints. In this namespace, pod addresses need no setup and all ports
are free. Nothing outside is reachable, so the tests' downloads happen first. No privileges are required.
"""

from __future__ import annotations

import os
import sys

from tests.chart import helm
from tests.interop.control_plane.control_plane import programs
from tests.support import steady_client
from tests.support.server.etcd_process import etcd_programs
from tools import PackageUnavailable
from tools.debian import unpacked

POD_NETWORK = "10.77.0.0/20"
_INSIDE = "TEST_ISOLATED"
_SET_UP = f'ip link set lo up && ip route add local {POD_NETWORK} dev lo && exec "$@"'


def isolated() -> bool:
    """Whether this process is in such a namespace."""
    return os.environ.get(_INSIDE) == "yes"


def isolate(command: list[str]) -> None:
    """Downloads the prerequisites, then replaces this process with the command in a new namespace."""
    programs()
    helm.program()
    try:
        etcd_programs()
        unpacked(("prometheus",))
        steady_client.binary()
    except PackageUnavailable as error:
        print(f"the tests that require etcd, Prometheus or Go cannot run: {error}", file=sys.stderr)
    line = ["unshare", "--map-root-user", "--net", "sh", "-c", _SET_UP, "sh", *command]
    os.execvpe(line[0], line, {**os.environ, _INSIDE: "yes"})


if __name__ == "__main__":
    isolate(sys.argv[1:])
