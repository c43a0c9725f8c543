"""Regression tests for bugs that a review of the member found."""

from __future__ import annotations

import os
import shutil
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import grpc
import lmdb
import pytest
from raftkv_node.adr.errors import EXIT_DURABILITY, EXIT_MISMATCH, EXIT_PROVEN_LOST
from raftkv_node.adr.log import Log
from raftkv_node.api.kv import Admitted, within_quota
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2, rpc_pb2_grpc
from raftkv_node.raft.raft import Raft
from raftkv_node.raft.ready import FetchRequest
from raftkv_node.server.consensus.replica import Replica
from raftkv_node.server.datadir.identity import IdentityError, load_or_format
from raftkv_node.server.lifecycle.exits import EXIT_FAILED
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.peers.generations import PeerGenerations
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.workers import MAX_QUEUED_JOBS, Workers
from raftkv_node.store import commands
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.errors import NO_SPACE
from raftkv_node.store.store import Store

from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess, channel, free_ports
from tests.support.values import incompressible


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[list[NodeProcess]]:
    """Three members in disk mode that are not started."""
    ports = free_ports(6)
    made = [NodeProcess(f"n{i + 1}", tmp_path / f"n{i + 1}", ports[2 * i], ports[2 * i + 1]) for i in range(3)]
    for one in made:
        one.arguments = ["--initial-cluster", f"{one.name}={one.peer_url}"]
    yield made
    for one in made:
        if one.running:
            one.kill()


@pytest.mark.slow
def test_a_member_with_an_identity_file_but_a_deleted_raft_log_refuses_to_start(nodes: list[NodeProcess]) -> None:
    """A member with its identity and nothing else has forgotten votes and entries: it must not start empty (M1)."""
    member = nodes[0]
    member.start()
    wait_until("healthy member", member.healthy)
    member.kill()
    for path in member.data_dir.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        elif path.name != "identity":
            path.unlink()
    for _ in range(2):
        member.start()
        assert member.wait() == EXIT_PROVEN_LOST, member.log_text()
    assert "its log was lost" in member.log_text()


@pytest.mark.slow
def test_m1_m4_a_wiped_member_does_not_come_back_under_its_old_id(nodes: list[NodeProcess]) -> None:
    """A standalone member finds its ID by its URL. Its peers know the old disk UUID and reject the new one."""
    first, second = nodes[:2]
    first.start()
    wait_until("healthy member", first.healthy)
    with channel(first.endpoint) as connection:
        added = rpc_pb2_grpc.ClusterStub(connection).MemberAdd(rpc_pb2.MemberAddRequest(peerURLs=[second.peer_url]))
    second.arguments = [
        *("--initial-cluster", f"n1={first.peer_url},n2={second.peer_url}", "--initial-cluster-state", "existing"),
    ]
    second.start()
    wait_until("second voter", lambda: second.healthy() and first.metric("raftkv_voters") == 2)
    second.kill()
    shutil.rmtree(second.data_dir)
    first.kill()
    first.start()
    second.start()
    refusal = f"member {added.member.ID:x} has already been bootstrapped, and is bound to another disk"
    wait_until("refusal", lambda: refusal in first.log_text() or refusal in second.log_text())
    assert first.get("/health")[0] != 200, "two members are needed, and one of them has lost its votes"


@pytest.mark.slow
def test_a_member_bootstrapped_on_insufficiently_durable_storage_exits_with_the_matching_code(
    nodes: list[NodeProcess],
) -> None:
    """The operator distinguishes errors by exit code. Regression: the code was 72 until the next start."""
    member = nodes[0]
    ring = member.folder / "ring"
    ring.mkdir(parents=True)
    member.arguments = ["--operated", "--number", "1", "--adr-path", str(ring), "--minimum-durability", "power"]
    member.start()
    wait_until("answer", lambda: member.get("/version")[0] == 200)
    with channel(member.endpoint) as connection:
        stub = admin_pb2_grpc.AdminStub(connection)
        seen = stub.Describe(admin_pb2.DescribeRequest(), timeout=10).identity
        identity = admin_pb2.Identity(
            cluster_id=0xC1, member_id=0xA1, number=1, disk_uuid=seen.disk_uuid, peer_url=member.peer_url
        )
        request = admin_pb2.BootstrapRequest(identity=identity, settings=admin_pb2.Settings(replicas=1, max_voters=1))
        with pytest.raises(grpc.RpcError):
            stub.Bootstrap(request, timeout=30)
    assert member.wait() == EXIT_DURABILITY, member.log_text()


