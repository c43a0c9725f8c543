"""Runs the commands that a refusal or a page prints, as a user would paste them."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from tests.chart.helm import program
from tests.deployment.e2e.kube import ROOT, START_SECONDS, Kubectl


def paste(kubectl: Kubectl, commands: str, *, refused: bool = False, helm: Path | None = None, cwd: Path = ROOT) -> str:
    """Runs commands in a shell and returns their output. They must fail if ``refused``, and otherwise succeed."""
    environment = {
        **os.environ,
        "KUBECONFIG": str(kubectl.kubeconfig),
        "HELM_NAMESPACE": kubectl.namespace,
        "PATH": f"{Path(helm or program()).parent}:{os.environ['PATH']}" if "helm" in commands else os.environ["PATH"],
    }
    done = subprocess.run(
        ["sh", "-c", commands],
        env=environment,
        cwd=cwd,
        capture_output=True,
        text=True,
        timeout=START_SECONDS,
        check=False,
    )
    output = done.stdout + done.stderr
    assert bool(done.returncode) == refused, f"{commands}\n{output}"
    return output


def advised(message: str, about: str = "") -> str:
    """Returns the commands at the end of the first line that contains ``about``."""
    line = next(line for line in message.splitlines() if about in line and "run: " in line)
    return line.partition("run: ")[2]
