"""Injects an exception into every RPC and thread of a real member, and checks what its clients and its log show."""

from __future__ import annotations

import os
import re
import resource
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest
from raftkv_node.api import methods
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.runtime.faults import INTERNAL_FAULT
from raftkv_node.server.services.unary import handler_name

from tests.support.polling import wait_until
from tests.support.server import faulty_member, users
from tests.support.server.processes import START_SECONDS, NodeProcess, channel, cluster
from tests.support.storage import durability_variables

pytestmark = [pytest.mark.slow, pytest.mark.interpreted("functions of the member are replaced")]

SERVICES = {
    methods.LEASE: "leases:LeaseService",
    methods.CLUSTER: "cluster:ClusterService",
    methods.MAINTENANCE: "maintenance:MaintenanceService",
    methods.AUTH: "auth:AuthService",
    methods.LOCKS: "locks:LockService",
    methods.ELECTION: "elections:ElectionService",
    methods.ADMIN: "admin:AdminService",
}
HANDLERS = {
    **{
        method: f"server.services.{SERVICES[method.service]}.{handler_name(method)}"
        for method in Method
        if method.service in SERVICES and method.kind == methods.UNARY
    },
    **{method: "server.services.kv:KVService.handle" for method in Method if method in methods.KEY_SPACE},
    Method.WATCH: "server.streams.watches:Watches._handle",
    Method.RANGE_STREAM: "server.streams.range_streams:RangeStreams.resume",
    Method.LEASE_KEEP_ALIVE: "server.leases.keep_alives:KeepAlives.receive",
    Method.SNAPSHOT: "server.services.snapshot_save:SnapshotService.open",
    Method.OBSERVE: "server.services.elections:ElectionService.observe",
    Method.HEALTH_CHECK: "server.node.health:HealthService.check",
    Method.HEALTH_WATCH: "server.node.health:HealthService.receive",
}
"""The first step of each RPC."""
ADMIN_WRITES = [method for method in Method if method.service == methods.ADMIN and method.writes]