@pytest.mark.slow
def test_a_second_process_on_the_same_data_directory_cannot_overwrite_the_member_id(nodes: list[NodeProcess]) -> None:
    """The log is locked only once there is an identity. Regression: a second process overwrote it on Join."""
    first, second = nodes[0], replace(nodes[1], folder=nodes[0].folder)
    identity = admin_pb2.Identity(cluster_id=0xC1, member_id=0xA1, number=1, peer_url=first.peer_url)
    for member in (first, second):
        member.arguments = ["--operated", "--number", "1"]
    first.start()
    wait_until("answer", lambda: first.get("/version")[0] == 200)
    second.start()
    wait_until("second answer", lambda: second.get("/version")[0] == 200)
    try:
        with channel(first.endpoint) as one, channel(second.endpoint) as two:
            stub = admin_pb2_grpc.AdminStub(one)
            identity.disk_uuid = stub.Describe(admin_pb2.DescribeRequest(), timeout=10).identity.disk_uuid
            settings = admin_pb2.Settings(replicas=1, max_voters=1)
            stub.Bootstrap(admin_pb2.BootstrapRequest(identity=identity, settings=settings), timeout=30)
            identity.member_id = 0xA2
            with pytest.raises(grpc.RpcError):
                admin_pb2_grpc.AdminStub(two).Join(admin_pb2.JoinRequest(identity=identity), timeout=30)
        assert second.wait() == EXIT_FAILED, second.log_text()
        assert first.stop() == 0
        assert load_or_format(first.data_dir, 1, "n1").member_id == 0xA1
    finally:
        second.kill()


@pytest.mark.slow
def test_m5_a_member_on_an_outdated_copy_of_its_volume_exits_even_if_its_peer_has_restarted(
    nodes: list[NodeProcess], tmp_path: Path
) -> None:
    """M5: peers detect a volume that was restored from a snapshot, even if they have restarted since."""
    first, second, _ = nodes
    initial = f"n1={first.peer_url},n2={second.peer_url}"
    for member in (first, second):
        member.arguments = ["--initial-cluster", initial]
        member.start()
    wait_until("healthy members", lambda: first.healthy() and second.healthy())
    assert second.stop() == 0
    shutil.copytree(second.data_dir, tmp_path / "snapshot")
    second.start()
    wait_until("healthy member", second.healthy)
    assert second.stop() == 0
    assert first.stop() == 0
    shutil.rmtree(second.data_dir)
    shutil.copytree(tmp_path / "snapshot", second.data_dir)
    first.start()
    second.start()
    assert second.wait() == EXIT_MISMATCH, second.log_text()
    second.start()  # This start has a generation that no peer knows.
    assert second.wait() == EXIT_MISMATCH, second.log_text()
    assert "was a volume restored?" in second.log_text()


class Jobs:
    """Workers that do a job when the test says so."""

    def __init__(self) -> None:
        self.jobs: list[Callable[[], None]] = []
        self.done: deque[Callable[[], None]] = deque()

    def submit(self, job: Callable[[], None]) -> None:
        self.jobs.append(job)

    def work(self) -> None:
        while self.jobs:
            self.jobs.pop(0)()
            while self.done:
                self.done.popleft()()


