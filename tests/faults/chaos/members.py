"""The members under test: real processes, each with its own view of the network, clock, log buffer and disk.

Member numbers are never reused, so the replacement for a member that lost its log buffer gets a new number. A member's
`incarnation` counts the starts of its process, because a restart ends a session of serializable reads.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.store.errors import AUTH_NOT_ENABLED

from tests.faults.chaos.certificates import Certificates
from tests.faults.chaos.configuration import Epoch, Medium, MemberSetup
from tests.faults.chaos.disks import Disk
from tests.faults.chaos.links import Links, link_host, listen_host
from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess, channel, free_ports
from tests.support.server.users import Service, lasting_tokens
from tools.releases import PREVIOUS, program

MAX_MEMBERS = 60
HEAL_SECONDS = 90.0
"""Timeout for anything that must succeed once all faults are healed."""
CALL_SECONDS = 10.0
CLOCK_SOURCE = Path(__file__).parents[2] / "support" / "wallclock.c"
DESCRIPTORS = 256
"""A member's limit on open file descriptors, both soft and hard."""
_OVERRIDES = "-dac_override,-dac_read_search"
"""Capabilities that let root bypass file permissions. Members run without them, as they do in a container."""
LIMITED = [
    *("prlimit", f"--nofile={DESCRIPTORS}:{DESCRIPTORS}"),
    *(("setpriv", f"--inh-caps={_OVERRIDES}", f"--bounding-set={_OVERRIDES}") if os.geteuid() == 0 else ()),
]
_ANY_SIZE = ("grpc.max_receive_message_length", -1)
PASSWORD = "chaos"
Metadata = tuple[tuple[str, str], ...]


def log_in(line: grpc.Channel, user: str, seconds: float) -> Metadata:
    """Returns the metadata for the calls of a user. It is empty while authentication is disabled."""
    request = rpc_pb2.AuthenticateRequest(name=user, password=PASSWORD)
    try:
        return (("token", rpc_pb2_grpc.AuthStub(line).Authenticate(request, timeout=seconds).token),)
    except grpc.RpcError as error:
        if error.details() != AUTH_NOT_ENABLED.message:
            raise
        return ()


def host_name(number: int) -> str:
    return f"chaos-{number}"


def build_clock(folder: Path) -> Path:
    """Builds the preload library that shifts a member's wall clock (tests/support/wallclock.c)."""
    made = folder / "wallclock.so"
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", str(made), str(CLOCK_SOURCE), "-ldl"], check=True)
    return made


def free_peer_port() -> int:
    """Returns a port that is free on every address, because all members and links of a run share the port number."""
    with socket.socket() as one:
        one.bind(("0.0.0.0", 0))
        return int(one.getsockname()[1])


