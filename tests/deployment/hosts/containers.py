"""Containers of a minimal Debian that share one checkout, so that it is built only once."""

from __future__ import annotations

import os
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

USER = "newcomer"
CHECKOUT = f"/home/{USER}/My Projects/{'longer-than-the-path-of-a-unix-socket-' * 3}may-be/raftkv"
SHARED = f"raftkv-fresh-{os.getpid()}"
"""The name of the volume with the checkout, and of the image with the README's prerequisites."""
_LIFETIME_SECONDS = 7200
"""A container exits after this time, which bounds every command in it."""


@dataclass(frozen=True)
class Machine:
    """A running container, and the user who works in it."""

    container: str
    user: str

    def shell(self, script: str, user: str = "") -> list[str]:
        """Returns the command that runs a script in the checkout."""
        options = ("--interactive", f"--user={user or self.user}", f"--env=HOME=/home/{USER}")
        return ["docker", "exec", *options, self.container, "bash", "-ec", f"cd {shlex.quote(CHECKOUT)}\n{script}"]

    def run(self, script: str, user: str = "", stdin: bytes = b"") -> None:
        subprocess.run(self.shell(script, user), input=stdin, check=True)

    def output(self, script: str, stdin: str = "") -> str:
        return subprocess.check_output(self.shell(script), input=stdin, text=True)


@contextmanager
def container(*options: str, user: str = USER, image: str = "") -> Iterator[Machine]:
    """Runs a container with Docker's defaults: no init process, no IPv6 network and 64 MiB of /dev/shm."""
    checkout = (f"--volume={SHARED}:/home", f"--workdir={CHECKOUT}")
    command = ["docker", "run", "--detach", "--pull=never", *checkout, *options, image or SHARED]
    name = subprocess.check_output([*command, "sleep", str(_LIFETIME_SECONDS)], text=True).strip()
    try:
        machine = Machine(name, user)
        machine.run(f"id {USER} &>/dev/null || useradd {USER}; chown -R {user}: /home/{USER}", "root")
        yield machine
    finally:
        subprocess.run(["docker", "rm", "--force", name], stdout=subprocess.DEVNULL, check=False)


def delete_shared() -> None:
    for kind in ("volume", "image"):
        subprocess.run(["docker", kind, "rm", "--force", SHARED], capture_output=True, check=False)