def test_m5_log_generations_of_peers_are_persisted_and_a_damaged_file_is_detected(tmp_path: Path) -> None:
    jobs, told = Jobs(), []
    first = PeerGenerations(tmp_path, jobs, lambda: told.append(dict(first.stored)), pytest.fail)
    first.record(0xA1, 7, (1 << 64) - 1)
    first.record(0xB2, 1, 5)
    assert first.stored == {}
    jobs.work()
    expected = {0xA1: (7, (1 << 64) - 1), 0xB2: (1, 5)}
    assert told == [{0xA1: expected[0xA1]}, expected]
    again = PeerGenerations(tmp_path, jobs, pytest.fail, pytest.fail)
    assert again.known == again.stored == expected
    data = (tmp_path / "openings").read_bytes()
    for damaged in (b"", data[:-1], data.replace(b"7", b"8")):
        (tmp_path / "openings").write_bytes(damaged)
        with pytest.raises(IdentityError):
            PeerGenerations(tmp_path, jobs, pytest.fail, pytest.fail)


def test_m5_the_log_generation_of_a_peer_is_not_acknowledged_until_it_is_saved_to_disk(tmp_path: Path) -> None:
    jobs, told, warned = Jobs(), [], []
    kept = PeerGenerations(tmp_path / "folder", jobs, lambda: told.append(1), warned.append)
    kept.record(0xA1, 7, 1)
    jobs.work()
    kept.write()  # Each tick retries.
    jobs.work()
    assert (kept.stored, told, len(warned)) == ({}, [], 1)
    (tmp_path / "folder").mkdir()
    kept.write()
    jobs.work()
    assert (kept.stored, told) == ({0xA1: (7, 1)}, [1])


@pytest.mark.slow
def test_a_member_refuses_to_start_on_the_volume_of_another_member(nodes: list[NodeProcess]) -> None:
    """A PVC that is mounted in the wrong pod would let that pod impersonate the PVC's member."""
    member = nodes[0]
    member.arguments = ["--operated", "--number", "1"]
    member.start()
    wait_until("answer", lambda: member.get("/version")[0] == 200)
    assert member.stop() == 0
    member.arguments = ["--operated", "--number", "2"]
    member.start()
    assert member.wait() == EXIT_MISMATCH, member.log_text()
    assert "belongs to member number 1, not 2" in member.log_text()


def test_a_backend_io_error_reports_the_free_disk_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_backend: Backend, _chunks: object) -> None:
        raise lmdb.Error("mdb_txn_commit: Input/output error")

    store = Store.open(tmp_path, start_thread=False)
    monkeypatch.setattr(Backend, "_write", fail)
    monkeypatch.setattr(os, "statvfs", lambda _path: SimpleNamespace(f_blocks=9, f_bfree=2, f_bavail=2, f_frsize=4096))
    store.apply_empty(1, 1)
    store.set_durable_index(1)
    assert not store.backend.commit_now()
    assert "Input/output error (its disk has 8192 bytes free)" in str(store.failed)
    store.close()


@pytest.mark.slow
def test_puts_are_rejected_at_the_quota_until_space_is_freed(nodes: list[NodeProcess]) -> None:
    """A member must reject growth at its quota, because a full LMDB would stop every member."""
    member = nodes[0]
    member.arguments += ["--quota-backend-bytes", str(2 << 20)]
    member.start()
    wait_until("healthy member", member.healthy)
    with channel(member.endpoint) as connection:
        stub = rpc_pb2_grpc.KVStub(connection)
        with pytest.raises(grpc.RpcError) as refused:
            for number in range(40):
                stub.Put(rpc_pb2.PutRequest(key=b"%d" % number, value=incompressible(100_000)), timeout=30)
        assert refused.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
        assert refused.value.details() == NO_SPACE.message
        revision = stub.DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"0", range_end=b"\0"), timeout=30).header.revision
        stub.Compact(rpc_pb2.CompactionRequest(revision=revision, physical=True), timeout=30)

        def written() -> bool:
            try:
                stub.Put(rpc_pb2.PutRequest(key=b"again", value=incompressible(100_000)), timeout=30)
            except grpc.RpcError as error:
                assert error.details() == NO_SPACE.message
                return False
            return True

        wait_until("room", written)


