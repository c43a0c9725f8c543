"""Follows the README in a container."""

from __future__ import annotations

import re
import subprocess

import yaml

from tests.deployment.hosts.containers import Machine
from tools import ROOT

_README = (ROOT / "README.md").read_text()
_WAIT = "kubectl wait --timeout=5m"


def install_prerequisites(machine: Machine) -> None:
    """Installs make, and runs the install command that both make targets must then print."""
    sudo = 'sudo() { DEBIAN_FRONTEND=noninteractive "$@" -qq --no-install-recommends >/dev/null; }'
    machine.run(f"{sudo}; sudo apt-get update; sudo apt-get install make", "root")
    commands = set()
    for target in ("up", "test"):
        refusal = subprocess.run(machine.shell(f"make {target}"), input="", capture_output=True, text=True, check=False)
        printed = re.findall(r"^ +(sudo .*)$", refusal.stderr, re.MULTILINE)
        assert refusal.returncode and len(printed) == 1, refusal
        commands.add(printed[0])
    (command,) = commands
    assert command in _README.replace(" make ", " "), f"the README lacks: {command}"
    print(command, flush=True)
    machine.run(f"{sudo}; {command}", "root")


def run_example(machine: Machine) -> str:
    """Runs `make up`, the README's commands and its manifest. Returns the durability level of the latter cluster."""
    command = machine.shell("echo $$ >~/up.pid; exec make up")
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as up:
        for line in up.stdout or ():
            print(line, end="", flush=True)
            if "Press Ctrl-C to stop" in line:
                break
        else:
            raise AssertionError("make up exited before the cluster was ready")
        try:
            _put_get_and_scale(machine)
            return _apply_manifest(machine)
        finally:
            machine.run("kill -INT -- -$(cat ~/up.pid)")  # Ctrl-C signals the whole process group.
            up.communicate()


def _put_get_and_scale(machine: Machine) -> None:
    (example,) = re.findall(r"```console\n(\$ source build/env.*?)```", _README, re.DOTALL)
    commands = re.findall(r"^\$ (.*)", example, re.MULTILINE)
    commands.append(f"{_WAIT} --for=jsonpath={{.status.readyReplicas}}=5 rkv/demo")
    output = machine.output("\n".join(commands))
    print(output, flush=True)
    assert "OK\nhello\nworld\n" in output, "the README's example did not read its key"


def _apply_manifest(machine: Machine) -> str:
    manifest = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", _README, re.DOTALL)[0])
    script = f"""source build/env
        kubectl create namespace readme
        kubectl apply -n readme -f -
        {_WAIT} -n readme --for=condition=Ready rkv/demo
        kubectl get -n readme rkv/demo -o json"""
    return re.findall(r"Durability level: (\w+)", machine.output(script, yaml.safe_dump(manifest)))[0]