KEY, MANY = {"key": b"k"}, {"key": b"many", "range_end": b"manz"}
RESPOND = "server.services.member_service:MemberService.respond"
LATER_STEPS = [
    (Method.RANGE, KEY, "store.store:Store.start_one_of_many"),
    (Method.RANGE, MANY, "store.mvcc.cached_reader:CachedReader.read"),
    (Method.RANGE, MANY, "store.mvcc.cursor:Cursor.read"),
    (Method.TXN, {"success": [{"request_range": KEY}]}, "store.store:Store.cached_txn"),
    (Method.TXN, {"success": [{"request_range": MANY}]}, "store.mvcc.cursor:Cursor.read"),
    (Method.RANGE_STREAM, MANY, "store.store:Store.open_range"),
    (Method.RANGE_STREAM, MANY, "store.mvcc.cursor:Cursor.read"),
    (Method.RANGE_STREAM, MANY, "server.streams.range_streams:RangeSender._chunk_sent"),
    (Method.WATCH, {"create_request": {**KEY, "start_revision": 1}}, "store.watch.catch_up:cached_events"),
    (Method.WATCH, {"create_request": {**MANY, "start_revision": 1}}, "store.watch.resync_job:ResyncJob.__init__"),
    (Method.WATCH, {"create_request": {**MANY, "start_revision": 1}}, "store.watch.resync_job:ResyncJob._event"),
    (Method.WATCH, {"create_request": {**MANY, "start_revision": 1}}, "store.watch.catch_up:plan_responses"),
    (Method.MEMBER_LIST, {"linearizable": True}, RESPOND),
    (Method.ALARM, {}, RESPOND),
    (Method.DOWNGRADE, {}, "server.services.maintenance:series"),
    (Method.HASH, {}, "store.store:hash_records"),
    (Method.HASH_KV, {}, "store.store:hash_records"),
    (Method.SNAPSHOT, {}, "server.services.snapshot_save:_Builder.start"),
    (Method.LEASE_TIME_TO_LIVE, {}, "server.services.leases:LeaseService._time_to_live"),
    (Method.LEASE_LEASES, {}, "server.services.leases:_list_leases"),
    (Method.LEADER, {"name": b"e"}, "server.services.concurrency:KeyAccess.read"),
    (Method.OBSERVE, {"name": b"e"}, "server.services.concurrency:KeyAccess.read"),
    (Method.AUTHENTICATE, {"name": "root"}, "server.services.auth:AuthService._queue_login"),
    (Method.AUTHENTICATE, {"name": "root"}, "server.services.auth:AuthService._password_check"),
    (Method.AUTHENTICATE, {"name": "root"}, "server.auth.passwords:PasswordChecker.matches"),
    (Method.AUTHENTICATE, {"name": "root", "password": "pw"}, "server.services.auth:AuthService._log_in"),
    (Method.AUTH_STATUS, {}, RESPOND),
    (Method.USER_GET, {"name": "root"}, RESPOND),
    (Method.USER_LIST, {}, RESPOND),
    (Method.ROLE_GET, {"role": "root"}, "server.services.auth:AuthService._authorize_query"),
    (Method.ROLE_LIST, {}, RESPOND),
    (Method.GET_CONFIGURATION, {}, "server.services.admin:configuration_response"),
    (Method.FOLLOWED_KEYS, {}, "server.services.follow:accumulate"),
    (Method.FOLLOWED_RECORDS, {}, "server.services.follow:record_digests"),
    (Method.FOLLOWED_LEASES, {}, "server.services.follow:unconfirmed_leases"),
    (Method.READ_LOG, {}, "server.snapshots.admin_reads:AdminReads.entries"),
    (Method.READ_SNAPSHOT, {}, "server.snapshots.admin_reads:_OpenSnapshot.read"),
    (Method.CONTENTS, {}, "server.snapshots.admin_reads:fill"),
    (Method.LIST_QUOTAS, {}, "server.services.prefix_quotas:_respond_with_quotas"),
]
"""The steps of reads that follow a read index or run on a worker, with a request that reaches them."""
WITHOUT_LATER_STEPS = {Method.STATUS, Method.DESCRIBE, Method.HEALTH_CHECK, Method.HEALTH_WATCH, Method.DEFRAGMENT}
"""The backend thread performs a defragmentation. The other reads are answered at once."""
HTTP_STEPS = [
    ("/metrics", "server.services.metric_values:_store"),
    ("/metrics", "server.metrics.collector:_family"),
    ("/health", "server.services.probes:render_health"),
    ("/readyz", "server.services.probes:render_probe"),
]

SIDE_JOBS = {
    "output": "server.runtime.log_outputs:LogFile._write_all",
    "certificates": "server.transport.failures:FailureLog.check",
    "worker-": "server.runtime.workers:_SharedQueue.get",
    "scrub": "server.integrity.damage.scrubber:scrub_step",
    "volume-meter": "server.space.meter:Meter._read",
    "deleted-files": "server.integrity.deletions.deleted_files:DeletedFiles._find_missing",
    "digest-comparison": "server.integrity.divergence.digests:DigestComparison._compare",
}
ESSENTIAL_THREADS = {
    "store-backend": ("disk", "store.backend.pacing:Pacer.take_bytes"),
    "adr-flush": ("disk", "adr.disk_log:DiskLog.background_pass"),
    "adr-drain": ("adr", "adr.ring_log:DrainedLog.background_pass"),
    "adr-sync": ("local-disk", "adr.local_disk_log:LocalDiskLog.sync"),
}
OTHER_THREADS = {
    "its owner receives the exception": {
        *("worker-apart", "snapshot", "snapshot-sink", "archive-pipe", "pack", "age", "save-files", "watch"),
    },
    "runs once, and `threading.excepthook` reports it": {
        "store-free",
        "shutdown",
        "close-channel",
        "exit-watchdog",
        "progress",
    },
}
"""The threads that are neither essential nor started with `side_job`."""


