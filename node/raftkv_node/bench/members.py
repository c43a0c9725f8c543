"""Launches members as local processes that listen only on loopback. The tests' clusters build on `MemberProcess`."""

from __future__ import annotations

import ctypes
import http.client
import os
import re
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

HOST: Final = "127.0.0.1"
RAFTKV: Final = (sys.executable, "-P", "-m", "raftkv_node.cli")
"""The ``raftkv`` command of this installation, which need not be on the PATH."""
MEMBER: Final = (*RAFTKV, "node")
_START_SECONDS: Final = 180.0
_EXIT_SECONDS: Final = 60.0
_REQUEST_SECONDS: Final = 5.0
_POLL_SECONDS: Final = 0.1
_QUOTED_LOG_LINES: Final = 3
_PR_SET_PDEATHSIG: Final = 1


class MemberError(Exception):
    """A local member has exited or does not serve."""


@dataclass
class MemberProcess:
    """One member's process. After it exits, it can be restarted with the same directories and ports."""

    name: str
    folder: Path
    client_port: int
    peer_port: int
    arguments: list[str] = field(default_factory=list)
    process: subprocess.Popen[bytes] | None = field(default=None, kw_only=True)
    tls_context: ssl.SSLContext | None = field(default=None, kw_only=True)
    """If set, the member's URLs use https, and `get` connects with this context."""

    def _url(self, address: str) -> str:
        return f"{'https' if self.tls_context else 'http'}://{address}"

    @property
    def endpoint(self) -> str:
        return f"{HOST}:{self.client_port}"

    @property
    def peer_url(self) -> str:
        return self._url(f"{HOST}:{self.peer_port}")

    @property
    def data_dir(self) -> Path:
        return self.folder / "data"

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def member_flags(self) -> list[str]:
        """Returns the flags for the member's name, directory and URLs, followed by `arguments`."""
        client = self._url(f"{HOST}:{self.client_port}")
        return [
            *("--name", self.name, "--data-dir", str(self.data_dir)),
            *("--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", self.peer_url),
            *self.arguments,
        ]

    def launch(self, command: Sequence[str], variables: dict[str, str], **popen_options: Any) -> None:
        """Starts the process. Its output is appended to ``log`` in its directory."""
        self.folder.mkdir(parents=True, exist_ok=True)
        # These variables may name the files and addresses of a real member.
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD_", "RAFTKV_"))}
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(
                command, stdout=log, stderr=log, stdin=subprocess.DEVNULL, env=environment | variables, **popen_options
            )

    def log_text(self) -> str:
        return (self.folder / "log").read_text(errors="replace")

    def error(self, problem: str) -> MemberError:
        """Returns an error that quotes the end of the member's log."""
        lines = self.log_text().splitlines()[-_QUOTED_LOG_LINES:]
        return MemberError("\n  ".join([f"the local member {self.name} {problem}", *lines]))

    def signal(self, number: int) -> None:
        """Sends a signal to the process, if it runs."""
        if self.process is not None and self.running:
            self.process.send_signal(number)

    def wait(self, seconds: float = _EXIT_SECONDS) -> int:
        """Waits for the process to exit and returns the exit code."""
        assert self.process is not None
        return self.process.wait(seconds)

    def get(self, path: str) -> tuple[int, str]:
        """Sends an HTTP GET to the client port. Returns the status and body, or (0, "") if there is no response."""
        connection = (
            http.client.HTTPSConnection(self.endpoint, timeout=_REQUEST_SECONDS, context=self.tls_context)
            if self.tls_context
            else http.client.HTTPConnection(self.endpoint, timeout=_REQUEST_SECONDS)
        )
        try:
            with closing(connection):
                connection.request("GET", path, headers={"Connection": "close"})
                response = connection.getresponse()
                return response.status, response.read().decode()
        except (OSError, http.client.HTTPException):  # The latter reports a response that was cut off.
            return 0, ""

    def samples(self) -> dict[str, float]:
        """Returns the member's metrics. A key is a name with its labels."""
        status, page = self.get("/metrics")
        if status != http.client.OK:
            raise self.error("does not serve its metrics")
        return {name: float(value) for name, value in re.findall(r"^(\w.*) (\S+)$", page, re.MULTILINE)}

    def leads(self) -> bool:
        """Returns whether the member reports that it is the leader."""
        return "\netcd_server_is_leader 1" in self.get("/metrics")[1]


def define_cluster(root: Path, size: int) -> list[MemberProcess]:
    """Returns the members of a new cluster, with free ports and with directories under `root`."""
    with ExitStack() as stack:
        ports = [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(2 * size)]
    members = [MemberProcess(f"n{n}", root / f"n{n}", ports.pop(), ports.pop()) for n in range(1, size + 1)]
    for member in members:
        member.arguments += ["--initial-cluster", ",".join(f"{one.name}={one.peer_url}" for one in members)]
    return members


@contextmanager
def running(members: Sequence[MemberProcess], command: Sequence[str] = MEMBER) -> Iterator[None]:
    """Starts the members, and kills them on exit. The kernel kills them if this process is killed."""
    exit_with_parent = partial(ctypes.CDLL(None).prctl, _PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    try:
        for member in members:
            # A separate process group keeps Ctrl-C from the members, which would fail the calls in flight.
            member.launch([*command, *member.member_flags()], {}, process_group=0, preexec_fn=exit_with_parent)
        yield
    finally:
        for member in members:
            member.signal(signal.SIGKILL)
        for member in members:
            if member.running:
                member.wait()


def wait_for_leader(members: Sequence[MemberProcess]) -> MemberProcess:
    """Waits until every member serves a linearizable read, and returns the leader. Raises `MemberError`."""
    deadline = time.monotonic() + _START_SECONDS
    while True:
        if exited := next((one for one in members if not one.running), None):
            raise exited.error(f"has exited with code {exited.wait()}")
        unhealthy = next((one for one in members if one.get("/health")[0] != http.client.OK), None)
        if unhealthy is None and (leader := next((one for one in members if one.leads()), None)):
            return leader
        if time.monotonic() > deadline:
            raise (unhealthy or members[0]).error(f"does not serve after {_START_SECONDS:.0f} s")
        time.sleep(_POLL_SECONDS)
