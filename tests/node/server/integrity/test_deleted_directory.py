"""A member leaves a deleted, emptied or moved data directory as the administrator left it (D32)."""

import shutil
import signal
import time
from pathlib import Path

import grpc
import pytest
from raftkv_node import cli
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.salvage.oracle import keys_of
from tests.support.server.processes import NodeProcess, channel, cluster

pytestmark = pytest.mark.slow

LONG = pytest.mark.long


def put(member: NodeProcess, key: bytes, timeout: float = 30) -> None:
    with channel(member.endpoint) as connection:
        rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=key), timeout=timeout)


def saved_keys(member: NodeProcess, file: Path, *flags: str) -> set[bytes]:
    assert cli.main(["snapshot", "save", str(file), "--endpoints", member.endpoint, *flags]) == 0
    return set(keys_of(file))


def report(member: NodeProcess) -> str:
    return member.describe().integrity.missing_files


def empty(directory: Path, pause_seconds: float = 0) -> None:
    while paths := sorted(directory.iterdir(), reverse=True):
        shutil.rmtree(paths[0], ignore_errors=True) if paths[0].is_dir() else paths[0].unlink(missing_ok=True)
        time.sleep(pause_seconds)


def contents(directory: Path) -> dict[Path, bytes | bool]:
    return {path.relative_to(directory): path.is_dir() or path.read_bytes() for path in directory.rglob("*")}


@pytest.mark.parametrize(("size", "mode"), [(1, "adr"), pytest.param(3, "disk", marks=LONG)])
def test_d32_an_emptied_directory_stays_empty_and_a_snapshot_saves_its_data(tmp_path, size, mode):
    with cluster(tmp_path, size, mode, ("--scrub-interval=1s",)) as running:
        put(running.members[0], b"acknowledged")
        running.wait_healthy()
        for member in running.members:
            empty(member.data_dir, pause_seconds=0.2)
        for member in running.members:
            wait_until("report", lambda member=member: "raftkv snapshot save" in report(member))
        with pytest.raises(grpc.RpcError):
            put(running.members[0], b"unacknowledged", timeout=0.5)
        for member in running.members:
            assert member.get("/livez")[0] == 200
            assert saved_keys(member, member.folder / "saved.db") == {b"acknowledged"}
            assert (member.stop(), contents(member.data_dir)) == (0, {})
            assert "raftkv snapshot save" in member.log_text() and "damaged" not in member.log_text()


@LONG
def test_d32_a_start_after_a_reset_names_the_leftover_log_buffer_and_finds_no_old_data(tmp_path):
    with cluster(tmp_path, 1, "adr") as running:
        (member,) = running.members
        put(member, b"discarded")
        empty(member.data_dir)
        assert member.stop() == 0
        member.start()
        assert member.wait() == 68 and "delete the log buffer too" in member.log_text()
        (ring,) = Path(member.arguments[member.arguments.index("--adr-path") + 1]).rglob("*.ring")
        ring.unlink()
        running.start()
        assert saved_keys(member, tmp_path / "new.db") == set()


@LONG
def test_d32_root_can_log_in_to_save_the_data_of_a_deleted_directory(tmp_path):
    with cluster(tmp_path, 1, "disk") as running, channel(running.members[0].endpoint) as connection:
        (member,), auth = running.members, rpc_pb2_grpc.AuthStub(connection)
        put(member, b"acknowledged")
        auth.UserAdd(rpc_pb2.AuthUserAddRequest(name="root", password="secret"))
        auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
        auth.AuthEnable(rpc_pb2.AuthEnableRequest())
        shutil.rmtree(member.data_dir)
        wait_until("report", lambda: "raftkv snapshot save" in member.log_text())
        assert saved_keys(member, tmp_path / "saved.db", "--user=root:secret") == {b"acknowledged"}
        assert member.stop() == 0 and not member.data_dir.exists()


@pytest.mark.parametrize("is_mount_point", [True, pytest.param(False, marks=LONG)])
def test_d32_restored_data_that_takes_the_place_of_the_directory_is_not_changed(tmp_path, is_mount_point):
    with cluster(tmp_path, 1, "adr") as running:
        (member,), restored, backup = running.members, tmp_path / "restored", tmp_path / "backup.db"
        put(member, b"kept")
        saved_keys(member, backup)
        flags = [f"--data-dir={restored}", "--name=n1", f"--initial-advertise-peer-urls={member.peer_url}"]
        assert cli.main(["snapshot", "restore", str(backup), *flags]) == 0
        expected = contents(restored)
        put(member, b"discarded")
        member.signal(signal.SIGSTOP)
        empty(member.data_dir)
        for path in list(restored.iterdir()) if is_mount_point else [restored]:
            path.rename(member.data_dir / path.relative_to(restored))
        member.signal(signal.SIGCONT)
        assert saved_keys(member, tmp_path / "old.db") == {b"kept", b"discarded"}
        assert (member.stop(), contents(member.data_dir)) == (0, expected)
        running.start()
        assert saved_keys(member, tmp_path / "new.db") == {b"kept"}


@pytest.mark.parametrize(
    ("mode", "name"), [("adr", "."), pytest.param("disk", ".", marks=LONG), pytest.param("adr", "wal", marks=LONG)]
)
def test_d32_a_moved_directory_resumes_if_it_is_moved_back_and_is_drained_at_a_stop(tmp_path, mode, name):
    with cluster(tmp_path, 1, mode) as running:
        (member,) = running.members
        directory = member.data_dir / name
        moved = directory.rename(tmp_path / "moved")
        wait_until("report", lambda: f"is now at {moved}" in report(member))
        moved.rename(directory)
        running.wait_healthy()
        put(member, b"undrained")
        directory.rename(moved)
        assert member.stop() == 0 and not directory.exists()
        moved.rename(directory)
        if mode == "adr":
            empty(Path(member.arguments[member.arguments.index("--adr-path") + 1]))
        running.start()
        assert saved_keys(member, tmp_path / "saved.db") == {b"undrained"}
