"""The measurements that `benchmarks.scale` takes on one store at one size.

The cluster is filled with pods, and then the same number of updates turn half of the data into history. The steps run
in this order: restart, catch-up, backup, compaction, restore. The compaction follows the backup, so that every other
step handles the full size. The restore runs after the cluster is deleted, which saves disk space. No member serves
during a restore, so it has no write latency.

A restarted, added or restored member must report the same number of pods and the same hash of all revisions as the
leader did after the fill. Otherwise the step fails and reports no figure.
"""

from __future__ import annotations

import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from tempfile import TemporaryDirectory

import grpc
from raftkv_node.bench.runner import Progress, Size, run
from raftkv_node.bench.templates import Shape
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks import pods
from benchmarks.clusters import Cluster, restore, save
from benchmarks.lease_renewals import Nodes
from benchmarks.load_generator import KEY_BYTES
from benchmarks.stages import IDLE_DEADLINE_SECONDS, Figures, record_idle_cpus, wait_until_idle
from tests.support.machine import memory_bytes
from tests.support.server.processes import NodeProcess

WRITES_PER_SECOND = 200
"""The light load: the Lease renewals of 2,000 nodes."""
_LEASES = 2_000
_PODS = Shape(b"/pods/", KEY_BYTES - 1, 0)
_TIMEOUT_SECONDS = 3600.0
_BASELINE_SECONDS = 20.0
_PROGRESS_SECONDS = 60.0
_MEMORY_SAMPLE_SECONDS = 0.2
_PROMOTION_POLL_SECONDS = 0.1
_MAX_FAILED_PUTS_SHARE = 0.01
"""One disk stall can fail all 100 puts in flight. That must not discard a fill that has taken many minutes."""


@dataclass(frozen=True)
class Store:
    """etcd or RaftKV, with the binaries that save and restore its snapshots."""

    name: str
    make: Callable[[int, Path, tuple[str, ...]], Cluster]
    """Returns a cluster, given its number of members, its parent directory and additional flags."""
    etcdctl: Path
    restore_binary: Path


@dataclass(frozen=True)
class Contents:
    """A summary of a member's pods and their history."""

    keys: int
    history_hash: int


def contents(cluster: Cluster, member: NodeProcess, revision: int) -> Contents:
    """Returns a summary of the member's own data up to a revision. The member reads all of that data."""
    count = rpc_pb2.RangeRequest(key=_PODS.prefix, range_end=_PODS.end, count_only=True, serializable=True)
    with cluster.channel(member, "root") as channel:
        keys = rpc_pb2_grpc.KVStub(channel).Range(count, timeout=_TIMEOUT_SECONDS).count
        request = rpc_pb2.HashKVRequest(revision=revision)
        return Contents(keys, rpc_pb2_grpc.MaintenanceStub(channel).HashKV(request, timeout=_TIMEOUT_SECONDS).hash)


