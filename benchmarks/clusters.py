"""Local etcd and RaftKV clusters for the benchmarks. Both kinds are started and stopped in the same way."""

from __future__ import annotations

import json
import re
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from raftkv_node.bench.target import Target
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.flags import parse_endpoints

from tests.support.engine.certificates import Authority, Pair
from tests.support.machine import cpu_seconds, free_ports, memory_bytes, thread_seconds

_START_SECONDS = 60.0
_STOP_SECONDS = 20.0
_LEVEL = re.compile(r'^adr_durability_level\{[^}]*level="(\w+)"[^}]*\} 1(?:\.0)?$', flags=re.MULTILINE)


def process_resident_bytes(pid: int, *, shared: bool = True) -> int:
    """Returns a process's resident memory. ``shared`` includes its pages on tmpfs (a log buffer)."""
    kinds = ("RssAnon", "RssFile", "RssShmem") if shared else ("RssAnon", "RssFile")
    return memory_bytes(pid, *kinds)


@dataclass(frozen=True)
class Certificates:
    """The certificates of the members and clients of a TLS cluster."""

    ca: Authority
    member: Pair
    client: Pair

    @staticmethod
    def make(directory: Path) -> Certificates:
        """Creates temporary certificates in a directory."""
        ca = Authority(directory)
        return Certificates(ca, ca.pair("member"), ca.pair("client"))

    def flags(self) -> list[str]:
        """Returns the member flags, identical for etcd and RaftKV, that require certificates from clients and peers."""
        return [
            *("--client-cert-auth", "--cert-file", self.member.cert, "--key-file", self.member.key),
            *("--trusted-ca-file", self.ca.file, "--peer-client-cert-auth"),
            *("--peer-cert-file", self.member.cert, "--peer-key-file", self.member.key),
            *("--peer-trusted-ca-file", self.ca.file),
        ]

    def context(self) -> ssl.SSLContext:
        """Returns the TLS context for a Python client."""
        context = ssl.create_default_context(cafile=self.ca.file)
        context.load_cert_chain(self.client.cert, self.client.key)
        return context


@dataclass
class Member:
    """One process of a cluster."""

    name: str
    client_port: int
    peer_port: int
    directory: Path
    command: list[str] = field(default_factory=list)
    process: subprocess.Popen[bytes] | None = None
    joins: bool = False
    """Whether the member joins an existing cluster."""
    contained_pid: int | None = None
    """The member's process ID if it runs in a container. `process` is then the `docker run` command."""

    @property
    def endpoint(self) -> str:
        return f"127.0.0.1:{self.client_port}"

    @property
    def pid(self) -> int:
        """The ID of the member's process."""
        assert self.process is not None
        return self.contained_pid or self.process.pid

    def log_tail(self) -> str:
        """Returns the end of the member's output."""
        return (self.directory / "log").read_text(errors="replace")[-2000:]

    def cpu_seconds(self) -> float:
        """User and system time of the process so far."""
        return cpu_seconds(self.pid)

    def thread_seconds(self) -> dict[int, float]:
        """Returns the user and system time of each thread."""
        return thread_seconds(self.pid)

    def written_bytes(self) -> int:
        """Returns the number of bytes that the process has written to disk."""
        found = re.search(r"^write_bytes: (\d+)", Path(f"/proc/{self.pid}/io").read_text(), re.MULTILINE)
        assert found is not None
        return int(found[1])

    def resident_bytes(self, *, shared: bool = True) -> int:
        """Returns the process's resident memory. ``shared`` includes its pages on tmpfs (a log buffer)."""
        return process_resident_bytes(self.pid, shared=shared)

    def reset_peak(self) -> None:
        """Resets the recorded peak of resident memory."""
        Path(f"/proc/{self.pid}/clear_refs").write_text("5")

    def peak_bytes(self) -> int:
        """Returns the peak of resident memory since the last reset."""
        return memory_bytes(self.pid, "VmHWM")

    def children_anonymous_bytes(self) -> int:
        """Returns the anonymous memory of the member's child processes, such as the one that writes a snapshot."""
        total = 0
        for children in Path(f"/proc/{self.pid}/task").glob("*/children"):
            with suppress(OSError, LookupError, ValueError):  # The thread or the child has exited.
                total += sum(memory_bytes(int(pid), "RssAnon") for pid in children.read_text().split())
        return total


