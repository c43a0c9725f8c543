"""Maintenance.Defragment: when it starts, when it responds, and what real members do meanwhile."""

from __future__ import annotations

import errno
import hashlib
import math
import os
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from raftkv_node.adr.directory_guard import DirectoryGuard
from raftkv_node.adr.files import Files
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.calls import ClientCall
from raftkv_node.server.runtime.faults import DAMAGED
from raftkv_node.server.services.defragmentation import (
    MAX_PURGE_WAIT_SECONDS,
    MAX_WAITING_CALLS,
    Defragmenter,
    describe_defragmentation,
)
from raftkv_node.store.backend.defragment import COPY_FILE, stable_files
from raftkv_node.store.backend.install import BACKEND
from raftkv_node.store.errors import RESOURCE_EXHAUSTED, TOO_MANY_REQUESTS, UNAVAILABLE, EtcdError

from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess, channel, cluster
from tests.support.store.driver import Driver
from tests.support.store.page_faults import replace_bytes

VALUE = bytes(range(256)) * 200


class RecordedCall(ClientCall):
    def __init__(self, timeout_seconds: float) -> None:
        self.timeout_seconds = timeout_seconds
        self.results: list[bytes | EtcdError] = []

    def ok(self, message: bytes) -> None:
        self.results.append(message)

    def error(self, error: EtcdError) -> None:
        self.results.append(error)


class Rig(Files):
    """A `Defragmenter` on a real store. The test runs the backend's steps and sets the free space."""

    def __init__(self, data_dir: Path) -> None:
        self.free: int | OSError = 1 << 40
        self.driver = Driver(data_dir / BACKEND)
        for number in range(20):
            self.driver.put(b"key", b"%d" % number + VALUE)
        self.driver.commit()
        self.reads: list[Callable[[EtcdError | None], None]] = []
        self.member: Any = SimpleNamespace(
            store=self.driver.store,
            metrics=Metrics(),
            leader_id=0,
            reads=SimpleNamespace(add=lambda done, _now: self.reads.append(done)),
            snapshot_receiver=SimpleNamespace(renaming=False),
        )
        logger = SimpleNamespace(info=lambda *_, **__: None, error=lambda *_, **__: None)
        self.service = Defragmenter(data_dir, self.member, cast(Any, logger), self)

    def free_bytes(self, path: Path) -> int:
        if isinstance(self.free, OSError):
            raise self.free
        return self.free

    def request(self, timeout_seconds: float = math.inf) -> RecordedCall:
        call = RecordedCall(timeout_seconds)
        self.service.request(call, 0.0)
        return call

    def advance(self, now: float = 0.0) -> None:
        """Runs a tick, all possible steps of the backend, and another tick."""
        self.service.tick(now)
        while self.driver.store.backend.step_task():
            pass
        self.service.tick(now)

    def compact(self) -> None:
        self.driver.compact(self.driver.store.revision)

    def purge(self) -> None:
        self.driver.sweep()
        self.driver.commit()

    @property
    def completed(self) -> int:
        return int(self.member.metrics.defragmentation.seconds.count)


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    made = Rig(tmp_path)
    with closing(made.driver):
        yield made


def test_defragmenting_a_damaged_database_returns_the_same_error_as_reading_it(rig, tmp_path):
    assert replace_bytes(tmp_path / BACKEND / "data.mdb", b"19" + VALUE[:9], b"18" + VALUE[:9])
    call = rig.request()
    rig.advance()
    assert call.results == [DAMAGED]


def test_defragmentation_waits_for_earlier_compactions_to_finish(rig: Rig) -> None:
    rig.member.leader_id = 1
    call = rig.request()
    for step in (rig.compact, lambda: rig.reads.pop()(None), rig.driver.sweep, rig.driver.commit):
        rig.advance()
        assert not call.results and describe_defragmentation(rig.member).active
        step()
    reclaimable_bytes = describe_defragmentation(rig.member).reclaimable_bytes
    rig.advance()
    assert call.results == [b""]
    state = describe_defragmentation(rig.member)
    assert min(reclaimable_bytes, state.reclaimed_bytes) > 18 * len(VALUE)
    assert state.finished_unix_seconds and not state.active and not state.error


def test_the_wait_for_compactions_times_out(rig: Rig) -> None:
    rig.compact()
    call = rig.request()
    rig.advance(MAX_PURGE_WAIT_SECONDS)
    assert call.results == [b""] and rig.completed == 1


