"""Alert scenarios for standalone members, `raftkv archive` and `raftkv follow`."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import grpc
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2, rpc_pb2_grpc

from tests.deployment.alerts.harness import WAIT_SECONDS, Stage, listen
from tests.support.engine.certificates import CertificateAuthority
from tests.support.server import memory_loads
from tests.support.server.processes import RAFTKV, Cluster, NodeProcess, channel, cluster
from tests.support.server.volumes import on_volumes
from tests.support.store.divergence import diverge
from tests.support.values import incompressible
from tests.support.writer import Connect, Writer

_STALLING = Path(__file__).parents[3] / "playground" / "raftkv_playground" / "page" / "stalling"
_VALUE = incompressible(100_000)


class Stallable(NodeProcess):
    """A member whose disk can be stalled, by the mechanism that the playground's web page uses."""

    @property
    def stall_marker(self) -> Path:
        return self.folder / "stalled"

    def command(self) -> list[str]:
        return ["env", f"PLAYGROUND_DISK_STALL={self.stall_marker}", f"PYTHONPATH={_STALLING}", *super().command()]


@contextmanager
def members(
    stage: Stage, name: str, size: int, *extra: str, mode: str = "adr", make: type[NodeProcess] = NodeProcess
) -> Iterator[Cluster]:
    """Starts a cluster that Prometheus scrapes with `name` as the job."""
    with (
        cluster(stage.folder / name, size, mode, ("--minimum-durability", "process", *extra), make) as made,
        stage.scraped(*(one.endpoint for one in made.members), job=name),
    ):
        stage.wait_for(f'etcd_server_has_leader{{job="{name}"}} == 1', size)
        yield made


def writing(endpoint: str, value: bytes = b"x", connect: Connect = channel) -> Writer:
    """Returns a client that continuously overwrites one key and ignores errors."""
    entry = "k", value.decode("latin-1")
    return Writer(
        endpoint, prefix="", threads=1, deadline_seconds=5, pause_seconds=0.01, connect=connect, entry=lambda _: entry
    )


def killed(stage: Stage) -> None:
    """Two of three members are killed, one after the other."""
    with members(stage, "killed", 3) as made:
        first, second, _ = made.members
        with stage.expect_firing("one of three members is killed", "RaftKVMemberDown", job="killed"):
            first.kill()
        with stage.expect_firing("two of three members are killed", "RaftKVNoLeader", job="killed"):
            second.kill()
        with stage.expect_resolved("RaftKVNoLeader", "RaftKVMemberDown", job="killed"):
            first.start()
            second.start()


def damaged(stage: Stage) -> None:
    """A database is truncated while the only other member is down."""
    with members(stage, "damaged", 2) as made:
        first, second = made.members
        alerts = ("RaftKVDataDamaged", "RaftKVRepairBlocked")
        with stage.expect_firing("a database is truncated", *alerts, job="damaged"):
            made.kill_all()
            os.truncate(first.data_dir / "backend" / "data.mdb", 8192)
            first.start()
        with stage.expect_resolved(*alerts, job="damaged"):
            second.start()


def deleted(stage: Stage) -> None:
    """The log of a running member is moved away."""
    with members(stage, "deleted", 1) as made:
        log = made.members[0].data_dir / "wal"
        with stage.expect_firing("the log is moved away", "RaftKVFilesDeleted", job="deleted"):
            moved = log.rename(log.with_name("moved"))
        with stage.expect_resolved("RaftKVFilesDeleted", job="deleted"):
            moved.rename(log)


def diverged(stage: Stage) -> None:
    """A member has an additional key, until it rebuilds its database from the log."""
    with members(stage, "diverged", 2) as made:
        member = made.members[0]
        with stage.expect_firing("a member has an additional key", "RaftKVDataDiverged", job="diverged"):
            member.stop()
            diverge(member.data_dir / "backend")
            member.start()
        with stage.expect_resolved("RaftKVDataDiverged", job="diverged"):
            member.stop()
            shutil.rmtree(member.data_dir / "backend")
            member.start()


def unscrubbed(stage: Stage) -> None:
    """A stalled disk blocks the scrubber."""
    with members(stage, "unscrubbed", 1, "--scrub-interval=2s", make=Stallable) as made:
        (member,) = made.members
        assert isinstance(member, Stallable)
        with stage.expect_firing("a disk hangs", "RaftKVScrubOverdue", job="unscrubbed"):
            member.stall_marker.touch()
        with stage.expect_resolved("RaftKVScrubOverdue", job="unscrubbed"):
            member.stall_marker.unlink()


