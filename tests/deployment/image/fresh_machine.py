"""Follows the README on a fresh machine: `make test-fresh-machine`.

The machine is a container of a minimal Debian. An ordinary user unpacks `git archive HEAD` there. The only packages
that are added are make and those that `make up` asks for. The apt sources are then deleted, so that the tests find no
Debian mirror, as on other distributions.
"""

from __future__ import annotations

import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from tests.deployment.image.build import base_image, missing_prerequisite
from tools import EXIT_UNAVAILABLE, ROOT, PackageUnavailable

_USER = "newcomer"
_LIFETIME_SECONDS = 7200
"""The container exits after this time, which bounds every command in it."""


@dataclass(frozen=True)
class Machine:
    """A running container."""

    container: str

    def shell(self, script: str, user: str = _USER) -> list[str]:
        """Returns the command that runs a script in the user's home directory."""
        return ["docker", "exec", "--interactive", f"--user={user}", self.container, "bash", "-ec", f"cd; {script}"]

    def run(self, script: str, user: str = _USER, stdin: bytes = b"") -> None:
        subprocess.run(self.shell(script, user), input=stdin, check=True)


@contextmanager
def fresh_machine() -> Iterator[Machine]:
    options = ("--detach", "--rm", "--init", "--network=host", "--shm-size=4g", "--env=DEBIAN_FRONTEND=noninteractive")
    volumes = ("--volume=/home", "--volume=/tmp")  # The storage driver may use FUSE, which distorts the times.
    command = ["docker", "run", *options, *volumes, base_image(), "sleep", str(_LIFETIME_SECONDS)]
    machine = Machine(subprocess.check_output(command, text=True).strip())
    try:
        machine.run(f"useradd --create-home {_USER}; apt-get -qq update; apt-get -qq install make >/dev/null", "root")
        machine.run("tar -x", stdin=subprocess.check_output(["git", "archive", "--prefix=raftkv/", "HEAD"], cwd=ROOT))
        yield machine
    finally:
        subprocess.run(
            ["docker", "rm", "--force", "--volumes", machine.container], stdout=subprocess.DEVNULL, check=False
        )


def install_prerequisites(machine: Machine) -> None:
    """Runs the install command that both make targets must print."""
    commands = set()
    for target in ("up", "test"):
        refusal = subprocess.run(
            machine.shell(f"cd raftkv; make {target}"), input="", capture_output=True, text=True, check=False
        )
        printed = re.findall(r"^ +(sudo .*)$", refusal.stderr, re.MULTILINE)
        assert refusal.returncode and len(printed) == 1, refusal
        commands.add(printed[0])
    (command,) = commands
    assert command in (ROOT / "README.md").read_text().replace(" make ", " "), f"the README lacks: {command}"
    print(command, flush=True)
    machine.run(f'sudo() {{ "$@" -qq --no-install-recommends >/dev/null; }}; {command}', "root")
    machine.run("rm /etc/apt/sources.list", "root")


def run_example(machine: Machine) -> float:
    """Runs `make up` and the README's example. Returns the seconds until the cluster was ready."""
    (example,) = re.findall(r"```console\n(\$ source build/env.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    script = "\n".join(re.findall(r"^\$ (.*)", example, re.MULTILINE))
    started = time.monotonic()
    command = machine.shell("echo $$ >up.pid; cd raftkv; exec make up")
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as up:
        for line in up.stdout or ():
            print(line, end="", flush=True)
            if "Press Ctrl-C to stop" in line:
                break
        else:
            raise SystemExit("make up exited before the cluster was ready")
        seconds = time.monotonic() - started
        try:
            output = subprocess.check_output(machine.shell(f"cd raftkv\n{script}"), input="", text=True)
        finally:
            machine.run("kill -INT -- -$(cat up.pid)")  # Ctrl-C signals the whole process group.
            up.communicate()
    print(output, flush=True)
    assert "OK\nhello\nworld\n" in output, "the README's example did not read its key"
    return seconds


def main() -> int:
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))  # so that the container is deleted
    try:
        if missing := missing_prerequisite() if (ROOT / ".git").exists() else "this suite requires a git clone":
            raise PackageUnavailable(missing)
        with fresh_machine() as machine:
            install_prerequisites(machine)
            up_seconds = run_example(machine)
            started = time.monotonic()
            machine.run("cd raftkv; make test")
            print(f"make up took {up_seconds:.0f} s, and make test another {time.monotonic() - started:.0f} s")
    except PackageUnavailable as error:
        print(error, file=sys.stderr)
        return EXIT_UNAVAILABLE
    return 0


if __name__ == "__main__":
    sys.exit(main())
