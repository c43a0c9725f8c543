"""The clusters of the tests, with what benchmarks add: temporary directories, load targets and summed metrics."""

from __future__ import annotations

import re
import shutil
import signal
import ssl
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from raftkv_node.bench.target import Target
from raftkv_node.bench.templates import Shape
from raftkv_node.pb import auth_pb2, rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.flags import Endpoint

from tests.support.engine.certificates import CertificateAuthority, Pair
from tests.support.server import processes
from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import RAFTKV, START_SECONDS, NodeProcess, wait_until

PASSWORD = "benchmark"
_SNAPSHOT_SECONDS = 3600
_LEVEL = re.compile(r'^adr_durability_level\{[^}]*level="(\w+)"[^}]*\} 1(?:\.0)?$', flags=re.MULTILINE)


@dataclass(frozen=True)
class Certificates:
    """The certificates of the members and clients of a TLS cluster."""

    ca: CertificateAuthority
    member: Pair
    client: Pair

    @staticmethod
    def make(directory: Path) -> Certificates:
        """Creates temporary certificates in a directory."""
        ca = CertificateAuthority(directory)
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
class OtherBuild(NodeProcess):
    """A member that runs `binary`, the `bin/raftkv` of a virtual environment or of another `build/compiled`."""

    binary: Path = Path(RAFTKV)

    def command(self) -> list[str]:
        return [*command_of(self.binary), *super().command()[1:]]


def command_of(binary: Path) -> list[str]:
    """Returns the command that runs a `bin/raftkv` with its own modules instead of those on this PYTHONPATH."""
    return ["env", f"PYTHONPATH={binary.absolute().parents[1]}", str(binary)]