class FaultyMember(NodeProcess):
    """A member in which `arm` makes one of `targets` raise an exception."""

    targets: tuple[str, ...] = ()
    metadata: tuple[tuple[str, str], ...] = ()

    def raftkv(self) -> list[str]:
        return [sys.executable, "-P", faulty_member.__file__, str(self.folder), ",".join(set(self.targets))]

    def command(self) -> list[str]:
        return [*self.raftkv(), "node", *self.member_flags()]

    def arm(self, target: str, poison: str = "") -> None:
        (self.folder / "staged").write_text(poison)
        (self.folder / "staged").rename(self.folder / target)

    def errors(self, source: str) -> float:
        pattern = rf'^raftkv_internal_errors_total{{source="{source}\d*"}} (.*)$'
        return sum(map(float, re.findall(pattern, self.get("/metrics")[1], re.MULTILINE)))

    def responses(self, method: Method, **fields) -> Iterator[bytes]:
        with channel(self.endpoint) as connection:
            request = method.request(**fields).SerializeToString()
            yield from connection.unary_stream(method.path)(request, START_SECONDS, self.metadata)

    def error_of(self, method: Method, **fields) -> str:
        """Returns the error of a call or the cancel reason of a watch, or an empty string after a success."""
        try:
            for response in self.responses(method, **fields):
                if method == Method.WATCH and not (watch := rpc_pb2.WatchResponse.FromString(response)).created:
                    return watch.cancel_reason
        except grpc.RpcError as error:
            return error.details()
        return ""

    def read(self, **fields) -> list[bytes]:
        (response,) = self.responses(Method.RANGE, **fields)
        return [kv.value for kv in rpc_pb2.RangeResponse.FromString(response).kvs]


@contextmanager
def faulty(root: Path, targets: list[str], mode: str = "adr", size: int = 1, flags: tuple[str, ...] = ()):
    make = type("Member", (FaultyMember,), {"targets": tuple(targets)})
    if mode == "local-disk":
        mode, flags = "adr", (*flags, "--adr-medium=local-disk")
    with cluster(root, size, mode, ("--bcrypt-cost=4", *flags), make) as made:
        yield made.members


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FaultyMember]:
    root = tmp_path_factory.mktemp("faulty")
    targets = [*HANDLERS.values(), *(row[-1] for row in LATER_STEPS + HTTP_STEPS), *SIDE_JOBS.values()]
    flags = (f"--audit-log-path={root / 'audit'}", "--scrub-interval=1s", "--max-txn-ops=1000", "--auth-token-ttl=3600")
    with faulty(root, targets, flags=flags) as (one,):
        one.metadata = users.enable(one).metadata
        assert not one.error_of(Method.PUT, **KEY, value=b"v")
        assert not one.error_of(Method.TXN, success=[{"request_put": {"key": b"many%d" % n}} for n in range(600)])
        yield one


def test_the_tables_cover_every_rpc_and_every_thread() -> None:
    assert set(HANDLERS) == set(Method)
    assert {method for method in Method if not method.writes} - {row[0] for row in LATER_STEPS} == WITHOUT_LATER_STEPS
    files = Path(methods.__file__).parents[1].rglob("*.py")
    source = "".join(file.read_text() for file in files if file.name != "threads.py")
    assert not re.findall(r"\b(?:Thread|threading.Timer)\(", source), "start threads with util/threads.py"
    names = set(re.findall(r'(?:daemon\(|_start_thread\(|Executor\(\w+, )\s*f?"([\w-]+)', source))
    assert names <= set(ESSENTIAL_THREADS).union(*OTHER_THREADS.values())


def test_every_side_job_is_counted_and_starts_again(member: FaultyMember) -> None:
    def have_failed(sources: set[str], times: int) -> bool:
        member.error_of(Method.ROLE_ADD, name="audited")
        return all(member.errors(source) == times for source in sources)

    for times in (1, 2):  # The second failure proves the restart.
        for target in SIDE_JOBS.values():
            member.arm(target)
        wait_until("the failures", lambda times=times: have_failed(set(SIDE_JOBS), times))
    assert all(f"internal error source={source}" in member.log_text() for source in SIDE_JOBS)
    member.error_of(Method.ROLE_ADD, name="afterwards")
    wait_until("an audit record", lambda: "afterwards" in (member.folder.parent / "audit").read_text())