def interrupt_on_sigterm() -> None:
    """Makes SIGTERM interrupt this process like Ctrl-C. Otherwise the members that it started would keep running."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)


class Cluster:
    """A cluster of processes in one temporary directory. As a context manager, it cleans up both on exit."""

    kind = "cluster"
    range_stream = False
    """Whether the members support RangeStream."""
    has_log_buffer = False
    """Whether the members' pages on tmpfs belong to log buffers. If not, they are a backend's mapped files."""
    start_seconds = _START_SECONDS
    """The timeout for all members to serve after the cluster is entered."""

    def __init__(self, size: int, directory: Path | None = None, *, tls: bool = False) -> None:
        self._root = Path(tempfile.mkdtemp(prefix=f"{self.kind}-", dir=directory))
        ports = free_ports(2 * size)
        self.members = [
            Member(f"n{i + 1}", ports[2 * i], ports[2 * i + 1], self._root / f"n{i + 1}") for i in range(size)
        ]
        self.idle_cpus: float | None = None
        """The number of CPUs that all members use together before any load, or None if not yet measured."""
        self._certificates = Certificates.make(self._root) if tls else None
        self._scheme = "https" if tls else "http"
        self._context = self._certificates.context() if self._certificates else None

    def _command(self, member: Member) -> list[str]:
        raise NotImplementedError

    def initial_cluster(self) -> str:
        """The value of ``--initial-cluster``."""
        return ",".join(f"{m.name}={self._scheme}://127.0.0.1:{m.peer_port}" for m in self.members)

    def _urls(self, member: Member) -> list[str]:
        """Returns the flags that etcd and RaftKV have in common."""
        client = f"{self._scheme}://127.0.0.1:{member.client_port}"
        peer = f"{self._scheme}://127.0.0.1:{member.peer_port}"
        return [
            *("--name", member.name, "--data-dir", str(member.directory / "data")),
            *("--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
            *("--initial-cluster", self.initial_cluster()),
            *("--initial-cluster-state", "existing" if member.joins else "new"),
            *("--log-level", "error", *(self._certificates.flags() if self._certificates else [])),
        ]

    def target(self, *, leader_only: bool = False) -> Target:
        """Returns the target for the load generator."""
        endpoints = self.endpoints(leader_only=leader_only)
        if self._certificates is None:
            return Target(parse_endpoints(endpoints)[0])
        urls = ",".join(f"https://{one}" for one in endpoints.split(","))
        ca, client = Path(self._certificates.ca.file), self._certificates.client
        return Target(*parse_endpoints(urls), ca, Path(client.cert), Path(client.key))

    def get(self, member: Member, path: str) -> bytes:
        """An HTTP GET on a member's client port."""
        url = f"{self._scheme}://{member.endpoint}{path}"
        with urllib.request.urlopen(url, timeout=5, context=self._context) as answer:
            return bytes(answer.read())

    def __enter__(self) -> Cluster:
        try:
            for member in self.members:
                member.directory.mkdir(parents=True, exist_ok=True)
                self.start(member)
            self.wait_healthy(self.start_seconds)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for member in self.members:
            if member.process is not None and member.process.poll() is None:
                member.process.send_signal(signal.SIGTERM)
        for member in self.members:
            if member.process is not None:
                try:
                    member.process.wait(_STOP_SECONDS)
                except subprocess.TimeoutExpired:
                    self.kill(member)
        self._clean()

    def _clean(self) -> None:
        shutil.rmtree(self._root, ignore_errors=True)

    def stop(self, member: Member) -> None:
        """Stops the member's process with SIGTERM."""
        assert member.process is not None
        member.process.send_signal(signal.SIGTERM)
        member.process.wait(_STOP_SECONDS)

    def kill(self, member: Member) -> None:
        """Kills the member's process with SIGKILL, and waits until it has exited."""
        assert member.process is not None
        member.process.kill()
        member.process.wait()

    def start(self, member: Member) -> None:
        """Starts the member's process. Its output goes to ``log`` in its directory."""
        with (member.directory / "log").open("ab") as log:
            member.process = subprocess.Popen(self._command(member), stdout=log, stderr=log, stdin=subprocess.DEVNULL)

    def replace(self, member: Member) -> None:
        """Replaces a member with a new, empty member. The caller must start it."""
        self.stop(member)
        other = next(one for one in self.members if one is not member)
        endpoint = parse_endpoints(other.endpoint)[0][0]
        with self.target().channel(endpoint) as channel:
            stub = rpc_pb2_grpc.ClusterStub(channel)
            listed = stub.MemberList(rpc_pb2.MemberListRequest(), timeout=_START_SECONDS).members
            (gone,) = (one for one in listed if one.name == member.name)
            stub.MemberRemove(rpc_pb2.MemberRemoveRequest(ID=gone.ID), timeout=_START_SECONDS)
            stub.MemberAdd(rpc_pb2.MemberAddRequest(peerURLs=gone.peerURLs), timeout=_START_SECONDS)
        self._wipe(member)
        member.joins = True

    def _wipe(self, member: Member) -> None:
        shutil.rmtree(member.directory / "data")

    def wait_healthy(self, seconds: float = _START_SECONDS) -> None:
        """Waits until every member answers ``/health`` with success, i.e. linearizable reads work on each."""
        deadline = time.monotonic() + seconds
        for member in self.members:
            while not self._healthy(member):
                assert member.process is not None
                if member.process.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"{self.kind} member {member.name} did not become healthy:\n{member.log_tail()}")
                time.sleep(0.05)

    def _healthy(self, member: Member) -> bool:
        try:
            return bool(json.loads(self.get(member, "/health"))["health"] == "true")
        except (OSError, ValueError, KeyError):
            return False

    def endpoints(self, *, leader_only: bool = False) -> str:
        """All endpoints, comma-separated, or just the leader's."""
        return self.leader().endpoint if leader_only else ",".join(m.endpoint for m in self.members)

    def leader(self) -> Member:
        """Returns the member that reports itself as the leader."""
        deadline = time.monotonic() + _START_SECONDS
        while time.monotonic() < deadline:
            for member in self.members:
                try:
                    if b"\netcd_server_is_leader 1" in self.get(member, "/metrics"):
                        return member
                except OSError:
                    continue
            time.sleep(0.1)
        raise RuntimeError(f"no member of the {self.kind} cluster reports itself as the leader")

    def _metric_values(self, metric: str) -> list[int]:
        """Returns each member's value of a metric."""
        values = []
        for member in self.members:
            page = self.get(member, "/metrics").decode()
            found = re.search(rf"^{metric}(?:\{{[^}}]*\}})? (\S+)", page, flags=re.MULTILINE)
            if found is None:
                raise RuntimeError(f"{member.name} does not report the metric {metric}")
            values.append(int(float(found[1])))
        return values

    def leader_changes(self) -> int:
        """Returns the sum of the leader changes that the members have seen."""
        return sum(self._metric_values("etcd_server_leader_changes_seen_total"))

    def database_bytes(self) -> int:
        """Returns the size of the largest member's database, to which the quota applies."""
        return max(self._metric_values("etcd_mvcc_db_total_size_in_bytes"))

    def log_buffer_waits(self) -> int:
        """Returns how often appends had to wait for a full log buffer."""
        return sum(self._metric_values("adr_ring_full_total")) if self.has_log_buffer else 0

    def durability_levels(self) -> set[str]:
        """Returns the durability levels that the members detected. The set is empty if they detect none."""
        return set()

    def cpu_seconds(self) -> float:
        """CPU time of all members so far."""
        return sum(m.cpu_seconds() for m in self.members)

    def resident_bytes(self, *, shared: bool = True) -> int:
        """Resident memory of all members."""
        return sum(m.resident_bytes(shared=shared) for m in self.members)