def stalled(stage: Stage) -> None:
    """A disk stalls while writes fill the log buffer."""
    with members(stage, "stalled", 1, make=Stallable) as made:
        (one,) = made.members
        assert isinstance(one, Stallable)
        with writing(one.endpoint, _VALUE):
            with stage.expect_firing("a disk hangs", "RaftKVDrainStalled", "RaftKVLogBufferNearlyFull", job="stalled"):
                one.stall_marker.touch()
            with stage.expect_resolved("RaftKVDrainStalled", "RaftKVLogBufferNearlyFull", job="stalled"):
                one.stall_marker.unlink()


def slow(stage: Stage) -> None:
    """Each disk flush takes about 0.3 seconds."""
    with members(stage, "slow", 1, mode="disk", make=Stallable) as made:
        (one,) = made.members
        assert isinstance(one, Stallable)
        well = threading.Event()

        def hold_up() -> None:
            while not well.is_set():
                one.stall_marker.touch()
                well.wait(0.3)
                one.stall_marker.unlink()
                well.wait(0.03)

        holding = threading.Thread(target=hold_up)
        with writing(one.endpoint):
            try:
                with stage.expect_firing("each flush takes 0.3 s", "RaftKVSlowCommits", job="slow"):
                    holding.start()
            finally:
                well.set()
            with stage.expect_resolved("RaftKVSlowCommits", job="slow"):
                holding.join()


def busy(stage: Stage) -> None:
    """Transactions saturate a member's event loop."""
    with members(stage, "busy", 1, "--quota-backend-bytes=-1") as made, ExitStack() as load:
        command = ("bench", "txn", "--txn-ops=64", "--val-size=8", "--clients=200", "--duration=2m")
        with stage.expect_firing("transactions at full speed", "RaftKVMemberBusy", job="busy"):
            load.enter_context(running(stage.folder, *command, f"--endpoints={made.members[0].endpoint}"))
        with stage.expect_resolved("RaftKVMemberBusy", job="busy"):
            load.close()


