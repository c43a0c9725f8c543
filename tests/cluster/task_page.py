"""Reads docs/tasks.md and runs its commands as a user's shell would."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Mapping
from pathlib import Path

from tests.chart.helm import program as helm_program
from tests.cluster.hosts import ROOT
from tests.e2e.kube import ScenarioError

_COMMAND_SECONDS = 600


def sections() -> dict[int, str]:
    """The text of each task by its number."""
    parts = re.split(r"^## (\d+)\. .*$", (ROOT / "docs" / "tasks.md").read_text(), flags=re.MULTILINE)
    return {int(number): text for number, text in zip(parts[1::2], parts[2::2], strict=True)}


def commands(task: int) -> list[str]:
    """The commands of a task's console blocks."""
    return re.findall(r"^ *\$ (.+)$", sections()[task].replace("\\\n", ""), flags=re.MULTILINE)


def inline(task: int, beginning: str) -> str:
    """The only code span of a task that has this beginning."""
    (found,) = set(re.findall(rf"`({re.escape(beginning)}[^`\n]*)`", sections()[task]))
    return found


def manifest(task: int) -> str:
    """The only YAML block of a task."""
    (found,) = re.findall(r"```yaml\n(.*?)```", sections()[task], flags=re.DOTALL)
    return textwrap.dedent(found)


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
