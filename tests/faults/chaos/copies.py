"""The archive and the replica cluster that run beside a cluster, and the comparison of their data with its history."""

from __future__ import annotations

import random
import re
import shutil
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import grpc
from raftkv_node.backup.packing import AGE_MAGIC
from raftkv_node.follow.replicator import Disputed
from raftkv_node.follow.target import FOLLOWING
from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.store.encoding import main_of
from raftkv_node.store.errors import LEASE_EXISTS

from tests.faults.chaos.api_clients import Administrator
from tests.faults.chaos.load import ALL, Op, Put, Range, Record, Session, Txn
from tests.faults.chaos.members import PASSWORD, ChaosCluster, NotHealed, retry_until
from tests.support.backup.keys import key_file, new_key
from tests.support.combined.requests import Requests
from tests.support.histories.checker import Contradiction, check
from tests.support.server.processes import RAFTKV, NodeProcess, channel, free_ports
from tests.support.store.model import State

COMMAND_SECONDS = 180.0
VALUE_BYTES = 256 << 10
LEASE_SECONDS = 86_400
PUTS_PER_TXN = 100
CONCURRENT_CALLS = 16
MAX_COMPARED_TTLS = 300
MECHANISMS = ("archive restored", "cutover", "promote", "source restored")


@dataclass
class Command(NodeProcess):
    """A `raftkv` process other than a member. `arguments` is its whole command line."""

    def command(self) -> list[str]:
        return self.arguments

    def has_stopped_for_dispute(self) -> bool:
        return self.log_text().rstrip().endswith(str(Disputed()))

    def check_running(self) -> None:
        if not self.running:
            raise NotHealed(f"raftkv {self.name} has exited:\n{self.log_text()[-2000:]}")


@dataclass
class SingleMember(NodeProcess):
    """A cluster of one member, which holds a copy of the data."""

    incarnation: int = 0
    is_damaged: bool = False

    def open_channel(self) -> grpc.Channel:
        return channel(self.endpoint, ("grpc.max_receive_message_length", -1))