def test_a_call_returns_success_before_its_deadline_while_defragmentation_continues(rig: Rig) -> None:
    calls = [rig.request(timeout) for timeout in (1.0, 5.0, 600.0)]
    for now, answered in ((0.4, 0), (0.5, 1), (2.9, 1), (3.0, 2), (500.0, 2)):
        rig.service.tick(now)
        assert [call.results for call in calls] == [[b""]] * answered + [[]] * (3 - answered)
    rig.advance(501.0)
    assert [call.results for call in calls] == [[b""]] * 3 and rig.completed == 1


@pytest.mark.parametrize("compacted", [False, True])
def test_concurrent_calls_share_one_defragmentation_unless_a_compaction_separates_them(
    rig: Rig, compacted: bool
) -> None:
    first = rig.request()
    rig.service.tick(0.0)
    if compacted:
        rig.compact()
        rig.purge()
    second = rig.request()
    rig.advance()
    rig.advance()
    assert first.results == second.results == [b""]
    assert rig.completed == 1 + compacted


def test_insufficient_space_fails_the_call_and_is_reported(rig: Rig) -> None:
    rig.free = 1000
    call = rig.request(5.0)
    rig.advance()
    (error,) = call.results
    assert isinstance(error, EtcdError) and error.grpc_code == RESOURCE_EXHAUSTED
    assert error.message == f"raftkv: {describe_defragmentation(rig.member).error}"
    assert "but only 1000 are free" in error.message
    assert rig.member.metrics.defragmentation.failures == 1 and not rig.completed


def test_a_defragment_call_that_waits_for_a_compaction_reports_insufficient_space_before_its_deadline(rig: Rig) -> None:
    rig.free = 1000
    rig.compact()
    call = rig.request(5.0)
    rig.advance(4.0)
    (error,) = call.results
    assert isinstance(error, EtcdError) and error.grpc_code == RESOURCE_EXHAUSTED
    assert error.message.endswith("or wait until the running compaction has finished")
    rig.free = 1 << 40
    rig.purge()
    rig.advance(5.0)
    assert rig.completed == 1, "the request stays valid, because the purge may make the copy fit"


def error_without_quorum(rig: Rig) -> EtcdError:
    """Returns the error of a call that is still waiting for its read index when its deadline approaches."""
    rig.member.leader_id = 1
    call = rig.request(5.0)
    rig.advance(4.0)
    (error,) = call.results
    assert isinstance(error, EtcdError)
    return error


def test_insufficient_space_is_not_blamed_on_a_compaction_if_none_is_running(rig: Rig) -> None:
    rig.free = 1000
    error = error_without_quorum(rig)
    assert error.grpc_code == RESOURCE_EXHAUSTED and error.message.endswith("enlarge the disk")


def test_an_io_error_before_the_copy_starts_is_not_reported_as_insufficient_space(rig: Rig) -> None:
    rig.free = OSError(errno.EIO, os.strerror(errno.EIO))
    error = error_without_quorum(rig)
    assert error.grpc_code == UNAVAILABLE
    assert error.message == f"raftkv: cannot write the defragmented database: {rig.free}"
    call = rig.request()
    for read in rig.reads:
        read(None)
    rig.advance(5.0)
    assert [one.message for one in call.results] == [error.message], "a call without a deadline gets the same error"


def test_a_call_whose_deadline_precedes_the_first_step_of_its_copy_reports_insufficient_space(rig: Rig) -> None:
    rig.free = 1000
    call = rig.request(5.0)
    rig.service.tick(4.0)
    assert [error.grpc_code for error in call.results] == [RESOURCE_EXHAUSTED]


def test_a_call_that_reaches_its_deadline_while_a_failed_copy_is_being_deleted_reports_the_failure(rig: Rig) -> None:
    call = rig.request(5.0)
    rig.service.tick(0.0)
    rig.driver.store.backend.step_task()
    rig.free = 1000
    rig.driver.store.backend.step_task()
    rig.free = 1 << 40
    rig.service.tick(4.0)
    assert describe_defragmentation(rig.member).active
    assert [error.grpc_code for error in call.results] == [RESOURCE_EXHAUSTED]


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_defragment_call_that_waits_for_a_quorum_reports_a_moved_data_directory(
    tmp_path: Path, is_replaced: bool
) -> None:
    data_dir = tmp_path / "data"
    data_dir.mkdir()
    rig = Rig(data_dir)
    with closing(rig.driver), closing(DirectoryGuard(data_dir, data_dir / "wal")) as guard:
        guard.hold([data_dir / BACKEND / "data.mdb"])
        data_dir.rename(tmp_path / "moved")
        if is_replaced:
            data_dir.mkdir()
        error = error_without_quorum(rig)
    assert error.grpc_code == UNAVAILABLE
    assert error.message.endswith(f"the data directory {data_dir} was deleted, emptied or moved")