@dataclass
class ScaleRun:
    """One store at one size. Each figure and each failure is printed as soon as it is known."""

    store: Store
    gigabytes: float
    members: int
    on_figure: Callable[[ScaleRun, str], None]
    with_backup: bool = True
    figures: Figures = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    failed: bool = False
    _revision: int = 0
    """The revision at the end of the fill."""
    _expected: Contents | None = None

    @property
    def title(self) -> str:
        return f"{self.store.name}, {self.gigabytes:g} GB"

    def measure(self, parent: Path) -> None:
        """Runs all steps in a temporary directory. A failed step is recorded, and the next one runs if it can."""
        flags = ("--quota-backend-bytes", str(max(2 << 30, int(3e9 * self.gigabytes))))
        with TemporaryDirectory(prefix="bench-scale-", dir=parent) as name, self._step("run"):
            directory, backup = Path(name), Path(name) / "backup.db"
            with self.store.make(self.members, directory, flags) as cluster, self._peak_memory(cluster):
                self._measure_cluster(cluster, backup)
            if "backup" in self.figures:
                with self._step("restore"):
                    self._restore(self.store.make(1, directory, flags), backup)

    def _record(self, figures: Figures) -> None:
        for name, value in figures.items():
            self.figures[name] = value
            self.on_figure(self, name)

    def _note(self, text: str) -> None:
        self.notes.append(text)
        print(f"{self.title}: {text}", flush=True)

    @contextmanager
    def _step(self, name: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # The other steps and the other store are still worth measuring.
            output = error.stderr if isinstance(error, subprocess.CalledProcessError) else b""
            self.failed = True
            self._note(f"the {name} failed: {error} {output.decode(errors='replace')[-2000:]}".strip())

    @contextmanager
    def _peak_memory(self, cluster: Cluster) -> Iterator[None]:
        """Samples the anonymous memory of each member, including its child processes, and records the maximum."""
        peak, done = 0, threading.Event()

        def sample() -> None:
            nonlocal peak
            while True:
                for member in cluster.members:
                    with suppress(OSError, LookupError):  # The member has been killed.
                        peak = max(peak, memory_bytes(member.pid, "RssAnon") + member.children_anonymous_bytes())
                if done.wait(_MEMORY_SAMPLE_SECONDS):
                    return

        sampler = threading.Thread(target=sample)
        sampler.start()
        try:
            yield
        finally:
            done.set()
            sampler.join()
        self._record({"memory-peak": peak})

    def _measure_cluster(self, cluster: Cluster, backup: Path) -> None:
        record_idle_cpus(cluster)
        nodes = Nodes(cluster, _LEASES, WRITES_PER_SECOND, _TIMEOUT_SECONDS)
        with self._members_checked(cluster):
            self._fill(cluster)
        baseline_seconds = _BASELINE_SECONDS * min(1.0, self.gigabytes)
        self._record({"idle-p99": self._during_writes(nodes, "idle", lambda: time.sleep(baseline_seconds))[1]})
        steps = {
            "restart": self._restart,
            "catch-up": self._catch_up if self.members > 1 else None,
            "backup": (lambda nodes: self._backup(nodes, backup)) if self.with_backup else None,
            "compaction": self._compact,
        }
        for name, step in steps.items():
            if step is not None:
                with self._step(name), self._members_checked(cluster):
                    self._settle(cluster)
                    step(nodes)

    @contextmanager
    def _members_checked(self, cluster: Cluster) -> Iterator[None]:
        """Raises if a member has exited by the end of the block, for example because of its memory limit."""
        try:
            yield
        finally:
            for member in cluster.members:
                assert member.process is not None
                if (code := member.process.poll()) is not None:
                    raise RuntimeError(f"member {member.name} exited with code {code}:\n{member.log_text()[-2000:]}")

    def _settle(self, cluster: Cluster) -> None:
        if not wait_until_idle(cluster, IDLE_DEADLINE_SECONDS * min(1.0, self.gigabytes)):
            self._note("the members were still busy when a step started")

    def _fill(self, cluster: Cluster) -> None:
        """Creates the pods, updates as many at random, and records the size and the memory of the idle members."""
        variants = max(1, min(pods.VARIANTS, int(pods.VARIANTS * self.gigabytes)))
        plan, target = pods.put_pods(variants), cluster.target(leader_only=True)
        keys = max(1, int(self.gigabytes * 1e9 / 2 / pods.mean_bytes(variants)))
        size = Size(clients=100, connections=5, total=keys, key_space=keys, call_timeout_seconds=60.0, seed=7)
        seconds, failed, before = 0.0, 0, target.revision()
        for one in (replace(size, sequential=True), size):
            progress = Progress(one, in_place=False)
            outcome = run(target, plan, one, _PODS, on_interval=progress, interval_seconds=_PROGRESS_SECONDS)
            if outcome.interrupted:
                raise KeyboardInterrupt
            seconds, failed = seconds + outcome.snapshot.elapsed_seconds, failed + outcome.errors
            if outcome.snapshot.failure or failed > _MAX_FAILED_PUTS_SHARE * 2 * keys:
                raise RuntimeError(f"{failed} puts failed: {outcome.snapshot.failure or outcome.snapshot.errors[0][2]}")
        if failed:
            self._note(f"{failed} of {2 * keys:,} puts failed during the fill")
        self._record({"fill": seconds})
        self._settle(cluster)
        self._record(
            {
                "database": cluster.database_bytes(),
                "memory-anonymous": max(memory_bytes(member.pid, "RssAnon") for member in cluster.members),
                "memory-resident": max(member.resident_bytes() for member in cluster.members),
            }
        )
        self._revision = cluster.target(leader_only=True).revision()
        self._expected = contents(cluster, cluster.leader(), self._revision)
        if self._expected.keys < keys - failed or self._revision - before < 2 * keys - failed:
            raise RuntimeError(
                f"the leader has {self._expected.keys} pods in {self._revision - before} revisions, "
                f"but {keys} pods were written in {2 * keys} revisions"
            )

    def _verify(self, cluster: Cluster, member: NodeProcess) -> None:
        if (found := contents(cluster, member, self._revision)) != self._expected:
            raise RuntimeError(f"member {member.name} has {found}, but the leader had {self._expected}")

    def _during_writes(self, nodes: Nodes, name: str, action: Callable[[], object]) -> tuple[float, float]:
        """Runs an action under the light load. Returns its duration and the p99 (infinite if a write failed)."""
        nodes.target = nodes.cluster.target(leader_only=True)
        measured = nodes.during_renewals(action)
        while nodes.notes:
            self._note(f"{name}: {nodes.notes.pop()}")
        return measured

    def _restart(self, nodes: Nodes) -> None:
        """Kills a follower, or the only member, and measures the time from its start to a linearizable read."""
        cluster, member, figures = nodes.cluster, nodes.cluster.followers()[0], Figures()

        def restart() -> None:
            member.kill()
            began = time.monotonic()
            _start_and_wait(cluster, member)
            figures["restart"] = time.monotonic() - began

        if self.members == 1:
            restart()
        else:
            _, figures["restart-p99"] = self._during_writes(nodes, "restart", restart)
        figures["memory-restarted"] = memory_bytes(member.pid, "RssAnon")
        self._verify(cluster, member)
        self._record(figures)

    def _catch_up(self, nodes: Nodes) -> None:
        """Replaces a follower with an empty member, and measures the time from its start to a linearizable read."""
        # The other follower is restarted. A member that has just received a snapshot would have no log to replay.
        cluster, member = nodes.cluster, nodes.cluster.followers()[-1]
        member.kill()
        cluster.replace(member)
        seconds, p99 = self._during_writes(nodes, "catch-up", lambda: _start_and_wait(cluster, member))
        self._verify(cluster, member)
        self._record({"catch-up": seconds, "catch-up-p99": p99})

    def _backup(self, nodes: Nodes, file: Path) -> None:
        seconds, p99 = self._during_writes(nodes, "backup", lambda: save(nodes.cluster, file, self.store.etcdctl))
        self._record({"backup": seconds, "backup-p99": p99, "backup-size": file.stat().st_size})

    def _compact(self, nodes: Nodes) -> None:
        seconds, p99 = self._during_writes(nodes, "compaction", lambda: nodes.compact(self._revision))
        with nodes.cluster.channel() as channel:
            request = rpc_pb2.RangeRequest(key=_PODS.key(0), revision=self._revision - 1)
            try:
                rpc_pb2_grpc.KVStub(channel).Range(request, timeout=_TIMEOUT_SECONDS)
            except grpc.RpcError as error:
                if error.code() != grpc.StatusCode.OUT_OF_RANGE:
                    raise
            else:
                raise RuntimeError(f"revision {self._revision - 1} is still readable")
        self._record({"compaction": seconds, "compaction-p99": p99})

    def _restore(self, cluster: Cluster, file: Path) -> None:
        """Restores the backup into a cluster of one member, deletes the backup, and starts the member."""
        began = time.monotonic()
        restore(cluster, file, self.store.restore_binary)
        figures = {"restore": time.monotonic() - began}
        file.unlink()
        cluster.start_seconds, began = _TIMEOUT_SECONDS, time.monotonic()
        with cluster:
            figures["restored-start"] = time.monotonic() - began
            self._verify(cluster, cluster.members[0])
        self._record(figures | {"restored-total": figures["restore"] + figures["restored-start"]})


def _start_and_wait(cluster: Cluster, member: NodeProcess) -> None:
    member.start()
    cluster.wait_healthy(_TIMEOUT_SECONDS)
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    # RaftKV adds a voter as a learner, and promotes it when it has caught up. A learner rejects most requests.
    while member.metric("etcd_server_is_learner"):
        if time.monotonic() > deadline:
            raise RuntimeError(f"member {member.name} was not promoted:\n{member.log_text()[-2000:]}")
        time.sleep(_PROMOTION_POLL_SECONDS)