class Copies(ExitStack):
    """Context manager that owns the processes of the copies."""

    def __init__(self, cluster: ChaosCluster, record: Record, seed: str) -> None:
        super().__init__()
        self._cluster, self._record, self._epoch = cluster, record, cluster.epoch
        self._rng = random.Random(seed)
        self._archive, self._password_file = cluster.root / "archived", cluster.root / "password"
        self._password_file.write_text(PASSWORD)
        self._replica = self._member("replica", f"--memory-limit={self._epoch.replica_memory_limit_mib << 20}")
        self._keys: list[str] = []
        self._key_file = cluster.root / "backup-keys"
        self._key_flags = [f"--encryption-key-file={self._key_file}"] if self._epoch.encrypted else []
        self._commands: list[Command] = []
        self.lock = threading.Lock()
        self.expects_dispute = False
        """Whether this round has made the source's data diverge, which stops `raftkv follow` (D22)."""

    # -- processes -----------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Starts the archiver and `raftkv follow` with the current members' endpoints."""
        if self._epoch.archive:
            self._commands.append(self._start_archiver())
        if self._epoch.replica:
            if self._replica.process is None:
                self._replica.start()
            self._commands.append(self._start("follow", self._follow(self._replica, *self._source())))

    def kill(self) -> None:
        """Kills both commands, which must have survived every fault other than a dispute."""
        while self._commands:
            command = self._commands.pop()
            if not (self.expects_dispute and command.has_stopped_for_dispute()):
                command.check_running()
            command.kill()

    def _member(self, name: str, *flags: str) -> SingleMember:
        member = SingleMember(name, self._cluster.root / name, *free_ports(2), ["--minimum-durability=process", *flags])
        self.callback(lambda: member.running and member.kill())
        return member

    def _start(self, name: str, arguments: list[str]) -> Command:
        command = Command(name, self._cluster.root / name, 0, 0, arguments)
        command.start()
        self.callback(command.kill)
        return command

    def _start_archiver(self) -> Command:
        self._keys.insert(0, new_key())
        key_file(self._key_file, *self._keys)
        return self._start("archive", [RAFTKV, "archive", str(self._archive), "--every=1s", *self._backup_flags()])

    def _backup_flags(self) -> list[str]:
        packing = [*self._key_flags, "--compress"] if self._epoch.encrypted else []
        return [f"--endpoints={self._urls()}", *self._tls("--"), *self._login("--"), *packing]

    def _follow(self, replica: SingleMember, *flags: str) -> list[str]:
        target = [f"--endpoints=http://{replica.endpoint}", f"--buffer={replica.folder / 'buffer'}", *self._login("--")]
        return [RAFTKV, "follow", *target, *flags]

    def _source(self) -> list[str]:
        return [f"--source={self._urls()}", *self._tls("--source-"), *self._login("--source-")]

    def _urls(self) -> str:
        return ",".join(f"{one.scheme}://{one.endpoint}" for one in self._cluster.members)

    def _tls(self, prefix: str) -> list[str]:
        return self._cluster.certificates.client_arguments(prefix) if self._cluster.certificates else []

    def _login(self, prefix: str) -> list[str]:
        return [f"{prefix}user=root", f"{prefix}password-file={self._password_file}"] if self._epoch.auth else []

    def _session(self, member: SingleMember) -> Session:
        """Returns a session whose calls are not part of the cluster's history."""
        return self.enter_context(Session("reader", Record(auth=self._epoch.auth)).at(member))

    # -- checks --------------------------------------------------------------------------------------------------------

    def verify(self) -> None:
        """Writes a backlog, lets the copies catch up, and compares them with the history. The cluster may be fenced."""
        if not (self._epoch.archive or self._epoch.replica):
            return
        leases = self._write_backlog()
        timeline = check(self._record.history).timeline
        if self._epoch.archive:
            first, last = self._rng.choice(self._wait_for_archive(timeline.revision))
            for revision, granted in ((self._rng.randint(first, last), []), (timeline.revision, leases)):
                with self._restored(self._member("restored"), revision) as restored:
                    self._compare(restored, revision, timeline.history[revision], granted)
                self._record.mechanisms.append("archive restored")
        if self._epoch.encrypted:
            self._check_encrypted(timeline.revision)
        if self._epoch.replica:
            self._open_replica(timeline.revision)
            self._compare(self._session(self._replica), 0, timeline.newest, leases)
            self._record.mechanisms.append(self._epoch.replica)
        if self._epoch.source_restored:
            self._follow_restored_source(timeline.revision)
            self._record.mechanisms.append("source restored")

    def _check_encrypted(self, revision: int) -> None:
        """Compares a snapshot with the archive, and searches for plaintext, also in unfinished files."""
        snapshot = self._cluster.root / "encrypted.db"
        _run([RAFTKV, "snapshot", "save", str(snapshot), *self._backup_flags()])
        states = [f"--from={self._archive}", f"--from-revision={revision}", f"--to={snapshot}"]
        if "No keys differ" not in (text := _run([RAFTKV, "diff", "", *states, *self._key_flags]).stdout):
            raise Contradiction("COPY_HAS_THE_KEYS", f"the snapshot differs from the archive:\n{text}")
        for file in filter(Path.is_file, (snapshot, *self._archive.rglob("*"))):
            data = file.read_bytes()
            if data and not data.startswith((AGE_MAGIC, b"{")):
                raise Contradiction("COPY_IS_ENCRYPTED", f"{file} is neither encrypted nor a JSON document")

    def _write_backlog(self) -> list[int]:
        """Writes leases and values while no copy is updated, and returns the lease IDs."""
        administrator = Administrator("administrator", self._record, self._cluster, str(self._rng.random()))
        with Session("backlog", self._record).at(self._cluster.members[0]) as session:
            if self._epoch.replica:  # Otherwise the backlog would usually arrive in a snapshot.
                revision = session.call_with_retries(Range(key=ALL)).header.revision
                self._follow_until(self._replica, self._source(), revision, served=True).kill()
            administrator.start()  # The backlog may reach the database quota.
            try:
                self._write_values(session, self._epoch.backlog_mib)
                return self._write_leases(session)
            finally:
                administrator.stop()
                administrator.join()

    def _write_leases(self, session: Session) -> list[int]:
        leases = [next(self._record.lease_ids) for _ in range(self._epoch.backlog_leases)]
        grants = (rpc_pb2.LeaseGrantRequest(ID=lease, TTL=LEASE_SECONDS) for lease in leases)
        with ThreadPoolExecutor(CONCURRENT_CALLS) as pool:
            list(pool.map(lambda grant: session.call_with_retries(grant, LEASE_EXISTS), grants))
        puts = [Op(request_put=Put(key=b"leased/%d" % lease, value=b"v", lease=lease)) for lease in leases]
        for start in range(0, len(puts), PUTS_PER_TXN):
            session.call_with_retries(Txn(success=puts[start : start + PUTS_PER_TXN]))
        return leases

    def _write_values(self, session: Session, size_mib: int) -> int:
        """Writes new values to the same keys at each call, and returns the last revision."""
        values = Requests(self._rng, str(self._rng.random()), ())
        for number in range((size_mib << 20) // VALUE_BYTES):
            response = session.call_with_retries(Put(key=b"values/%d" % number, value=values.value(VALUE_BYTES)))
        return response.header.revision

    def _wait_for_archive(self, revision: int) -> list[tuple[int, int]]:
        """Runs the archiver up to a revision, and returns the ranges of revisions that it reports as restorable."""
        archiver, ranges = self._start_archiver(), []

        def has_revision() -> bool:
            archiver.check_running()
            status = _run([RAFTKV, "archive", "status", str(self._archive)], may_fail=True).stdout
            ranges[:] = [
                (int(a), int(b or a)) for a, b in re.findall(r"restored: revisions? (\d+)(?: to (\d+))?", status)
            ]
            return any(last >= revision for _, last in ranges)

        retry_until(f"archive at revision {revision}", has_revision, pause_seconds=1.0)
        archiver.kill()
        return ranges

    @contextmanager
    def _restored(self, member: SingleMember, revision: int) -> Iterator[Session]:
        flags = [f"--name={member.name}", f"--data-dir={member.data_dir}", f"--to-revision={revision}"]
        flags += [
            f"--initial-cluster={member.name}={member.peer_url}",
            f"--initial-advertise-peer-urls={member.peer_url}",
            "--bump-revision=0",  # The comparison reads the restored revision.
        ]
        _run([RAFTKV, "snapshot", "restore", str(self._archive), *flags, *self._key_flags])
        member.start()
        yield self._session(member)
        member.kill()
        shutil.rmtree(member.data_dir)

    def _open_replica(self, revision: int) -> None:
        if self._epoch.replica == "cutover":
            _run(self._follow(self._replica, *self._source(), "--cutover", "--source-is-closed"))
        else:
            self._follow_until(self._replica, self._source(), revision, served=True).check_running()
            _run(self._follow(self._replica, "--promote"))

    def _follow_until(self, replica: SingleMember, source: list[str], revision: int, served: bool) -> Command:
        """Starts `raftkv follow`, and returns it when it exits or the replica has received, or serves, a revision."""
        follow, session = self._start("follow", self._follow(replica, *source)), self._session(replica)

        def has_revision() -> bool:
            state = session.call_with_retries(admin_pb2.FollowStep())
            reached = state.revision * (state.phase == FOLLOWING) if served else main_of(state.position or bytes(16))
            return reached >= revision or not follow.running

        retry_until(f"{replica.name} at revision {revision}", has_revision, pause_seconds=0.005)
        return follow

    def _follow_restored_source(self, revision: int) -> None:
        """Lets a source reuse its revisions after a restore, and kills `raftkv follow` at random points.

        A promotion may then fail. If it succeeds, the replica cluster must hold exactly one of the source's histories.
        """
        source, replica, histories = self._member("source"), self._member("second-replica"), []
        flags = [f"--source=http://{source.endpoint}", *self._login("--source-")]
        replica.start()
        for served_share in (0.25, 0.75):
            with self._restored(source, revision) as session:
                last = self._write_values(session, 16)
                histories.append(_contents(session))
                served = self._rng.random() < served_share
                self._follow_until(replica, flags, self._rng.randint(revision + 1, last), served).kill()
        promoted = _run(self._follow(replica, "--promote"), may_fail=True).returncode == 0
        if promoted and _contents(self._session(replica)) not in histories:
            raise Contradiction("COPY_HAS_ONE_HISTORY", "the promoted data matches neither history of its source")

    def _compare(self, session: Session, revision: int, expected: State, leases: list[int]) -> None:
        name, found = session.member.name, _contents(session, revision)
        if keys := sorted(key for key in {*found, *expected} if found.get(key) != expected.get(key)):
            text = f"{len(keys)} keys of {name} differ at revision {revision}, for example {keys[:5]}"
            raise Contradiction("COPY_HAS_THE_KEYS", text)
        for lease in self._rng.sample(leases, min(len(leases), MAX_COMPARED_TTLS)):
            seconds = session.call_with_retries(rpc_pb2.LeaseTimeToLiveRequest(ID=lease)).grantedTTL
            if seconds != LEASE_SECONDS:
                text = f"lease {lease} of {name} has a TTL of {seconds} s instead of {LEASE_SECONDS} s"
                raise Contradiction("COPY_HAS_THE_LEASES", text)


def _contents(session: Session, revision: int = 0) -> State:
    return {kv.key: kv for kv in session.call_with_retries(Range(key=ALL, range_end=ALL, revision=revision)).kvs}


def _run(command: list[str], may_fail: bool = False) -> subprocess.CompletedProcess[str]:
    try:
        result = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False)
    except subprocess.TimeoutExpired as error:
        raise NotHealed(f"{error}:\n{(error.stdout or b'').decode()}{(error.stderr or b'').decode()}") from None
    was_refused = result.returncode > 0 and "Traceback" not in result.stderr
    if result.returncode and not (may_fail and was_refused):
        raise NotHealed(f"{' '.join(command)} exited with {result.returncode}:\n{result.stdout}{result.stderr}")
    return result
