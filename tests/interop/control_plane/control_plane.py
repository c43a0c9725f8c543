"""A real Kubernetes control plane on any etcd-compatible store, as processes on free loopback ports."""

from __future__ import annotations

import itertools
import json
import signal
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml

from tests.deployment.e2e.kube import Kubectl
from tests.support.engine.certificates import CertificateAuthority
from tests.support.machine import free_ports
from tools.conda import installed

PACKAGE = "kubernetes-server=1.34"
START_SECONDS = 120.0
"""Timeout for every wait, long enough for a small and busy machine."""
EVENT_SECONDS = 15
COMPACTION_SECONDS = 5
SERVICE_NETWORK = "10.96.0.0/16"
_TOKENS = {"admin": "system:masters", "kubelet": "system:masters"}
"""The group of each user. A user's token is the user's name."""


def programs() -> Path:
    """Returns the directory of the control plane's binaries. Raises `PackageUnavailable`."""
    return installed(PACKAGE)


class Process:
    """A process with a log file, which a test can start and stop repeatedly."""

    def __init__(self, name: str, folder: Path, arguments: Sequence[str]) -> None:
        self.log = folder / f"{name}.log"
        self.command = [str(programs() / name), *arguments]
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Starts the process and appends its output to the log."""
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(self.command, stdout=log, stderr=log, stdin=subprocess.DEVNULL)

    def end(self, number: int = signal.SIGTERM) -> None:
        """Stops the process if it is running."""
        if self._process is None:
            return
        self._process.send_signal(number)
        try:
            self._process.wait(30)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._process = None

    def kill(self) -> None:
        """Kills the process with SIGKILL."""
        self.end(signal.SIGKILL)

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def check_running(self) -> None:
        """Raises an AssertionError with the end of the log if the process has exited."""
        assert self.is_running, f"{self.log.stem} has ended:\n{self.log.read_text()[-3000:]}"


class ApiServer(Process):
    """kube-apiserver. `kubectl` has administrator credentials."""

    def __init__(self, folder: Path, endpoints: Sequence[str], extra: Sequence[str] = ()) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        authority = CertificateAuthority(folder)
        serving, signing = authority.pair("kube-apiserver"), authority.pair("service-accounts")
        (port,) = free_ports(1)
        self.url = f"https://127.0.0.1:{port}"
        self.authority, self.signing_key = Path(authority.file), Path(signing.key)
        tokens = folder / "tokens.csv"
        tokens.write_text("".join(f"{name},{name},{name},{group}\n" for name, group in _TOKENS.items()))
        tokens.chmod(0o600)
        urls = [endpoint if "://" in endpoint else f"http://{endpoint}" for endpoint in endpoints]
        super().__init__(
            "kube-apiserver",
            folder,
            [
                f"--etcd-servers={','.join(urls)}",
                *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", f"--secure-port={port}"),
                f"--tls-cert-file={serving.cert}",
                f"--tls-private-key-file={serving.key}",
                f"--service-account-signing-key-file={signing.key}",
                f"--service-account-key-file={signing.cert}",
                "--service-account-issuer=https://kubernetes.default.svc",
                f"--service-cluster-ip-range={SERVICE_NETWORK}",
                f"--token-auth-file={tokens}",
                "--authorization-mode=RBAC",
                "--endpoint-reconciler-type=none",  # it rejects a loopback address for the Service `kubernetes`
                "--allow-privileged",
                *extra,
            ],
        )
        self.kubectl = Kubectl(self.kubeconfig("admin"))

    def kubeconfig(self, user: str) -> Path:
        """Writes a kubeconfig for a user and returns its path."""
        path = self.log.parent / f"{user}.kubeconfig"
        one = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "it",
            "contexts": [{"name": "it", "context": {"cluster": "it", "user": user}}],
            "clusters": [{"name": "it", "cluster": {"server": self.url, "certificate-authority": str(self.authority)}}],
            "users": [{"name": user, "user": {"token": user}}],
        }
        path.write_text(yaml.safe_dump(one))
        path.chmod(0o600)
        return path

    def in_namespace(self, name: str) -> Kubectl:
        """Returns the administrator's kubectl for another namespace."""
        return Kubectl(self.kubectl.kubeconfig, name)

    def call(self, method: str, path: str, body: object = None, patch: str = "merge") -> tuple[int, Any]:
        """Sends a request and returns the status and body. Avoids kubectl, which costs 0.1 s of CPU time per call."""
        kind = "application/json" if method != "PATCH" else f"application/{patch}-patch+json"
        headers = {"Authorization": "Bearer admin", "Content-Type": kind}
        context = ssl.create_default_context(cafile=str(self.authority))
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=START_SECONDS, context=context) as answer:
                return answer.status, json.loads(answer.read())
        except urllib.error.HTTPError as error:
            text = error.read().decode()
            return error.code, json.loads(text) if text.startswith("{") else text

    def watched(self, path: str, count: int) -> list[Any]:
        """Returns the first `count` events of a watch."""
        context = ssl.create_default_context(cafile=str(self.authority))
        request = urllib.request.Request(self.url + path, headers={"Authorization": "Bearer admin"})
        with urllib.request.urlopen(request, timeout=START_SECONDS, context=context) as answer:
            return [json.loads(line) for line in itertools.islice(answer, count)]

    def wait_ready(self) -> None:
        """Waits until `/readyz`, which includes the store's health, succeeds."""
        deadline = time.monotonic() + START_SECONDS
        while self.kubectl.run("get", "--raw", "/readyz", check=False) != "ok":
            self.check_running()
            assert time.monotonic() < deadline, f"not ready:\n{self.log.read_text()[-3000:]}"
            time.sleep(0.2)

    def store_errors(self) -> list[str]:
        """Returns the log lines that contain errors from the store."""
        return [line for line in self.log.read_text().splitlines() if "etcdserver: " in line]


@contextmanager
def running(*processes: Process) -> Iterator[None]:
    """Starts the processes, and always stops them in reverse order."""
    try:
        for process in processes:
            process.start()
        yield
    finally:
        for process in reversed(processes):
            process.end()
