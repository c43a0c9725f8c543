"""Real members that hold different data overwrite nothing until a person chooses the data to keep."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from raftkv_node import cli
from raftkv_node.backup.etcd_file import SnapshotFile
from raftkv_node.follow.source import Rate, Source
from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.pb.admin_pb2_grpc import AdminStub
from raftkv_node.pb.rpc_pb2_grpc import KVStub, MaintenanceStub
from raftkv_node.remote.client import Access, Remote

from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, NodeProcess, channel, cluster
from tests.support.store.divergence import diverge

pytestmark = pytest.mark.slow


def call(member: NodeProcess, stub: type, rpc: str, request: Any) -> Any:
    with channel(member.endpoint) as connection:
        return getattr(stub(connection), rpc)(request, timeout=30, wait_for_ready=True)


def describe(member: NodeProcess) -> admin_pb2.DescribeResponse:
    return call(member, AdminStub, "Describe", admin_pb2.DescribeRequest())


def groups(member: NodeProcess) -> list[list[str]]:
    return sorted(sorted(group.names) for group in describe(member).integrity.dispute.groups)


def has(member: NodeProcess, key: bytes) -> bool:
    return bool(call(member, KVStub, "Range", rpc_pb2.RangeRequest(key=key, serializable=True)).count)


def resolve(member: NodeProcess, keep: str, dispute_id: str = "") -> int:
    dispute_id = dispute_id or describe(member).integrity.dispute.id
    return cli.main(["dispute", "resolve", dispute_id, "--keep", keep, "--endpoints", member.endpoint])


def await_end(running: Cluster, *rejected: NodeProcess) -> None:
    wait_until("copies", lambda: all("replaced the rejected data" in member.log_text() for member in rejected))
    running.wait_healthy()
    wait_until("end of the dispute", lambda: not any(map(groups, running.members)))
    assert not any(describe(member).integrity.repairs for member in running.members), "no disk was damaged"


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Cluster]:
    """A cluster in which only the leader, n1, has the key `bug`."""
    with cluster(tmp_path, 3, "disk", ("--log-retention-entries=1", "--log-retention-bytes=4Mi")) as started:
        wrong = started.members[0]
        wrong.stop()
        diverge(wrong.data_dir / "backend")
        wrong.start()
        started.wait_healthy()
        request = rpc_pb2.MoveLeaderRequest(targetID=describe(wrong).identity.member_id)
        call(started.leader(), MaintenanceStub, "MoveLeader", request)
        wait_until("dispute", lambda: all(groups(member) == [["n1"], ["n2", "n3"]] for member in started.members))
        yield started


def test_d22_a_lagging_member_gets_a_snapshot_only_from_a_member_with_matching_data(running: Cluster) -> None:
    wrong, lagging, matching = running.members
    lagging.stop()
    segments = set((wrong.data_dir / "wal").iterdir())
    for _ in range(4):
        call(wrong, KVStub, "Put", rpc_pb2.PutRequest(key=b"late", value=os.urandom(1200 << 10)))
    wait_until("release of the log", lambda: segments.isdisjoint((wrong.data_dir / "wal").iterdir()))
    running.kill_all()
    wrong.start()
    assert groups(wrong) == [["n1"], ["n2", "n3"]]
    lagging.start()
    wait_until("refusal", lambda: "withholding a snapshot" in wrong.log_text())
    assert not has(lagging, b"late")

    matching.start()
    wait_until("catch-up", lambda: has(lagging, b"late"))
    assert [has(member, b"bug") for member in running.members] == [True, False, False]


def test_d31_a_data_dispute_can_be_resolved_without_a_quorum(running: Cluster, tmp_path: Path, capsys) -> None:
    wrong, kept, other = running.members
    call(wrong, KVStub, "Put", rpc_pb2.PutRequest(key=b"late"))
    with closing(Remote(Access("the source", (f"http://{kept.endpoint}",)))) as remote:
        assert Source(remote, Rate(0)).is_disputed()
    backup = tmp_path / "backup.db"
    save = ["snapshot", "save", str(backup), "--endpoints", kept.endpoint, "--json"]
    assert cli.main(save) == 0 and json.loads(capsys.readouterr().out)["disputed"]
    assert cli.main(["snapshot", "verify", str(backup)]) == 0 and "disputed" in capsys.readouterr().err
    backup.write_bytes(b"an earlier backup")
    assert cli.main(save) == 1 and backup.read_bytes() == b"an earlier backup"
    assert SnapshotFile(tmp_path / "backup.db.disputed").is_disputed

    wrong.kill()
    other.kill()
    assert resolve(kept, "n9") != 0 and "choose from" in capsys.readouterr().err
    assert resolve(kept, "n1", "0badc0de") != 0 and "another dispute" in capsys.readouterr().err
    assert resolve(kept, "n2") == 0
    kept.kill()
    for member in running.members:
        member.start()
    await_end(running, wrong)
    assert [(has(member, b"bug"), has(member, b"late")) for member in running.members] == [(False, True)] * 3
    assert cli.main(save) == 0 and not SnapshotFile(backup).is_disputed


@pytest.mark.long
def test_d31_a_data_dispute_can_be_resolved_in_favor_of_the_minority(running: Cluster) -> None:
    assert resolve(running.members[2], "n1") == 0
    await_end(running, *running.members[1:])
    assert all(has(member, b"bug") for member in running.members)


@pytest.mark.long
def test_d22_a_repair_blocked_by_a_data_dispute_logs_the_cause_and_resumes_after_the_resolution(
    running: Cluster,
) -> None:
    wrong, kept, _ = running.members
    wrong.stop()
    os.truncate(wrong.data_dir / "backend" / "data.mdb", 8192)
    wrong.start()
    wait_until("report", lambda: "another side of a dispute" in wrong.log_text())
    assert resolve(kept, "n2") == 0
    wait_until("end of the dispute", lambda: not groups(kept) and wrong.healthy())
    assert not has(wrong, b"bug")
