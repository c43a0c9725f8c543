"""Real members save the files that are deleted under them, and lose no acknowledged write."""

from __future__ import annotations

import shutil
import signal
import time
from pathlib import Path

import grpc
import pytest
from raftkv_node.adr.held_files import DESCRIPTORS_PER_HELD_SEGMENT, MIN_HELD_SEGMENTS
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.integrity.damage.records import MAX_RETRY_SECONDS
from raftkv_node.server.snapshots.admin_reads import CHUNK_BYTES

from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, NodeProcess, channel, cluster

pytestmark = pytest.mark.slow


def put(member: NodeProcess, key: str, timeout: float = 30, value: bytes = b"") -> None:
    with channel(member.endpoint) as connection:
        rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=key.encode(), value=value), timeout=timeout)


def keys(member: NodeProcess) -> set[str]:
    with channel(member.endpoint) as connection:
        found = rpc_pb2_grpc.KVStub(connection).Range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"), timeout=30)
    return {pair.key.decode() for pair in found.kvs}


def report(member: NodeProcess) -> str:
    return member.describe().integrity.missing_files


def delete(member: NodeProcess, name: str) -> None:
    arguments = member.arguments
    path = Path(arguments[arguments.index("--adr-path") + 1]) if name == "buffer" else member.folder / name
    member.signal(signal.SIGSTOP)  # The member must see one deletion, not several.
    while path.exists():
        shutil.rmtree(path, ignore_errors=True) if path.is_dir() else path.unlink()
    member.signal(signal.SIGCONT)


def await_saved(member: NodeProcess, times: int) -> None:
    wait_until("saved files", lambda: member.healthy() and member.log_text().count("saved the deleted files") >= times)


@pytest.mark.parametrize(
    ("size", "mode"),
    [(1, "adr"), pytest.param(3, "adr", marks=pytest.mark.long), pytest.param(3, "disk", marks=pytest.mark.long)],
)
def test_d32_a_kill_after_data_files_are_deleted_on_every_member_loses_no_keys(
    tmp_path: Path, size: int, mode: str
) -> None:
    names = ["data/identity", "data/wal", "data/backend/data.mdb", *(["buffer"] if mode == "adr" else [])]
    with cluster(tmp_path, size, mode, ("--scrub-interval=1s",)) as running:
        first = running.members[0]
        for times, name in enumerate(names, 1):
            put(first, name)
            for member in running.members:
                delete(member, name)
            for member in running.members:
                await_saved(member, times)
        put(first, "last")
        running.kill_all()
        running.start()
        for member in running.members:
            assert keys(member) == {*names, "last"}
            assert "damaged" not in member.log_text()


def test_d32_a_member_that_cannot_recreate_a_deleted_file_acknowledges_no_writes_and_delays_shutdown(
    tmp_path: Path,
) -> None:
    with cluster(tmp_path, 1, "disk") as running:
        (member,) = running.members
        put(member, "acknowledged")
        file, other = member.data_dir / "backend" / "data.mdb", tmp_path / "other"
        other.write_bytes(b"another file")
        other.rename(file)
        wait_until("report", lambda: f"another file has replaced {file}: move it away" in report(member))
        assert [member.get(path)[0] for path in ("/livez", "/health?serializable=true", "/health")] == [200, 200, 503]
        assert member.metric("raftkv_files_missing") == 1
        with pytest.raises(grpc.RpcError):
            put(member, "unacknowledged", timeout=0.5)
        assert keys(member) == {"acknowledged"}

        member.signal(signal.SIGTERM)
        wait_until("postponed exit", lambda: "postponing the shutdown" in member.log_text())
        assert file.rename(other).read_bytes() == b"another file"
        assert member.wait() == 0 and file.exists()
        running.start()
        assert "acknowledged" in keys(member)

        delete(member, "data/wal")
        assert member.stop() == 0, "a shutdown checks the files first"
        running.start()
        assert "acknowledged" in keys(member)