def interrupt_on_sigterm() -> None:
    """Makes SIGTERM interrupt this process like Ctrl-C. Otherwise the members that it started would keep running."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def enable_auth(target: Target, shapes: dict[str, Shape]) -> None:
    """Creates root and one user for each key prefix, and enables authentication."""
    with target.channel() as channel:
        auth = rpc_pb2_grpc.AuthStub(channel)
        for name in ("root", *shapes):
            auth.UserAdd(rpc_pb2.AuthUserAddRequest(name=name, password=PASSWORD), timeout=START_SECONDS)
            auth.RoleAdd(rpc_pb2.AuthRoleAddRequest(name=name), timeout=START_SECONDS)
            auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user=name, role=name), timeout=START_SECONDS)
        for name, shape in shapes.items():
            keys = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=shape.prefix, range_end=shape.end)
            grant = rpc_pb2.AuthRoleGrantPermissionRequest(name=name, perm=keys)
            auth.RoleGrantPermission(grant, timeout=START_SECONDS)
        auth.AuthEnable(rpc_pb2.AuthEnableRequest(), timeout=START_SECONDS)


class Cluster(processes.Cluster):
    """A cluster of processes in one temporary directory. As a context manager, it cleans up both on exit."""

    kind = "cluster"
    range_stream = False
    """Whether the members support RangeStream."""
    has_log_buffer = False
    """Whether the members' pages on tmpfs belong to log buffers. If not, they are a backend's mapped files."""
    start_seconds = START_SECONDS
    """The timeout for all members to serve after the cluster is entered."""

    def __init__(
        self, size: int, directory: Path | None, extra: tuple[str, ...], make: Callable[..., NodeProcess], tls: bool
    ) -> None:
        self._cleanup = ExitStack()
        self._directories: list[Path] = []
        """Temporary directories, each with a subdirectory per member."""
        root = self._temporary_directory(directory)
        self._certificates = Certificates.make(root) if tls else None
        if self._certificates:
            make, extra = partial(make, tls_context=self._certificates.context()), (*self._certificates.flags(), *extra)
        super().__init__(root, size, None, ("--log-level", "error", *extra), make)
        self.idle_cpus: float | None = None
        """The number of CPUs that all members use together before any load, or None if not yet measured."""

    def _temporary_directory(self, parent: Path | None) -> Path:
        made = Path(tempfile.mkdtemp(prefix=f"{self.kind}-", dir=parent))
        self._cleanup.callback(shutil.rmtree, made, ignore_errors=True)
        self._directories.append(made)
        return made

    def _place_logs(self, flag: str, parent: Path) -> None:
        """Creates a directory under `parent` for each member, and passes it with `flag`."""
        logs = self._temporary_directory(parent)
        for member in self.members:
            (logs / member.name).mkdir()
            member.arguments += [flag, str(logs / member.name)]

    def __enter__(self) -> Cluster:
        try:
            self.start()
            self.wait_for_feature_level()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        with self._cleanup:
            self.kill_all()

    def wait_healthy(self, seconds: float | None = None) -> None:
        """Waits until a linearizable read works on every member. Fails if a member has exited."""
        for member in self.members:
            wait_until(f"healthy {self.kind} member {member.name}", member.healthy, seconds or self.start_seconds)

    def target(self, *, leader_only: bool = False) -> Target:
        """Returns the target for the load generator."""
        return self.target_of(*([self.leader()] if leader_only else self.members))

    def followers(self) -> list[NodeProcess]:
        """Returns the followers, or the leader if it is the only member."""
        leader = self.leader()
        return [member for member in self.members if member is not leader] or [leader]

    def target_of(self, *members: NodeProcess) -> Target:
        """Returns a target that has only these members."""
        endpoints = tuple(Endpoint("127.0.0.1", member.client_port) for member in members)
        if self._certificates is None:
            return Target(endpoints)
        client = self._certificates.client
        return Target(endpoints, True, Path(self._certificates.ca.file), Path(client.cert), Path(client.key))

    def replace(self, member: NodeProcess) -> None:
        """Replaces a member with a new, empty member. The caller must start it."""
        member.stop()
        with self.target(leader_only=True).channel() as channel:
            stub = rpc_pb2_grpc.ClusterStub(channel)
            listed = stub.MemberList(rpc_pb2.MemberListRequest(), timeout=START_SECONDS).members
            (gone,) = (one for one in listed if one.name == member.name)
            stub.MemberRemove(rpc_pb2.MemberRemoveRequest(ID=gone.ID), timeout=START_SECONDS)
        for directory in self._directories:
            shutil.rmtree(directory / member.name)
            (directory / member.name).mkdir()
        self._add(member)

    def _add(self, member: NodeProcess, *, learner: bool = False) -> None:
        with self.target(leader_only=True).channel() as channel:
            request = rpc_pb2.MemberAddRequest(peerURLs=[member.peer_url], isLearner=learner)
            rpc_pb2_grpc.ClusterStub(channel).MemberAdd(request, timeout=START_SECONDS)
        member.arguments += ["--initial-cluster", self.initial_cluster(), "--initial-cluster-state", "existing"]

    def endpoints(self, *, leader_only: bool = False) -> str:
        """All endpoints, comma-separated, or just the leader's."""
        return self.leader().endpoint if leader_only else ",".join(m.endpoint for m in self.members)

    def _metric_values(self, metric: str) -> list[int]:
        """Returns each member's value of a metric."""
        values = []
        for member in self.members:
            page = member.get("/metrics")[1]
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

    def written_bytes(self) -> int:
        """The number of bytes that all members have written to disk."""
        return sum(m.written_bytes() for m in self.members)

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
        wal_directory: Path | None = None,
    ) -> None:
        super().__init__(size, directory, extra, partial(EtcdProcess, programs=binaries), tls)
        if wal_directory is not None:
            self._place_logs("--wal-dir", wal_directory)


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
        make: Callable[..., NodeProcess] = NodeProcess,
    ) -> None:
        flags = ("--minimum-durability", "process", *extra) if adr_directory else extra
        super().__init__(size, directory, flags, partial(OtherBuild, binary=binary) if binary else make, tls)
        if adr_directory is not None:
            self._place_logs("--adr-path", adr_directory)

    def durability_levels(self) -> set[str]:
        """Returns the durability levels that the members detected.

        Raises:
            RuntimeError: if a member does not report its level.
        """
        levels: set[str] = set()
        for member in self.members:
            found = _LEVEL.findall(member.get("/metrics")[1])
            if len(found) != 1:
                raise RuntimeError(f"{member.name} does not report exactly one durability level")
            levels.update(found)
        return levels


class ClusterWithStandbys(RaftKVCluster):
    """A cluster with voters and standby members. Standby members hold all data and serve clients, but do not vote."""

    def __init__(self, voters: int, standbys: int, directory: Path | None, adr_directory: Path) -> None:
        super().__init__(voters + standbys, directory, adr_directory, ("--max-learners", str(max(1, standbys))))
        self._standbys = self.members[voters:]
        del self.members[voters:]
        for member in self.members:
            member.arguments += ["--initial-cluster", self.initial_cluster()]

    def start(self) -> None:
        super().start()
        for member in self._standbys:
            self.members.append(member)
            self._add(member, learner=True)
            member.start()
            self.wait_healthy()


def save(member: NodeProcess, file: Path, etcdctl: Path) -> None:
    """Saves a member's snapshot to a file."""
    command = [str(etcdctl), "--endpoints", member.endpoint, "snapshot", "save", str(file)]
    subprocess.run(command, check=True, capture_output=True, timeout=_SNAPSHOT_SECONDS)


def restore(cluster: Cluster, file: Path, binary: Path) -> None:
    """Restores the data directories of all members from a snapshot."""
    for member in cluster.members:
        command = [
            *(binary, "snapshot", "restore", file, "--data-dir", member.data_dir, "--name", member.name),
            *("--initial-cluster", cluster.initial_cluster(), "--initial-advertise-peer-urls", member.peer_url),
            "--bump-revision=0",  # The restored data is verified at a revision of the source.
        ]
        member.folder.mkdir(parents=True)
        subprocess.run(list(map(str, command)), check=True, capture_output=True, timeout=_SNAPSHOT_SECONDS)
