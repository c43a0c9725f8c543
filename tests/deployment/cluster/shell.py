"""Runs the manual's commands as a user's shell would. That user has the kubectl plugin, but no `raftkv`."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from tests.chart.helm import program as helm_program
from tests.deployment.cluster.hosts import ROOT
from tests.deployment.e2e.kube import Kubectl, ScenarioError
from tests.support import procedures

_COMMAND_SECONDS = 600
_EXECUTABLES = {
    "kubectl-raftkv": f"#!/bin/sh\nexec '{sys.executable}' -c "
    "'import sys; from raftkv_operator.kubectl.main import main; sys.exit(main())' \"$@\"\n",
    "raftkv": "#!/bin/sh\necho 'A workstation has no raftkv. Use the toolbox.' >&2; exit 127\n",
}


@cache
def _executables() -> tempfile.TemporaryDirectory[str]:
    """Returns a directory for the front of PATH, which is deleted when the process exits."""
    directory = tempfile.TemporaryDirectory(dir=ROOT / "build")
    for name, script in _EXECUTABLES.items():
        Path(directory.name, name).write_text(script)
        Path(directory.name, name).chmod(0o755)
    return directory


def shell(command: str, placeholders: Mapping[str, str] | None = None, *, setup: str = "") -> str:
    """Runs `setup` and then a command from the repository's root, and returns the output.

    Placeholders are replaced only in the command, because a temporary path in `setup` may contain one.
    """
    for placeholder, value in (placeholders or {}).items():
        assert placeholder in command, f"{command!r} no longer has {placeholder!r}"
        command = command.replace(placeholder, value)
    path = os.pathsep.join((_executables().name, str(Path(helm_program()).parent), os.environ["PATH"]))
    done = subprocess.run(
        ["bash", "-e", "-c", f"{setup}\n{command}"],
        cwd=ROOT,
        env={**os.environ, "PATH": path},
        capture_output=True,
        text=True,
        timeout=_COMMAND_SECONDS,
        check=False,
    )
    if done.returncode != 0:
        raise ScenarioError(f"{command} failed ({done.returncode}):\n{done.stdout}{done.stderr}")
    return done.stdout


class Workstation:
    """A directory with a kubeconfig whose default namespace is that of the test."""

    def __init__(self, kubectl: Kubectl, directory: Path) -> None:
        self._kubeconfig = shutil.copy(kubectl.kubeconfig, directory / "kubeconfig")
        self._setup = f"cd {directory}; export KUBECONFIG={self._kubeconfig} HOME={directory}"
        self._prelude: list[str] = []
        self.run(f"kubectl config set-context --current --namespace={kubectl.namespace}")

    def run(self, command: str, placeholders: dict[str, str] | None = None) -> str:
        if command.startswith(procedures.TOOLBOX_PROMPT):
            open_shell = procedures.USE_TOOLBOX.steps()[2].replace(" -it ", " ")
            command = f"{open_shell} -c {shlex.quote(command.removeprefix(procedures.TOOLBOX_PROMPT))}"
        return shell("; ".join([*self._prelude, command]), placeholders, setup=self._setup)

    @contextmanager
    def toolbox(self, create: str = "") -> Iterator[None]:
        """Runs the toolbox pod during the block. `create` replaces the default command that creates it."""
        default, wait, *_, delete = procedures.USE_TOOLBOX.steps()
        self.run(create or default)
        try:
            self.run(wait)
            yield
        finally:
            self.run(delete)

    @contextmanager
    def forwarding(self, command: str) -> Iterator[None]:
        arguments = [*shlex.split(command.removesuffix("&")), f"--kubeconfig={self._kubeconfig}"]
        (local_port,) = re.findall(r" (\d+)", command)
        with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as process:
            try:
                assert f"Forwarding from 127.0.0.1:{local_port} " in process.stdout.readline()
                yield
            finally:
                process.terminate()

    @contextmanager
    def connected_to(self, pod: str) -> Iterator[None]:
        forward, log_in = procedures.CONNECT_FROM_WORKSTATION.steps()
        self._prelude.append(log_in)
        try:
            with self.forwarding(forward.replace("demo-1-0", pod)):
                yield
        finally:
            self._prelude.pop()
