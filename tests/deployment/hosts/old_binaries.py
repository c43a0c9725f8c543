"""Old versions of the external binaries, as a developer's machine or a hosted runner has them on PATH."""

from __future__ import annotations

from tests.deployment.hosts.containers import Machine
from tools.conda import installed

VERSION_COMMANDS = {
    "kubernetes-helm=3.14": ("helm version",),
    "kubernetes-client=1.17": ("kubectl version --client",),
    "etcd=3.3": ("etcd --version", "etcdctl --version"),
    "go-nocgo=1.12": ("go version",),
}
"""For each package on conda-forge, the commands that print the versions of its binaries."""


def mounts() -> list[str]:
    """Returns the options that mount the packages into a container. Raises `PackageUnavailable`."""
    return [f"--volume={installed(package).parent}:/opt/old/{package}:ro" for package in VERSION_COMMANDS]


def put_on_path(machine: Machine) -> None:
    """Links the mounted binaries into `/usr/local/bin`, and checks that each of them runs."""
    for package, commands in VERSION_COMMANDS.items():
        for command in commands:
            machine.run(f"ln -s /opt/old/{package}/bin/{command.split()[0]} /usr/local/bin; {command}", "root")
    # conda-forge has no promtool. This one fails any test that uses it.
    machine.run("ln -s /bin/false /usr/local/bin/promtool", "root")