@pytest.mark.parametrize(
    ("method", "fields", "target"),
    LATER_STEPS + [(method, {}, target) for method, target in HANDLERS.items() if method not in ADMIN_WRITES],
    ids=lambda value: getattr(value, "name", value.rpartition(":")[2] if isinstance(value, str) else ""),
)
def test_an_exception_fails_only_its_call(member: FaultyMember, method: Method, fields: dict, target: str) -> None:
    before = member.errors(method.path)
    member.arm(target)
    assert member.error_of(method, **fields).endswith((INTERNAL_FAULT.message, faulty_member.MESSAGE))
    assert member.read(**KEY) == [b"v"]
    wait_until("the count", lambda: member.errors(method.path) == before + 1)
    is_anonymous = method.service == methods.HEALTH or method in (Method.AUTHENTICATE, Method.SNAPSHOT)
    line = f"source={method.path} user={'' if is_anonymous else 'root'}"
    wait_until(line, lambda: line in member.log_text())


@pytest.mark.parametrize(("path", "target"), HTTP_STEPS)
def test_an_exception_fails_only_its_http_request(member: FaultyMember, path: str, target: str) -> None:
    member.arm(target)
    assert [member.get(path)[0] for _ in range(2)] == [500, 200]


@pytest.mark.parametrize(
    ("mode", "target", "method"),
    [
        *((mode, target, Method.PUT) for mode, target in ESSENTIAL_THREADS.values()),
        ("adr", "store.sorted_keys:SortedKeys.add_run", Method.RANGE),
        *(pytest.param("adr", HANDLERS[method], method, marks=pytest.mark.long) for method in ADMIN_WRITES),
    ],
)
def test_a_fatal_exception_exits_with_a_traceback(tmp_path: Path, mode: str, target: str, method: Method) -> None:
    with faulty(tmp_path, [target], mode) as (one,):
        assert not one.error_of(Method.PUT, **KEY)
        one.arm(target)
        one.error_of(method, **{Method.PUT: KEY, Method.RANGE: MANY}.get(method, {}))
        assert one.wait() == 72
        assert "Traceback" in one.log_text() and f"InjectedBug: {faulty_member.MESSAGE}" in one.log_text()
        assert "exiting after a fatal error" in one.log_text().splitlines()[-1]


LOG_CONTINUOUSLY = """
import runpy, sys, time
from raftkv_node.server.transport.failures import FailureLog

def check(self, now):
    while True:
        self._logger.warn("a connection failed")
        time.sleep(0.0001)

FailureLog.check = check
runpy.run_path(sys.argv.pop(1), run_name="__main__")
"""


def test_the_reason_for_an_exit_is_the_last_line_while_another_thread_logs(tmp_path: Path) -> None:
    target = "store.apply.state_machine:StateMachine._apply_batch"

    class Member(FaultyMember):
        targets = (target,)

        def raftkv(self) -> list[str]:
            python, option, *script = super().raftkv()
            return [python, option, "-c", LOG_CONTINUOUSLY, *script]

    with cluster(tmp_path, 1, "adr", make=Member) as made:
        (one,) = made.members
        wait_until("the thread's lines", lambda: "a connection failed" in one.log_text())
        one.arm(target)
        one.error_of(Method.PUT, **KEY)
        assert one.wait() == 72
    assert "exiting after a fatal error" in one.log_text().splitlines()[-1]
    assert "a connection failed" not in one.log_text().partition("Traceback")[2]


@pytest.mark.parametrize(
    ("method", "target", "is_forwarded"),
    [
        (Method.MEMBER_REMOVE, "raft.raft:Raft._append_configuration", False),
        pytest.param(Method.MEMBER_REMOVE, "raft.raft:Raft._append_configuration", True, marks=pytest.mark.long),
        pytest.param(Method.MOVE_LEADER, "raft.raft:Raft._finish_transfer", False, marks=pytest.mark.long),
    ],
)
def test_an_exception_in_the_raft_core_stops_the_leader_whichever_call_causes_it(
    tmp_path: Path, method: Method, target: str, is_forwarded: bool
) -> None:
    with faulty(tmp_path, [target], "disk", size=3) as members:
        leader = next(one for one in members if one.leads())
        follower, other = (one for one in members if one is not leader)
        field = "ID" if method == Method.MEMBER_REMOVE else "targetID"
        request = {field: other.describe().identity.member_id}
        leader.arm(target)
        (follower if is_forwarded else leader).error_of(method, **request)
        assert leader.wait() == 72
        assert f"InjectedBug('{faulty_member.MESSAGE}')" in leader.log_text().splitlines()[-1]


