"""Runs the commands of the test jobs in `.github/workflows/ci.yaml` in a container, as a hosted runner would."""

from __future__ import annotations

import shlex
import subprocess

import yaml

from tests.deployment.hosts.containers import Machine
from tools import ROOT

_WORKFLOW = yaml.safe_load((ROOT / ".github/workflows/ci.yaml").read_text())
(_JOB,) = _WORKFLOW["jobs"].values()
_CLONE = "/var/tmp/runner"
RUNNER_PYTHON = {"ubuntu-24.04": "3.12"}[_JOB["runs-on"]]


def run_jobs(machine: Machine, python: str) -> None:
    """Runs every job of the matrix in one clone of HEAD, and then reports all failed jobs.

    The remount is omitted, so that the tests also pass where a runner cannot provide barriers.
    """
    steps = [step["run"] for step in _JOB["steps"] if "run" in step]
    install, make = (step for step in steps if "remount" not in step)
    machine.run(f'sudo() {{ "$@" --no-install-recommends >/dev/null; }}; {install} git', "root")
    history = subprocess.check_output(["git", "bundle", "create", "--quiet", "-", "HEAD"], cwd=ROOT)
    machine.run(f"cat >{_CLONE}.bundle; git clone --quiet {_CLONE}.bundle {_CLONE}", stdin=history)
    variables = {**_WORKFLOW["env"], "CI": "true", "PYTHON": python}
    prologue = f"cd {_CLONE}; export {shlex.join(f'{name}={value}' for name, value in variables.items())}"
    failed = []
    for targets in _JOB["strategy"]["matrix"]["targets"]:
        command = make.replace("${{ matrix.targets }}", targets)
        print(f"\n$ {command}", flush=True)
        if subprocess.run(machine.shell(f"{prologue}; {command}"), stdin=subprocess.DEVNULL, check=False).returncode:
            failed.append(command)
    assert not failed, failed