def test_defragmentation_restarts_after_a_snapshot_replaces_the_backend(rig: Rig) -> None:
    call = rig.request()
    rig.service.tick(0.0)
    rig.member.snapshot_receiver.renaming = True
    rig.driver.store.backend.retire()
    rig.advance()
    assert not call.results and not rig.completed
    rig.member.snapshot_receiver.renaming = False
    rig.advance()
    assert call.results == [b""] and rig.completed == 1


def test_the_number_of_pending_defragment_calls_is_limited(rig: Rig) -> None:
    calls = [rig.request() for _ in range(MAX_WAITING_CALLS + 1)]
    assert [call.results for call in calls] == [[]] * MAX_WAITING_CALLS + [[TOO_MANY_REQUESTS]]


# -- a real member ---------------------------------------------------------------------------------------------------


def data_file(node: NodeProcess) -> Path:
    return node.data_dir / BACKEND / "data.mdb"


@pytest.mark.slow
def test_online_defragmentation_shrinks_the_database_file_and_loses_no_data_if_the_member_is_killed(
    tmp_path: Path,
) -> None:
    with cluster(tmp_path, 1, "disk") as running, channel(running.members[0].endpoint) as connection:
        (node,) = running.members
        kv, maintenance = rpc_pb2_grpc.KVStub(connection), rpc_pb2_grpc.MaintenanceStub(connection)
        for number in range(200):
            kv.Put(rpc_pb2.PutRequest(key=b"%d/%d" % (number % 20 > 0, number), value=VALUE), timeout=60)
        wait_until("commit", lambda: data_file(node).stat().st_size > 200 * len(VALUE))
        revision = kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"1/", range_end=b"10"), timeout=60).header.revision
        kv.Compact(rpc_pb2.CompactionRequest(revision=revision), timeout=60)
        written = 0

        def write() -> bool:
            nonlocal written
            kv.Put(rpc_pb2.PutRequest(key=b"written/%d" % written), timeout=60)
            written += 1
            return True

        # While another process is opening the backend, the copy cannot replace it. The call succeeds nevertheless.
        with stable_files(node.data_dir / BACKEND):
            maintenance.Defragment(rpc_pb2.DefragmentRequest(), timeout=5)
            wait_until("copy", lambda: write() and (node.data_dir / BACKEND / COPY_FILE).exists())
            assert node.metric("etcd_disk_defrag_inflight") == 1
            node.kill()
        node.start()
        running.wait_healthy()
        assert not (node.data_dir / BACKEND / COPY_FILE).exists()
        kv.Range(rpc_pb2.RangeRequest(key=b"key"), timeout=60, wait_for_ready=True)

        watch = rpc_pb2.WatchCreateRequest(key=b"written/", range_end=b"written0", start_revision=revision)
        responses = rpc_pb2_grpc.WatchStub(connection).Watch(
            iter([rpc_pb2.WatchRequest(create_request=watch)]), timeout=120
        )
        snapshot = maintenance.Snapshot(rpc_pb2.SnapshotRequest(), timeout=120)
        call = maintenance.Defragment.future(rpc_pb2.DefragmentRequest(), timeout=120)
        wait_until("response", lambda: write() and call.done(), 120)
        call.result()
        status = maintenance.Status(rpc_pb2.StatusRequest(), timeout=60)
        assert 10 * len(VALUE) < status.dbSizeInUse <= status.dbSize < 30 * len(VALUE)
        assert data_file(node).stat().st_size < 30 * len(VALUE)
        assert node.metric("etcd_disk_defrag_inflight") == 0
        assert node.metric("etcd_disk_backend_defrag_duration_seconds_count") == 1
        state = admin_pb2_grpc.AdminStub(connection).Describe(admin_pb2.DescribeRequest(), timeout=60).defragmentation
        assert node.metric("raftkv_defrag_reclaimed_bytes_total") == state.reclaimed_bytes > 150 * len(VALUE)

        saved = b"".join(response.blob for response in snapshot)
        assert hashlib.sha256(saved[:-32]).digest() == saved[-32:] and len(saved) > 10 * len(VALUE)
        events = (event.kv.key for response in responses for event in response.events)
        assert list(islice(events, written)) == [b"written/%d" % number for number in range(written)]
        responses.cancel()

        node.kill()
        node.start()
        running.wait_healthy()
        found = kv.Range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"), timeout=60, wait_for_ready=True).kvs
        assert [pair.value for pair in found] == [VALUE] * 10 + [b""] * written