class EtcdCluster(Cluster):
    """An etcd cluster, started as etcd's documentation describes."""

    kind = "etcd"

    def __init__(
        self,
        size: int,
        binaries: Path,
        directory: Path | None = None,
        extra: tuple[str, ...] = (),
        *,
        tls: bool = False,
    ) -> None:
        super().__init__(size, directory, tls=tls)
        self._binaries = binaries
        self._extra = extra

    def _command(self, member: Member) -> list[str]:
        return [str(self._binaries / "etcd"), *self._urls(member), *self._extra]


class RaftKVCluster(Cluster):
    """A RaftKV cluster with log buffers in ``adr_directory``, or in disk mode if that is unset."""

    kind = "raftkv"
    range_stream = True
    has_log_buffer = True

    def __init__(
        self,
        size: int,
        directory: Path | None = None,
        adr_directory: Path | None = None,
        extra: tuple[str, ...] = (),
        *,
        tls: bool = False,
        binary: Path | None = None,
    ) -> None:
        super().__init__(size, directory, tls=tls)
        self._binary = binary or Path(sys.executable).with_name("raftkv")
        self._adr = Path(tempfile.mkdtemp(prefix="raftkv-adr-", dir=adr_directory)) if adr_directory else None
        self._extra = extra

    def _command(self, member: Member) -> list[str]:
        adr: list[str] = []
        if self._adr is not None:
            log_buffer = self._adr / member.name
            log_buffer.mkdir(exist_ok=True)
            adr = ["--adr-path", str(log_buffer), "--minimum-durability", "process"]
        return [str(self._binary), "node", *self._urls(member), *adr, *self._extra]

    def durability_levels(self) -> set[str]:
        """Returns the durability levels that the members detected.

        Raises:
            RuntimeError: if a member does not report its level.
        """
        levels: set[str] = set()
        for member in self.members:
            found = _LEVEL.findall(self.get(member, "/metrics").decode())
            if len(found) != 1:
                raise RuntimeError(f"{member.name} does not report exactly one durability level")
            levels.update(found)
        return levels

    def _wipe(self, member: Member) -> None:
        super()._wipe(member)
        if self._adr is not None:
            shutil.rmtree(self._adr / member.name)

    def _clean(self) -> None:
        super()._clean()
        if self._adr is not None:
            shutil.rmtree(self._adr, ignore_errors=True)


class ClusterWithStandbys(RaftKVCluster):
    """A cluster with voters and standby members. Standby members hold all data and serve clients, but do not vote."""

    def __init__(self, voters: int, standbys: int, directory: Path | None, adr_directory: Path) -> None:
        super().__init__(voters + standbys, directory, adr_directory, ("--max-learners", str(max(1, standbys))))
        self._standbys = self.members[voters:]
        del self.members[voters:]

    def __enter__(self) -> Cluster:
        super().__enter__()
        try:
            for member in self._standbys:
                self._join(member)
        except BaseException:
            self.__exit__()
            raise
        return self

    def _join(self, member: Member) -> None:
        with self.target().channel(parse_endpoints(self.leader().endpoint)[0][0]) as channel:
            request = rpc_pb2.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{member.peer_port}"], isLearner=True)
            rpc_pb2_grpc.ClusterStub(channel).MemberAdd(request, timeout=_START_SECONDS)
        self.members.append(member)
        member.joins = True
        member.directory.mkdir(parents=True, exist_ok=True)
        self.start(member)
        self.wait_healthy()
