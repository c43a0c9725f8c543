"""Runs a command in a network namespace of its own, in which this machine answers on the addresses of pods.

    python -m tests.kubernetes.isolated COMMAND [ARGUMENT ...]

Endpoints must not be loopback addresses in Kubernetes. Here they need no setting up, all ports are free, and nothing
outside can be reached: what the tests fetch is fetched before. No rights are needed.
"""

from __future__ import annotations

import os
import sys

from tests.chart import helm
from tests.kubernetes.control_plane import programs
from tools.debian import PackageUnavailable, unpacked

POD_NETWORK = "10.77.0.0/20"
_INSIDE = "TEST_ISOLATED"
_SET_UP = f'ip link set lo up && ip route add local {POD_NETWORK} dev lo && exec "$@"'


def isolated() -> bool:
    """Whether this process is in such a namespace."""
    return os.environ.get(_INSIDE) == "yes"


def isolate(command: list[str]) -> None:
    """Becomes the command."""
    programs()
    helm.program()
    try:
        unpacked(("prometheus",))
    except PackageUnavailable as error:
        print(f"the dashboards are not tried: {error}", file=sys.stderr)
    line = ["unshare", "--map-root-user", "--net", "sh", "-c", _SET_UP, "sh", *command]
    os.execvpe(line[0], line, {**os.environ, _INSIDE: "yes"})


if __name__ == "__main__":
    isolate(sys.argv[1:])