def full(stage: Stage) -> None:
    """The database grows to 90% of its quota, and then reaches the quota."""
    quota = 16 << 20
    with (
        members(stage, "full", 1, f"--quota-backend-bytes={quota}") as made,
        channel(made.members[0].endpoint) as connection,
    ):
        stub = rpc_pb2_grpc.KVStub(connection)  # type: ignore[no-untyped-call]

        def fill(share: float) -> None:
            """Writes values of this share of the quota, or until a write is rejected. The reported size lags behind."""
            for number in range(int(share * quota) // len(_VALUE)):
                try:
                    stub.Put(rpc_pb2.PutRequest(key=b"%f/%d" % (share, number), value=_VALUE), timeout=30)
                except grpc.RpcError as error:
                    if error.code() != grpc.StatusCode.RESOURCE_EXHAUSTED:
                        raise
                    return

        with stage.expect_firing("the database grows to 90% of its quota", "RaftKVDatabaseNearlyFull", job="full"):
            fill(0.9)
        with stage.expect_firing("it grows to its quota", "RaftKVNoSpace", job="full"):
            fill(2.0)
        with stage.expect_resolved("RaftKVNoSpace", "RaftKVDatabaseNearlyFull", job="full"):
            deleted = stub.DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0"), timeout=30)
            stub.Compact(rpc_pb2.CompactionRequest(revision=deleted.header.revision), timeout=30)


def volume_full(stage: Stage) -> None:
    """Another process takes the free space of a member's volume, and then frees it."""
    with (
        on_volumes(stage.folder / "volume", [96 << 20], "disk") as (_, (member,)),
        stage.scraped(member.endpoint, job="volume"),
    ):
        with stage.expect_firing("another process fills the volume", "RaftKVVolumeNearlyFull", job="volume"):
            member.take_free_space()
        with stage.expect_resolved("RaftKVVolumeNearlyFull", job="volume"):
            member.filler.unlink()


def prefix_full(stage: Stage) -> None:
    """A prefix grows to 90% of its quota, which is then raised."""
    with members(stage, "prefix", 1) as made, channel(made.members[0].endpoint) as connection:
        stub = rpc_pb2_grpc.KVStub(connection)  # type: ignore[no-untyped-call]
        admin = admin_pb2_grpc.AdminStub(connection)  # type: ignore[no-untyped-call]
        admin.SetQuota(admin_pb2.Quota(prefix=b"/a/", max_keys=10), timeout=30)
        with stage.expect_firing("a prefix grows to 90% of its quota", "RaftKVPrefixQuotaNearlyFull", job="prefix"):
            for number in range(9):
                stub.Put(rpc_pb2.PutRequest(key=b"/a/%d" % number), timeout=30)
        with stage.expect_resolved("RaftKVPrefixQuotaNearlyFull", job="prefix"):
            admin.SetQuota(admin_pb2.Quota(prefix=b"/a/", max_keys=100), timeout=30)


def memory_full(stage: Stage) -> None:
    """A member restarts with a memory limit below its needs, and then without a limit."""
    with members(stage, "memory", 1) as made:
        (member,) = made.members

        def restart(limit: str) -> None:
            member.stop()
            member.arguments.append(f"--memory-limit={limit}")
            member.start()

        with stage.expect_firing("the memory limit is too low", "RaftKVMemoryNearlyFull", job="memory"):
            restart("16Mi")
        assert "near its memory limit" in member.log_text()
        alarm = stage.expect_firing("keys fill the memory limit", "RaftKVMemoryFull", job="memory")
        with alarm, channel(member.endpoint) as connection:
            memory_loads.fill(rpc_pb2_grpc.KVStub(connection))
        with stage.expect_resolved("RaftKVMemoryNearlyFull", "RaftKVMemoryFull", job="memory"):
            restart("0")


def audit_full(stage: Stage) -> None:
    """The audit log is written to a device that is full."""
    flags = ("--audit-log-path=/dev/full", "--audit-write-prefixes=k")
    with members(stage, "audit", 1, *flags) as made, ExitStack() as writer:
        with stage.expect_firing("the audit log cannot be written", "RaftKVAuditRecordsDropped", job="audit"):
            writer.enter_context(writing(made.members[0].endpoint))
        with stage.expect_resolved("RaftKVAuditRecordsDropped", job="audit"):
            writer.close()


def expiring(stage: Stage) -> None:
    """A certificate is replaced with one that expires in three days, and then with one that is valid for 90 days."""
    (stage.folder / "pki").mkdir()
    authority = CertificateAuthority(stage.folder / "pki")
    pair = authority.pair("member", (-1, 90))
    tls = ("--cert-file", pair.cert, "--key-file", pair.key, "--client-tls", "both")
    with members(stage, "expiring", 1, *tls):
        with stage.expect_firing("a certificate is good for three days", "RaftKVCertificateExpires", job="expiring"):
            authority.pair("member", (-1, 3))
        with stage.expect_resolved("RaftKVCertificateExpires", job="expiring"):
            authority.pair("member", (-1, 90))


@contextmanager
def running(folder: Path, *command: Any, env: dict[str, str] | None = None) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a `raftkv` subcommand for the duration of the block."""
    with (folder / f"{command[0]}.log").open("ab") as log:
        words = [RAFTKV, *map(str, command)]
        process = subprocess.Popen(words, stdout=log, stderr=log, stdin=subprocess.DEVNULL, env=env)
    try:
        yield process
    finally:
        process.send_signal(signal.SIGCONT)
        process.kill()
        process.wait()


def archived(stage: Stage) -> None:
    """The archived cluster goes down, and later `raftkv archive` exits."""
    labels, address = {"cluster": "archived"}, listen()
    behind = ("RaftKVArchiveBehind", "RaftKVArchiveFailing")
    with (
        members(stage, "archived", 1) as made,
        writing(made.members[0].endpoint),
        stage.scraped(address, job="raftkv-backup", **labels),
    ):
        (one,) = made.members
        place = stage.folder / "archive"
        command = ["archive", place, "--endpoints", one.endpoint, "--every", "1s", "--listen", address]
        with running(stage.folder, *command):
            stage.wait_for('raftkv_archive_newest_age_seconds{cluster="archived"} < 30')
            with stage.expect_firing("the archive does not reach the cluster", *behind, **labels):
                one.kill()
            with stage.expect_resolved(*behind, **labels):
                one.start()
        with stage.expect_firing("`raftkv archive` has ended", "RaftKVArchiveMissing", **labels):
            pass
        with ExitStack() as again, stage.expect_resolved("RaftKVArchiveMissing", **labels):
            again.enter_context(running(stage.folder, *command))
            stage.wait_for('raftkv_archive_newest_age_seconds{cluster="archived"} < 30')


def drilled(stage: Stage) -> None:
    """The scratch directory of the restore drill disappears."""
    labels, address = {"cluster": "drilled"}, listen()
    alerts = ("RaftKVRestoreDrillFailing", "RaftKVRestoreDrillOverdue")
    with members(stage, "drilled", 1) as made, stage.scraped(address, job="raftkv-backup", **labels):
        folder = stage.folder / "drilled"
        scratch, moved = folder / "scratch", folder / "moved"
        scratch.mkdir()
        command = ["archive", folder / "archive", "--endpoints", made.members[0].endpoint, "--listen", address]
        with running(folder, *command, "--every=1s", "--drill-every=2s", env={**os.environ, "TMPDIR": str(scratch)}):
            stage.wait_for('raftkv_archive_drill_last_success_timestamp_seconds{cluster="drilled"} > 0')
            with stage.expect_firing("the drill has no scratch directory", *alerts, **labels):
                scratch.rename(moved)
            with stage.expect_resolved(*alerts, **labels):
                moved.rename(scratch)


def _follow_command(source: NodeProcess, replica: NodeProcess) -> list[str]:
    urls = [f"--source=http://{source.endpoint}", f"--endpoints=http://{replica.endpoint}"]
    return ["follow", *urls, f"--buffer={replica.folder / 'follow'}"]


def followed(stage: Stage) -> None:
    """The source of a replica cluster goes down, and later `raftkv follow` exits."""
    address = listen()
    with (
        members(stage, "source", 1) as source,
        members(stage, "follower", 1) as follower,
        writing(source.members[0].endpoint),
        stage.scraped(address, job="raftkv-backup", cluster="follower"),
    ):
        (first,), (second,) = source.members, follower.members
        command = [*_follow_command(first, second), f"--listen={address}"]
        level = 'raftkv_follow_lag_seconds{cluster="follower"} < 5 and raftkv_follow_revision > 1'
        with running(stage.folder, *command):
            stage.wait_for(level)
            with stage.expect_firing("the source is away", "RaftKVFollowerBehind", cluster="follower"):
                first.kill()
            with stage.expect_resolved("RaftKVFollowerBehind", cluster="follower"):
                first.start()
        with stage.expect_firing("`raftkv follow` has ended", "RaftKVFollowerSilent", job="follower"):
            pass
        with ExitStack() as again, stage.expect_resolved("RaftKVFollowerSilent", job="follower"):
            again.enter_context(running(stage.folder, *command))


def cut_over(stage: Stage) -> None:
    """A replica cluster takes over in a cutover, and its source is then stopped."""
    with members(stage, "moved", 1) as source, members(stage, "successor", 1) as successor:
        (first,), (second,) = source.members, successor.members
        cutover = [RAFTKV, *_follow_command(first, second), "--cutover", "--source-is-closed"]
        with stage.expect_firing("a cutover fences its source", "RaftKVMoved", job="moved"):
            subprocess.run(cutover, check=True, stdout=subprocess.DEVNULL, timeout=WAIT_SECONDS)
        assert stage.prometheus is not None
        assert not stage.prometheus.series('ALERTS{alertname="RaftKVCorruptAlarm", job="moved"}')
        with stage.expect_resolved("RaftKVMoved", job="moved"):
            first.stop()


def two_writers(stage: Stage) -> None:
    """A replica cluster is promoted beside its running source, which is then fenced as the runbook advises."""
    labels, address = {"cluster": "promoted"}, listen()
    with (
        members(stage, "production", 1) as source,
        members(stage, "promoted", 1) as replica,
        writing(source.members[0].endpoint),
        running(stage.folder, *_follow_command(source.members[0], replica.members[0]), f"--listen={address}"),
        stage.scraped(address, job="raftkv-backup", **labels),
    ):
        (first,), (second,) = source.members, replica.members
        promote = [RAFTKV, "follow", "--promote", f"--endpoints=http://{second.endpoint}"]
        fence = [RAFTKV, "snapshot", "save", first.folder / "last.db", "--stop-writes", f"--endpoints={first.endpoint}"]
        stage.wait_for('raftkv_follow_revision{cluster="promoted"} > 1')
        with stage.expect_firing("a promotion beside a running source", "RaftKVTwoWriters", **labels):
            subprocess.run(promote, check=True, stdout=subprocess.DEVNULL, timeout=WAIT_SECONDS)
        with stage.expect_resolved("RaftKVTwoWriters", **labels):
            subprocess.run(fence, check=True, stdout=subprocess.DEVNULL, timeout=WAIT_SECONDS)


STANDALONE_SCENARIOS = (
    killed,
    damaged,
    deleted,
    diverged,
    unscrubbed,
    stalled,
    slow,
    full,
    volume_full,
    prefix_full,
    memory_full,
    audit_full,
    expiring,
    archived,
    drilled,
    followed,
    cut_over,
    two_writers,
)