KEEP_ALIVE_STEPS = [
    ("server.leases.keep_alives:KeepAlives._send_round", "receiver"),
    ("server.leases.keep_alives:KeepAlives._renewed", "receiver"),
    ("server.leases.keep_alives:KeepAlives._tail", "receiver"),
    ("server.leases.lessor:Lessor._renewed", "leader"),
    ("server.leases.lessor:Lessor._can_answer", "leader"),
]
FORWARDED_KEEP_ALIVE_STEPS = [
    (f"server.leases.keep_alives:{name}", side)
    for name in ("pack_numbers", "unpack_numbers")
    for side in ("receiver", "leader")
]


def test_an_exception_in_a_round_of_keep_alives_fails_only_that_round(tmp_path: Path) -> None:
    steps = KEEP_ALIVE_STEPS + FORWARDED_KEEP_ALIVE_STEPS
    with faulty(tmp_path, [target for target, _ in steps], "disk", 2, ("--election-timeout=3000",)) as members:
        leader, follower = sorted(members, key=lambda one: not one.leads())
        cases = [*((leader, *step) for step in KEEP_ALIVE_STEPS), *((follower, *step) for step in steps)]
        for lease, (receiver, target, side) in enumerate(cases, 1):
            assert not receiver.error_of(Method.LEASE_GRANT, ID=lease, TTL=600 + lease)  # No TTL's encoding is cached.
            broken = receiver if side == "receiver" else leader
            before = broken.errors(Method.LEASE_KEEP_ALIVE.path)
            broken.arm(target)
            assert receiver.error_of(Method.LEASE_KEEP_ALIVE, ID=lease) == INTERNAL_FAULT.message, (target, side)
            (response,) = receiver.responses(Method.LEASE_KEEP_ALIVE, ID=lease)
            assert 600 + lease == rpc_pb2.LeaseKeepAliveResponse.FromString(response).TTL
            assert broken.errors(Method.LEASE_KEEP_ALIVE.path) == before + 1


def test_sigquit_prints_the_stacks_of_all_threads(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "adr") as made:
        (one,) = made.members
        resource.prlimit(one.pid, resource.RLIMIT_CORE, (0, 0))
        one.signal(signal.SIGQUIT)
        wait_until("the stacks", lambda: all(name in one.log_text() for name in ("in run_node", "in _drain_loop")))


def test_an_entry_that_stops_all_members_is_named_and_the_state_before_it_is_salvaged(tmp_path: Path) -> None:
    target, snapshot = "store.apply.state_machine:StateMachine._apply_batch", str(tmp_path / "salvaged.db")

    def run(*command: str) -> tuple[int, str]:
        variables = os.environ | durability_variables(tmp_path)
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, env=variables)
        return done.returncode, done.stdout + done.stderr

    with faulty(tmp_path, [target], "disk", size=2) as members:
        one = next(other for other in members if other.leads())
        one.metadata = users.enable(one).metadata
        (response,) = one.responses(Method.PUT, **KEY, value=b"before")
        for other in members:
            other.arm(target, "confidential")
        assert one.error_of(Method.PUT, **KEY, value=b"confidential")
        assert one.wait() == 72
    entries = re.findall(r"log entry \d+ \(Put by 'root'\) cannot be applied", one.log_text().splitlines()[-1])
    assert len(entries) == 1, one.log_text()
    assert "Traceback" in one.log_text() and "confidential" not in one.log_text()

    cluster_id = rpc_pb2.PutResponse.FromString(response).header.cluster_id
    salvage = [*one.raftkv(), "salvage", str(one.data_dir), snapshot]
    for command, expected in (
        ([*one.command(), "--force-new-cluster", f"--force-new-cluster-accept-loss={cluster_id:x}"], 72),
        (salvage, 67),
        ([*salvage, "--accept-data-loss"], 0),
    ):
        code, output = run(*command)
        assert code == expected and entries[0] in output and "confidential" not in output, output
    contents = Path(snapshot).read_bytes()
    assert b"before" in contents and b"confidential" not in contents
