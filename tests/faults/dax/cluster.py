"""Three members in the virtual machine, with log buffers on DAX and data on a disk that loses unflushed writes."""

from __future__ import annotations

import json
import shlex
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raftkv_node.pb import admin_pb2, admin_pb2_grpc

from tests.faults.dax.load import channel
from tests.faults.dax.machine import Machine

START_SECONDS = 240.0
"""Timeout for all members to serve after a boot, under emulation on a busy machine."""
#: The emulated machine is 10 to 20 times slower than the host, and three members share it.
_TIMING = ("--heartbeat-interval", "500", "--election-timeout", "5000")
RING_BYTES = 8 << 20
PYTHON = sys.executable
#: The `raftkv` command on the host.
RAFTKV = str(Path(sys.executable).with_name("raftkv"))
_HERE = Path(__file__).parent


@dataclass(frozen=True, slots=True)
class Recovery:
    """A member's report of its log recovery, from its start-up log."""

    row: int
    level: str
    medium: str
    generation: int
    replayed: int
    torn_tail_bytes: int


@dataclass
class Member:
    name: str
    client_port: int
    peer_port: int


@dataclass
class Cluster:
    """The members. `ring_root` is the guest directory of their log buffers."""

    machine: Machine
    members: list[Member]
    ring_root: str = "/run/pmem"
    minimum: str = "power"
    #: Flags that select the log buffer's medium.
    medium_flags: tuple[str, ...] = ()
    #: With a long interval, most acknowledged writes are only in the log buffers at a power cut. With a short interval,
    #: the cut interrupts disk writes.
    drain_interval: str = "2s"

    @property
    def ports(self) -> list[int]:
        return [member.client_port for member in self.members]

    def arguments(self, member: Member) -> list[str]:
        peers = ",".join(f"{one.name}=http://127.0.0.1:{one.peer_port}" for one in self.members)
        client, peer = f"http://127.0.0.1:{member.client_port}", f"http://127.0.0.1:{member.peer_port}"
        return [
            *("--name", member.name, "--data-dir", f"/run/disk/{member.name}"),
            *("--listen-client-urls", f"http://0.0.0.0:{member.client_port}", "--advertise-client-urls", client),
            *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", peers),
            *("--adr-path", f"{self.ring_root}/{member.name}", "--adr-size", str(RING_BYTES)),
            *("--adr-drain-interval", self.drain_interval, "--minimum-durability", self.minimum),
            *self.medium_flags,
            *("--log-format", "json", *_TIMING),
        ]

    def start(self, others: Mapping[str, list[str]] | None = None) -> None:
        """Starts all members and the named `raftkv` commands in `others`. Returns once their processes exist."""
        commands = {member.name: ["node", *self.arguments(member)] for member in self.members} | dict(others or {})
        lines = ["\t".join([f"/run/share/{name}.log", *arguments]) + "\n" for name, arguments in commands.items()]
        (self.machine.share / "commands").write_text("".join(lines))
        folders = " ".join(f"{self.ring_root}/{member.name}" for member in self.members)
        launch = f"{shlex.quote(PYTHON)} {shlex.quote(str(_HERE / 'guest_launcher.py'))} < commands"
        self.machine.check_output(f"busybox mkdir -p {folders} && {launch}", START_SECONDS)

    def output(self, name: str) -> str:
        """Returns the output of a member or another command in this boot."""
        path = self.machine.share / f"{name}.log"
        return path.read_text(errors="replace") if path.exists() else ""

    def exit_code(self, name: str) -> int | None:
        """Returns the exit code of a member or another command in this boot, or None if it has not exited."""
        path = self.machine.share / f"{name}.code"
        return int(path.read_text()) if path.exists() else None

    def wait_for(self, names: Sequence[str]) -> dict[str, int]:
        """Waits until the named members or commands have exited, and returns their exit codes."""
        deadline = time.monotonic() + START_SECONDS
        while True:
            codes = {name: code for name in names if (code := self.exit_code(name)) is not None}
            if len(codes) == len(names):
                return codes
            assert time.monotonic() < deadline, f"of {list(names)} only {codes} have ended\n{self.report()}"
            time.sleep(0.2)

    def wait(self) -> dict[str, int]:
        """Waits until each member serves a linearizable read or has exited. Returns the exit codes of the latter.

        Returns early if a majority has exited, because the others can then never serve.
        """
        deadline = time.monotonic() + START_SECONDS
        waiting, ended = list(self.members), {}
        while waiting:
            for member in list(waiting):
                code = self.exit_code(member.name)
                if code is not None:
                    ended[member.name] = code
                if code is not None or _healthy(member.client_port):
                    waiting.remove(member)
            if len(ended) * 2 > len(self.members):
                return ended
            if waiting and time.monotonic() > deadline:
                raise AssertionError(f"no answer from {waiting} in {START_SECONDS:.0f} s\n{self.report()}")
            time.sleep(0.2)
        return ended

    def recovery(self, member: Member) -> Recovery:
        """Returns the member's recovery report for this boot."""
        for line in self.output(member.name).splitlines():
            event: dict[str, Any] = json.loads(line) if line.startswith("{") else {}
            if event.get("event") == "recovered the log of this member":
                return Recovery(
                    event["row"],
                    event["durability"],
                    event["medium"],
                    event["generation"],
                    event["replayed"],
                    event["torn_tail_bytes"],
                )
        raise AssertionError(f"{member.name} did not say how it recovered\n{self.report()}")

    def described_level(self, member: Member) -> str:
        """Returns the durability level and medium that the Admin service's Describe reports."""
        with channel(member.client_port) as line:
            answer = admin_pb2_grpc.AdminStub(line).Describe(admin_pb2.DescribeRequest(), timeout=60)
        return f"{answer.durability}/{answer.medium}"

    def measured_level(self, member: Member) -> str:
        """Returns the durability level that the metric `adr_durability_level` reports."""
        for line in _metrics(member):
            if line.startswith('adr_durability_level{level="') and line.endswith(" 1.0"):
                return line.split('"')[1]
        return "none"

    def metric(self, member: Member, name: str) -> float:
        """Returns the value of a metric without labels."""
        return next(float(line.split()[1]) for line in _metrics(member) if line.startswith(f"{name} "))

    def stop(self) -> dict[str, int]:
        """Stops all members with SIGTERM, and returns their exit codes."""
        names = [member.name for member in self.members]
        self.machine.check_output(f"kill -TERM $(cat {' '.join(f'{name}.pid' for name in names)})")
        return self.wait_for(names)

    def report(self) -> str:
        """Returns the end of every member's log and of the guest's console, for a failure report."""
        texts = [f"--- {member.name}\n{self.output(member.name)[-3000:]}" for member in self.members]
        return "\n".join([*texts, "--- console", self.machine.output_tail()])


def _metrics(member: Member) -> list[str]:
    with urllib.request.urlopen(f"http://127.0.0.1:{member.client_port}/metrics", timeout=60) as answer:
        return str(answer.read().decode()).splitlines()


def _healthy(port: int) -> bool:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/health", timeout=20) as answer:
            return int(answer.status) == 200
    except (OSError, ValueError):
        # This includes errors from urllib and http.client. The member is not serving yet.
        return False