@dataclass
class ChaosMember(NodeProcess):
    """A member whose peer traffic passes through the link proxy and whose wall clock can be shifted."""

    number: int = 0
    setup: MemberSetup = field(default_factory=MemberSetup)
    reverted_fix: str = ""
    clock_library: Path = Path()
    ring: Path | None = None
    disk: Disk | None = None
    certificates: Certificates | None = None
    metrics_port: int = 0
    incarnation: int = 0
    #: Whether the process may replace itself for a repair, which `incarnation` does not count.
    is_damaged: bool = False
    stopped: bool = False
    #: Held by faults that must not overlap on the same member.
    busy: threading.Lock = field(default_factory=threading.Lock)
    gone: bool = False

    @property
    def scheme(self) -> str:
        return "http" if self.certificates is None else "https"

    @property
    def peer_url(self) -> str:
        return f"{self.scheme}://{host_name(self.number)}:{self.peer_port}"

    @property
    def data_dir(self) -> Path:
        return (self.folder if self.disk is None else self.disk.mount) / "data"

    @property
    def clock_file(self) -> Path:
        return self.folder / "clock"

    @property
    def mechanisms_file(self) -> Path:
        return self.folder / "mechanisms"

    def _program(self) -> list[str]:
        if not (self.setup.probed or self.reverted_fix):
            return program(PREVIOUS if self.setup.previous_release else "")
        sources = ["env", "--unset=PYTHONPATH", sys.executable, "-m", "tests.faults.chaos.probed_member"]
        sizes = [json.dumps(self.setup.thresholds), str(self.setup.value_cache_kib)]
        return [*sources, str(self.mechanisms_file), *sizes, self.reverted_fix]

    def command(self) -> list[str]:
        client = f"http://{self.endpoint}"
        command = [f"{self.scheme}://{self.endpoint}" if part == client else part for part in super().command()]
        place = command.index("--listen-peer-urls") + 1
        command[place] = f"{self.scheme}://{listen_host(self.number)}:{self.peer_port}"
        command += ["--resolver", f"hosts-file:{self.folder / 'hosts'}"]
        if self.certificates is not None:
            command += self.certificates.arguments(self.name)
            command += ["--listen-metrics-urls", f"http://127.0.0.1:{self.metrics_port}"]
        return [*LIMITED, *self._program(), *command[1:]]

    def open_channel(self) -> grpc.Channel:
        """Opens a client channel to this member."""
        if self.certificates is not None:
            return self.certificates.open_channel(self.endpoint, _ANY_SIZE)
        return channel(self.endpoint, _ANY_SIZE)

    def get(self, path: str) -> tuple[int, str]:
        """Sends an HTTP GET to a port that requires no client certificate."""
        if self.certificates is None:
            return super().get(path)
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.metrics_port}{path}", timeout=5) as answer:
                return int(answer.status), answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()
        except OSError:
            return 0, ""

    def prepare(self) -> None:
        """Creates the member's directory and hosts file, and sets up its clock, certificate and disk."""
        self.folder.mkdir(parents=True, exist_ok=True)
        lines = [f"{link_host(self.number, other)} {host_name(other)}" for other in range(1, MAX_MEMBERS + 1)]
        (self.folder / "hosts").write_text("\n".join(lines) + "\n")
        self.mechanisms_file.touch()
        self.shift_clock(0)
        if self.certificates is not None:
            self.certificates.renew(self.name, host_name(self.number))
        if self.disk is not None:
            self.disk.start()

    def shift_clock(self, seconds: int) -> None:
        """Sets the offset of the member's wall clock. A running member sees the clock jump."""
        with self.clock_file.open("r+b" if self.clock_file.exists() else "wb") as file:
            file.write(seconds.to_bytes(8, sys.byteorder, signed=True))

    def start(self) -> None:
        self.incarnation += 1
        self.stopped = False
        super().start()

    def command_prefix(self) -> list[str]:
        return ["env", f"LD_PRELOAD={self.clock_library}", f"WALLCLOCK_FILE={self.clock_file}"]

    def freeze(self) -> None:
        self.stopped = True
        self.signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.signal(signal.SIGCONT)
        self.stopped = False

    def kill(self) -> None:
        self.signal(signal.SIGKILL)
        self.wait()
        self.stopped = False

    def diagnostics(self) -> str:
        """Returns the member's log, followed by each thread's current stack and kernel wait channel."""
        if not self.running or self.process is None:
            return self.log_text()
        threads = sorted(Path(f"/proc/{self.process.pid}/task").iterdir())
        kernel = [f"{one.name} {(one / 'wchan').read_text()}" for one in threads]
        self.signal(signal.SIGUSR1)
        time.sleep(1.0)
        return f"{self.log_text()}\nin the kernel: {', '.join(kernel)}"

    @property
    def serves(self) -> bool:
        """Whether the member serves serializable reads."""
        return self.running and not self.stopped and self.get("/health?serializable=true")[0] == 200