def lose_uncommitted_entries(
    running: Cluster, entries: int, follower_signal: signal.Signals = signal.SIGTERM
) -> tuple[NodeProcess, list[NodeProcess]]:
    """Stops the followers, and deletes a closed segment of the leader that ends with uncommitted entries."""
    member = running.leader()
    put(member, "acknowledged", value=bytes(CHUNK_BYTES + 1))  # A peer keeps a snapshot of several chunks open.
    followers = [one for one in running.members if one is not member]
    for follower in followers:
        assert keys(follower) == {"acknowledged"}
    for follower in followers:
        follower.signal(follower_signal)
        follower.wait()
    last_index = member.describe().commit_index + entries
    while member.describe().last_index < last_index:
        assert member.describe().leader_id, "the leader stepped down before it had appended the entries"
        with pytest.raises(grpc.RpcError):
            put(member, "only in the log", timeout=0.2)
    member.open_files = (MIN_HELD_SEGMENTS * DESCRIPTORS_PER_HELD_SEGMENT,) * 2
    for _ in range(MIN_HELD_SEGMENTS):  # Each start adds a segment.
        member.stop()
        member.start()
        wait_until("the start", lambda: "etcd_server_has_leader 0" in member.get("/metrics")[1])
    delete(member, "data/wal")
    wait_until("report", lambda: "replace this member" in report(member), 20)
    return member, followers


@pytest.mark.long
@pytest.mark.parametrize("uncommitted_entries", [1, 3])
def test_d23_a_member_that_lost_uncommitted_entries_is_repaired_only_from_a_later_term(
    tmp_path: Path, uncommitted_entries: int
) -> None:
    """With one lost entry, the new leader's snapshot has that entry's index. With three, it is below the log."""
    with cluster(tmp_path, 3, "disk", ("--election-timeout=3000",)) as running:
        member, (first, second) = lose_uncommitted_entries(running, uncommitted_entries)
        member.kill()
        first.start()  # One follower cannot elect a leader, so its snapshot keeps the old term.
        member.start()
        wait_until("the blocked repair", lambda: "intact copy" in member.log_text())
        with channel(first.endpoint) as connection:  # The rejected snapshots must leave a slot for a backup.
            assert admin_pb2_grpc.AdminStub(connection).ReadSnapshot(admin_pb2.ReadSnapshotRequest(), timeout=30).data
        first.stop()
        second.start()
        time.sleep(3 * MAX_RETRY_SECONDS)  # The member rejects this snapshot too, so it must ask a peer again.
        first.start()
        running.wait_healthy()
        assert keys(member) == {"acknowledged"}
        put(member, "after the repair")
        member.kill()
        member.start()
        running.wait_healthy()
        assert keys(member) == {"acknowledged", "after the repair"}
        assert member.log_text().count("starting a repair") == 1


@pytest.mark.long
@pytest.mark.parametrize("uncommitted_entries", [1, 3])
def test_d23_a_member_that_lost_uncommitted_entries_is_repaired_after_all_members_crash(
    tmp_path: Path, uncommitted_entries: int
) -> None:
    """The database of a killed follower can be behind the commit index until the follower has replayed its log."""
    with cluster(tmp_path, 3, "disk", ("--election-timeout=3000",)) as running:
        member, _ = lose_uncommitted_entries(running, uncommitted_entries, signal.SIGKILL)
        member.kill()
        running.start()
        assert [keys(one) for one in running.members] == [{"acknowledged"}] * 3
        assert member.log_text().count("starting a repair") == 1


@pytest.mark.long
def test_d32_a_member_that_cannot_save_a_closed_segment_asks_to_be_replaced(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "disk", ("--election-timeout=3000",)) as running:
        member, followers = lose_uncommitted_entries(running, 1)
        for follower in followers:
            follower.start()
        wait_until("a quorum", lambda: all(follower.healthy() for follower in followers))
        with channel(followers[0].endpoint) as connection:
            stub = rpc_pb2_grpc.ClusterStub(connection)
            (listed,) = (one for one in stub.MemberList(rpc_pb2.MemberListRequest()).members if one.name == member.name)
            stub.MemberRemove(rpc_pb2.MemberRemoveRequest(ID=listed.ID), timeout=30)
        wait_until("the exit of the removed member", lambda: not member.running)
        assert keys(followers[0]) == {"acknowledged"}
