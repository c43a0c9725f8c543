"""Runs the manual's commands as a user's shell would."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from tests.chart.helm import program as helm_program
from tests.deployment.cluster.hosts import ROOT
from tests.deployment.e2e.kube import ScenarioError

_COMMAND_SECONDS = 600


def shell(command: str, placeholders: Mapping[str, str] | None = None) -> str:
    """Runs a command from the repository's root, with its placeholders replaced. Returns its output."""
    for placeholder, value in (placeholders or {}).items():
        assert placeholder in command, f"{command!r} no longer has {placeholder!r}"
        command = command.replace(placeholder, value)
    path = os.pathsep.join((str(Path(sys.executable).parent), str(Path(helm_program()).parent), os.environ["PATH"]))
    done = subprocess.run(
        ["bash", "-e", "-c", command],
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