@contextmanager
def may_restart_for_repair(*members: ChaosMember) -> Iterator[None]:
    """Suspends the members' read sessions during the block, because a restart for a repair is not observable."""
    for member in members:
        member.is_damaged = True
    yield
    for member in members:
        member.incarnation, member.is_damaged = member.incarnation + 1, False


def retry_until(
    what: str, attempt: Callable[[], bool], seconds: float = HEAL_SECONDS, pause_seconds: float = 0.1
) -> None:
    """Retries after a false result or a failed call. On timeout, raises `NotHealed` with the last call's error."""
    wait_until(what, attempt, seconds, interval_seconds=pause_seconds, retry_on=(grpc.RpcError,), failure=NotHealed)


class NotHealed(AssertionError):
    """An operation still fails although all faults are healed."""


class ChaosCluster:
    """All members of one cluster, including former members."""

    def __init__(
        self,
        root: Path,
        epoch: Epoch,
        rings: Path,
        links: Links,
        port: int,
        with_disks: bool,
        certificates: Certificates | None = None,
        reverted_fix: str = "",
    ) -> None:
        self.epoch, self._reverted_fix = epoch, reverted_fix
        self.root, self.rings, self.links, self.port = root, rings, links, port
        self._with_disks, self.certificates = with_disks, certificates
        self._clock_library = build_clock(root)
        self.changes = threading.Lock()
        """Serializes member replacements."""
        self.members: list[ChaosMember] = []
        self.all_members: list[ChaosMember] = []
        """Every member that was ever created, including those that never joined."""
        for number, setup in enumerate(epoch.members, 1):
            self.members.append(self._make(number, setup))
        initial_cluster_of = ",".join(f"{one.name}={one.peer_url}" for one in self.members)
        for one in self.members:
            one.arguments += ["--initial-cluster", initial_cluster_of]

    def _make(self, number: int, setup: MemberSetup) -> ChaosMember:
        folder = self.root / f"n{number}"
        disk = Disk(folder) if self._with_disks else None
        port, metrics_port = free_ports(2)
        member = ChaosMember(f"n{number}", folder, port, self.port, number=number, disk=disk, setup=setup)
        member.reverted_fix = self._reverted_fix
        member.certificates, member.metrics_port = self.certificates, metrics_port
        member.clock_library = self._clock_library
        member.arguments = [
            *("--minimum-durability", "process"),
            # Small, so that a member that is down for a few seconds sometimes needs a snapshot.
            *("--log-retention-entries", "400", "--log-retention-bytes", "2Mi"),
            f"--memory-limit={setup.memory_limit_mib << 20}",
            *self.epoch.flags(),
            *setup.flags,
        ]
        if setup.medium is not Medium.DISK:
            member.ring = folder / "buffer" if setup.medium is Medium.LOCAL_DISK else self.rings / member.name
            member.ring.mkdir(parents=True)
            member.arguments += [f"--adr-path={member.ring}", f"--adr-size={setup.buffer_mib}Mi"]
            member.arguments += [f"--adr-medium={setup.medium}"]
        if self.epoch.lasting_tokens:
            member.arguments += [f"--auth-token={lasting_tokens(self.root / 'token-key')}"]
        if setup.wal_dir:
            member.arguments += [f"--wal-dir={folder / 'wal'}"]
        if setup.audit_log:
            member.arguments += [f"--audit-log-path={folder / 'audit'}", "--audit-log-max-size=1Mi"]
            member.arguments += ["--audit-write-prefixes=k,large/", "--audit-read-prefixes=k"]
        member.prepare()
        self.links.add(number)
        self.all_members.append(member)
        return member

    def start(self) -> None:
        for one in self.members:
            one.start()
        self.wait_healthy()

    def wait_healthy(self, seconds: float = HEAL_SECONDS) -> None:
        """Waits until a linearizable read succeeds on every member."""
        for one in list(self.members):
            retry_until(f"healthy {one.name}", lambda one=one: one.running and one.get("/health")[0] == 200, seconds)  # type: ignore[misc]

    def leader(self) -> ChaosMember | None:
        """Returns a member that currently reports itself as the leader, if any."""
        return next((one for one in self.members if one.running and not one.stopped and one.leads()), None)

    # -- replacement ---------------------------------------------------------------------------------------------------

    def replace(self, lost: ChaosMember) -> ChaosMember:
        """Permanently removes a member that lost its log buffer, and adds a new, empty member."""
        with self.changes:
            self._ask("removal", lambda stub: self._remove(stub, lost))
            lost.gone = True
            others = [one for one in self.members if one is not lost]
            fresh = self.join(others, lost.setup)
            self._ask("promotion", lambda stub: self._promote(stub, fresh))
            self.members = [*others, fresh]
            fresh.busy.release()
            self._forget(lost)
            return fresh

    def join(self, others: list[ChaosMember], setup: MemberSetup) -> ChaosMember:
        """Adds and starts a learner with an empty disk. It is returned locked, so that no fault targets it."""
        fresh = self._make(len(self.all_members) + 1, setup)
        self._ask("addition", lambda stub: self._add(stub, fresh))
        known = ",".join(f"{one.name}={one.peer_url}" for one in [*others, fresh])
        fresh.arguments += ["--initial-cluster", known, "--initial-cluster-state", "existing"]
        fresh.busy.acquire()
        fresh.start()
        return fresh

    def _ask(self, what: str, request: Callable[[Service], bool]) -> None:
        """Sends a request to the members in turn, until it succeeds or is known to have taken effect."""
        turn = 0

        def attempt() -> bool:
            nonlocal turn
            turn += 1
            target = self.members[turn % len(self.members)]
            if not target.running or target.stopped:
                return False
            with target.open_channel() as line:
                token = log_in(line, "root", CALL_SECONDS) if self.epoch.auth else ()
                return request(Service(rpc_pb2_grpc.ClusterStub(line), SimpleNamespace(metadata=token)))

        retry_until(f"{what} of a member", attempt, 2 * HEAL_SECONDS)

    @staticmethod
    def _listed(stub: Service, member: ChaosMember) -> rpc_pb2.Member | None:
        listed = stub.MemberList(rpc_pb2.MemberListRequest(linearizable=True)).members
        return next((one for one in listed if member.peer_url in one.peerURLs), None)

    def _remove(self, stub: Service, member: ChaosMember) -> bool:
        found = self._listed(stub, member)
        if found is not None:
            stub.MemberRemove(rpc_pb2.MemberRemoveRequest(ID=found.ID))
        return found is None or self._listed(stub, member) is None

    def _add(self, stub: Service, member: ChaosMember) -> bool:
        if self._listed(stub, member) is None:
            request = rpc_pb2.MemberAddRequest(peerURLs=[member.peer_url], isLearner=True)
            stub.MemberAdd(request)
        return True

    def _promote(self, stub: Service, member: ChaosMember) -> bool:
        if not member.running:
            member.start()
        found = self._listed(stub, member)
        if found is not None and found.isLearner:
            stub.MemberPromote(rpc_pb2.MemberPromoteRequest(ID=found.ID))
        # The member rejects clients until it has received its own promotion, which a quorum can commit without it.
        return found is not None and not found.isLearner and "etcd_server_is_learner 0" in member.get("/metrics")[1]

    @staticmethod
    def _forget(member: ChaosMember) -> None:
        """Deletes the disk of a removed member."""
        if member.disk is not None:
            member.disk.stop()
        shutil.rmtree(member.folder / "data", ignore_errors=True)

    def close(self) -> None:
        """Kills every process and unmounts every disk."""
        for one in self.all_members:
            one.signal(signal.SIGCONT)
            one.signal(signal.SIGKILL)
        for one in self.all_members:
            if one.disk is not None:
                one.disk.stop()
            if one.process is not None:
                one.wait()
