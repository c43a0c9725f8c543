"""Runs a whole playground without the operator, and drives it with kubectl."""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.polling import wait_until
from tools import PackageUnavailable, binaries

APP = Path(__file__).with_name("app.py")
TIMEOUT_SECONDS = 60.0
"""Timeout for every wait. It is generous, because the machine may be busy."""


def eventually(what: str, check: Callable[[], Any]) -> Any:
    """Retries ``check`` after an exception or a false value, and returns its first true value."""
    errors = (AssertionError, LookupError, OSError, subprocess.CalledProcessError)
    return wait_until(
        what, check, TIMEOUT_SECONDS, interval_seconds=0.1, retry_on=errors, failure=pytest.fail.Exception
    )


def fetch(url: str) -> str:
    with urllib.request.urlopen(url, timeout=5) as answer:
        text: str = answer.read().decode()
        return text


class Playground:
    """One ``raftkv playground up`` in a process of its own."""

    def __init__(self, directory: Path, *options: str) -> None:
        if binaries.KUBECTL.find() is None:
            raise PackageUnavailable(binaries.KUBECTL.skip_reason)
        binaries.control_plane()
        self.directory = directory
        self.output = directory / "up.log"
        self.kubeconfig = directory / "kubeconfig"
        ready = directory / "ready"
        self.state: Path | None = None
        app = shlex.join([sys.executable, str(APP)])
        argv = [sys.executable, "-m", "raftkv_playground.cli", "up", "--no-operator"]
        argv += [f"--kubeconfig={self.kubeconfig}", f"--ready-file={ready}", f"--image=app={app}"]
        argv += ["--restart-backoff=0.2", "--restart-backoff-limit=1", *options]
        with self.output.open("w") as output:
            self.process = subprocess.Popen(argv, stdout=output, stderr=output, start_new_session=True)
        eventually("the start", lambda: ready.exists() or self.process.poll() is not None)
        assert self.process.poll() is None, self.output.read_text()
        first = self.output.read_text().splitlines()[0]
        self.state = Path(first.split("state directory: ")[1])

    def kubectl(self, *args: str, input: str | None = None, check: bool = True) -> str:
        env = {**os.environ, "KUBECONFIG": str(self.kubeconfig), "HOME": str(self.directory)}
        done = subprocess.run(
            ["kubectl", *args], env=env, input=input, capture_output=True, text=True, timeout=90, check=False
        )
        if check and done.returncode:
            raise AssertionError(f"kubectl {' '.join(args)}: {done.stdout}{done.stderr}")
        return done.stdout + ("" if check else done.stderr)

    def apply(self, *objects: dict[str, Any]) -> None:
        self.kubectl("apply", "-f", "-", input=yaml.safe_dump_all(objects))

    def get(self, *args: str) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(self.kubectl("get", *args, "-o", "json"))
        return found

    def pid_of(self, pod: str) -> int:
        """Returns the process ID of a pod's first container."""
        return int(self.get("pod", pod)["status"]["containerStatuses"][0]["containerID"].removeprefix("process://"))

    def marked_pids(self) -> list[int]:
        """Returns the IDs of all processes with this playground's marker, including the API server."""
        from raftkv_playground.janitor import MARKER, marked_pids

        assert self.state is not None
        pid = int((self.state / "pids" / "apiserver").read_text())
        variables = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
        marker = next(v for v in variables if v.startswith(f"{MARKER}=".encode())).decode().partition("=")[2]
        self.marker = marker
        return marked_pids(marker)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGINT)
            assert self.process.wait(60) == 0, self.output.read_text()