def test_transactions_without_puts_are_accepted_at_the_quota() -> None:
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k", value=b"v"))
    delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"k"))
    nested = rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(failure=[put]))
    transactions = [[delete], [put], [delete, nested], [delete, delete]]
    payloads = [rpc_pb2.TxnRequest(success=one).SerializeToString() for one in transactions]
    kept = within_quota(commands.TXN, Admitted([1, 2, 3, 4], payloads, []))
    assert (kept.call_ids, kept.errors) == ([1, 4], [(2, NO_SPACE), (3, NO_SPACE)])
    kept = within_quota(commands.PUT, Admitted([5], [b""], []))
    assert (kept.call_ids, kept.payloads, kept.errors) == ([], [], [(5, NO_SPACE)])


@pytest.mark.slow
def test_a_request_larger_than_a_quarter_of_the_log_buffer_succeeds(nodes: list[NodeProcess]) -> None:
    """Any request within --max-request-bytes fits in the log buffer, regardless of the buffer's size and usage."""
    member = nodes[0]
    ring = member.folder / "ring"
    ring.mkdir(parents=True)
    member.arguments += ["--adr-path", str(ring), "--adr-size", "4Mi", "--minimum-durability", "process"]
    member.start()
    wait_until("healthy member", member.healthy)
    with channel(member.endpoint) as connection:
        stub = rpc_pb2_grpc.KVStub(connection)
        for size in (100, 1_500_000, 700_000, 1_572_000, 1_572_000, 900_000, 1_572_000):
            stub.Put(rpc_pb2.PutRequest(key=b"k", value=incompressible(size)), timeout=30)
        with pytest.raises(grpc.RpcError) as refused:
            stub.Put(rpc_pb2.PutRequest(key=b"k", value=bytes(1_573_000)), timeout=30)
        assert refused.value.details() == "etcdserver: request is too large"
    member.kill()
    member.start()
    wait_until("healthy member", member.healthy)


@pytest.mark.slow
def test_large_unknown_protobuf_fields_do_not_crash_the_member(nodes: list[NodeProcess]) -> None:
    """Unknown fields can make a small request exceed --max-request-bytes. They must not reach the log."""
    member = nodes[0]
    ring = member.folder / "ring"
    ring.mkdir(parents=True)
    member.arguments += ["--adr-path", str(ring), "--adr-size", "4Mi", "--minimum-durability", "process"]
    member.start()
    wait_until("healthy member", member.healthy)
    unknown = rpc_pb2.PutRequest(value=bytes(2_097_000)).SerializeToString().replace(b"\x12", b"\xa2\x06", 1)
    revoke = rpc_pb2.LeaseRevokeRequest(ID=5)
    alarm = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=1, alarm=rpc_pb2.NOSPACE)
    revoke.MergeFromString(unknown)
    alarm.MergeFromString(unknown)
    with channel(member.endpoint) as connection:
        with pytest.raises(grpc.RpcError) as refused:
            rpc_pb2_grpc.LeaseStub(connection).LeaseRevoke(revoke, timeout=30)
        assert refused.value.details() == "etcdserver: requested lease not found"
        assert not rpc_pb2_grpc.MaintenanceStub(connection).Alarm(alarm, timeout=30).alarms


@pytest.mark.interpreted("a stand-in for the core")
def test_a_full_worker_queue_fails_a_log_read_without_crashing_the_leader() -> None:
    """If the worker queue is full, the entries for a slow member are fetched later."""

    class Core:
        commit_index = 0
        failed: list[int] = []  # noqa: RUF012  # one test, one list

        def fetch_failed(self, peer: int) -> None:
            self.failed.append(peer)

    workers = Workers(0, lambda: None)
    for _ in range(MAX_QUEUED_JOBS):
        workers.submit(lambda: None)
    core = Core()
    replica = Replica(cast(Raft, core), cast(Log, None), lambda _messages: None, workers, Metrics())
    replica._fetch(FetchRequest(7, 1, 1 << 20))
    replica._take_fetched()
    assert core.failed == [7]


def test_a_reentrant_logger_call_raises_no_error() -> None:
    """The stream raises "reentrant call" if a signal handler logs during another log call."""

    class Busy:
        def write(self, text: str) -> int:
            raise RuntimeError("reentrant call inside <_io.BufferedWriter>")

    Logger(stream=cast(Any, Busy())).info("stopping")
