"""The calls with which an archiver reads the timestamped log and chunked snapshots from a running member."""

from __future__ import annotations

import errno
import time
from pathlib import Path
from unittest.mock import Mock

import grpc
import pytest
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.snapshots.admin_reads import IDLE_SECONDS, MAX_READS, MAX_SNAPSHOTS, AdminReads
from raftkv_node.store import commands
from raftkv_node.store.backend.snapshot import SnapshotSink
from raftkv_node.store.errors import TOO_MANY_REQUESTS
from raftkv_node.store.store import Store

from tests.support.server.processes import cluster
from tests.support.server.workers import Workers
from tests.support.values import incompressible

ReadLog, ReadSnapshot = admin_pb2.ReadLogRequest, admin_pb2.ReadSnapshotRequest


@pytest.mark.slow
def test_the_read_log_and_read_snapshot_rpcs_each_return_all_written_data(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "disk") as members, grpc.insecure_channel(members.members[0].endpoint) as channel:
        keys, admin = rpc_pb2_grpc.KVStub(channel), admin_pb2_grpc.AdminStub(channel)
        began = int(time.time() * 1000)
        value = incompressible(700_000)
        for number in range(12):
            keys.Put(rpc_pb2.PutRequest(key=b"k%d" % number, value=value))
        _reads_the_log(admin, began)
        _reads_a_snapshot(admin, tmp_path / "copy")


def _reads_the_log(admin: admin_pb2_grpc.AdminStub, began: int) -> None:
    index, term, puts, moments = 0, 0, 0, []
    deadline = time.monotonic() + 30
    while not moments or puts < 12:  # A timestamp follows a second after the last put.
        assert time.monotonic() < deadline
        answer = admin.ReadLog(ReadLog(after_index=index, after_term=term))
        assert not answer.gone
        assert answer.ByteSize() < 6 << 20
        for entry in answer.entries:
            index, term = index + 1, entry.term
            if entry.type == 0 and entry.data:
                batch = commands.decode_batch(entry.data)
                puts += batch.kinds.count(commands.PUT)
                moments += [
                    int.from_bytes(payload, "big")
                    for kind, payload in zip(batch.kinds, batch.payloads, strict=True)
                    if kind == commands.TIME
                ]
        assert index <= answer.applied_index
    assert answer.revision == 13
    assert moments == sorted(set(moments))
    assert began - 60_000 < moments[-1] <= int(time.time() * 1000)
    assert admin.ReadLog(ReadLog(after_index=index, after_term=term + 1)).gone
    assert admin.ReadLog(ReadLog(after_index=index + 1000, after_term=term)).gone


def _reads_a_snapshot(admin: admin_pb2_grpc.AdminStub, folder: Path) -> None:
    deadline = time.monotonic() + 30
    while (piece := admin.ReadSnapshot(ReadSnapshot())).revision < 13:  # A snapshot has only data on disk.
        assert time.monotonic() < deadline
        offset = 0
        while not piece.last:  # An unfinished snapshot would keep one of the member's two slots.
            offset += len(piece.data)
            piece = admin.ReadSnapshot(ReadSnapshot(number=piece.number, offset=offset))
        time.sleep(1)
    sink = SnapshotSink(folder, piece.cluster_id, 1 << 30)
    offset = 0
    while True:
        sink.feed(piece.data)
        offset += len(piece.data)
        if piece.last:
            break
        request = ReadSnapshot(number=piece.number, offset=offset)
        piece = admin.ReadSnapshot(request)
        assert admin.ReadSnapshot(request) == piece  # A retry returns the same chunk.
    assert sink.finish().index == piece.index
    store = Store.open(folder, start_thread=False)
    assert (store.revision, store.keys_total, store.applied_index) == (13, 12, piece.index)
    store.close(commit=False)
    with pytest.raises(grpc.RpcError, match="start a new one"):
        admin.ReadSnapshot(ReadSnapshot(number=piece.number, offset=7))


@pytest.mark.parametrize("rpc", ["ReadLog", "ReadSnapshot"])
def test_reads_that_fail_with_an_io_error_do_not_use_up_the_concurrency_limit(rpc: str) -> None:
    workers, failing = Workers(), Mock(side_effect=OSError(errno.EIO, "Input/output error"))
    reads = AdminReads(workers, Mock(read_entries=failing), failing, 1)
    for _ in range(max(MAX_READS, MAX_SNAPSHOTS) + 1):
        call = Mock()
        if rpc == "ReadLog":
            reads.entries(call, ReadLog(), Mock(applied_index=1, revision=1), 0)
        else:
            reads.snapshot(call, ReadSnapshot(), 0.0)
        workers.work()
        assert "Input/output error" in call.error.call_args.args[0].message


def test_an_expired_snapshot_is_closed_only_after_its_running_read_finishes() -> None:
    workers, source = Workers(), Mock(index=1, term=1, revision=1, done=False, read=lambda _: b"chunk")
    reads = AdminReads(workers, Mock(), lambda: source, 1)
    reads.snapshot(Mock(), ReadSnapshot(), 0.0)
    workers.work()  # Opens the snapshot and queues the first read.
    reads.tick(IDLE_SECONDS)
    source.close.assert_not_called()
    workers.work()
    source.close.assert_called_once()


def test_the_contents_rpc_is_rejected_only_while_no_thread_can_be_started() -> None:
    workers, call = Mock(), Mock()
    workers.run_dedicated.side_effect = [RuntimeError("can't start new thread"), None]
    reads = AdminReads(workers, Mock(), Mock(), 1)
    for _ in range(2):
        reads.contents(call, admin_pb2.ContentsRequest(), Mock(revision=1), [], 0)
        call.error.assert_called_once_with(TOO_MANY_REQUESTS)
