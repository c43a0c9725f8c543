"""The clusters of the tests, with what benchmarks add: temporary directories, load targets and summed metrics."""

from __future__ import annotations

import re
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Literal

import grpc
from raftkv_node.bench.members import MemberProcess
from raftkv_node.bench.target import Target
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.flags import Endpoint

from benchmarks.security import PASSWORD, USER, Security
from tests.support.server import processes
from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import RAFTKV, START_SECONDS, NodeProcess, wait_until

Login = Literal["password", "certificate"]
"""The way in which clients authenticate. A cluster without a login also serves plaintext."""
_CHEAP_LOGINS = "--bcrypt-cost=4"
"""At the default cost, the logins of a hundred connections would outweigh the requests of a short load."""
_SNAPSHOT_SECONDS = 3600
_LEVEL = re.compile(r'^adr_durability_level\{[^}]*level="(\w+)"[^}]*\} 1(?:\.0)?$', flags=re.MULTILINE)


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
    # A shell's background job ignores SIGINT. Load generators would inherit that, and could not be stopped.
    signal.signal(signal.SIGINT, signal.default_int_handler)


class Cluster(processes.Cluster):
    """A cluster of processes in one temporary directory. As a context manager, it cleans up both on exit."""

    kind = "cluster"
    has_log_buffer = False
    """Whether the members' pages on tmpfs belong to log buffers. If not, they are a backend's mapped files."""
    start_seconds = START_SECONDS
    """The timeout for all members to serve after the cluster is entered."""
    is_restored = False
    """Whether the members start from a backup, which already has the users."""

    def __init__(
        self,
        size: int,
        directory: Path | None,
        extra: tuple[str, ...],
        make: Callable[..., NodeProcess],
        login: Login | None,
    ) -> None:
        self._cleanup = ExitStack()
        self._directories: list[Path] = []
        """Temporary directories, each with a subdirectory per member."""
        root = self._temporary_directory(directory)
        self.security = Security(root, by_certificate=login == "certificate") if login else None
        if self.security:
            make = partial(make, tls_context=self.security.context())
            extra = (*self.security.flags(), _CHEAP_LOGINS, *extra)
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
            if self.security and not self.is_restored:
                self.security.enable_auth(self.leader().endpoint)
                self.wait_healthy()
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

    def target_of(self, *members: MemberProcess) -> Target:
        """Returns a target that has only these members."""
        endpoints = tuple(Endpoint("127.0.0.1", member.client_port) for member in members)
        if self.security is None:
            return Target(endpoints)
        target = Target(endpoints, True, self.security.ca_file, timeout_seconds=START_SECONDS)
        if self.security.by_certificate:
            pair = self.security.user_certificate
            return replace(target, cert=Path(pair.cert), key=Path(pair.key))
        return target.logged_in(USER, PASSWORD)

    def channel(self, member: NodeProcess | None = None, user: str = USER) -> AbstractContextManager[grpc.Channel]:
        """Opens a connection to a member, which defaults to the leader."""
        member = member or self.leader()
        return self.security.channel(member.endpoint, user) if self.security else self.target_of(member).channel()

    def client_flags(self, user: str = USER) -> list[str]:
        """Returns the flags with which etcd's tools and `raftkv bench` use all members."""
        if self.security is None:
            return [f"--endpoints={self.endpoints()}"]
        urls = ",".join(f"https://{member.endpoint}" for member in self.members)
        return [f"--endpoints={urls}", *self.security.client_flags(user)]

    def replace(self, member: NodeProcess) -> None:
        """Replaces a member with a new, empty member. The caller must start it."""
        member.stop()
        with self.channel(user="root") as channel:
            stub = rpc_pb2_grpc.ClusterStub(channel)
            listed = stub.MemberList(rpc_pb2.MemberListRequest(), timeout=START_SECONDS).members
            (gone,) = (one for one in listed if one.name == member.name)
            stub.MemberRemove(rpc_pb2.MemberRemoveRequest(ID=gone.ID), timeout=START_SECONDS)
            stub.MemberAdd(rpc_pb2.MemberAddRequest(peerURLs=[member.peer_url]), timeout=START_SECONDS)
        for directory in self._directories:
            shutil.rmtree(directory / member.name)
            (directory / member.name).mkdir()
        member.arguments += ["--initial-cluster", self.initial_cluster(), "--initial-cluster-state", "existing"]

    def endpoints(self) -> str:
        """All endpoints, comma-separated."""
        return ",".join(member.endpoint for member in self.members)

    def database_bytes(self) -> int:
        """Returns the size of the largest member's database, to which the quota applies."""
        return int(max(member.metric("etcd_mvcc_db_total_size_in_bytes") for member in self.members))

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
        login: Login | None = None,
        wal_directory: Path | None = None,
    ) -> None:
        super().__init__(size, directory, extra, partial(EtcdProcess, programs=binaries), login)
        if wal_directory is not None:
            self._place_logs("--wal-dir", wal_directory)


class RaftKVCluster(Cluster):
    """A RaftKV cluster with log buffers in ``adr_directory``, or in disk mode if that is unset."""

    kind = "raftkv"
    has_log_buffer = True

    def __init__(
        self,
        size: int,
        directory: Path | None = None,
        adr_directory: Path | None = None,
        extra: tuple[str, ...] = (),
        *,
        login: Login | None = None,
        binary: Path | None = None,
        make: Callable[..., NodeProcess] = NodeProcess,
    ) -> None:
        flags = ("--minimum-durability", "process", *extra) if adr_directory else extra
        super().__init__(size, directory, flags, partial(OtherBuild, binary=binary) if binary else make, login)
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


def save(cluster: Cluster, file: Path, etcdctl: Path) -> None:
    """Saves the leader's snapshot to a file. The cluster must have a login."""
    assert cluster.security is not None
    flags = (f"--endpoints=https://{cluster.leader().endpoint}", *cluster.security.client_flags("root"))
    command = [str(etcdctl), *flags, "snapshot", "save", str(file)]
    subprocess.run(command, check=True, capture_output=True, timeout=_SNAPSHOT_SECONDS)


def restore(cluster: Cluster, file: Path, binary: Path) -> None:
    """Restores the data directories of all members from a snapshot."""
    cluster.is_restored = True
    for member in cluster.members:
        command = [
            *(binary, "snapshot", "restore", file, "--data-dir", member.data_dir, "--name", member.name),
            *("--initial-cluster", cluster.initial_cluster(), "--initial-advertise-peer-urls", member.peer_url),
            "--bump-revision=0",  # The restored data is verified at a revision of the source.
        ]
        member.folder.mkdir(parents=True)
        subprocess.run(list(map(str, command)), check=True, capture_output=True, timeout=_SNAPSHOT_SECONDS)
