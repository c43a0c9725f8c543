"""A member saves its deleted files before it exits with a fatal error, while it starts, and in repair mode."""

from __future__ import annotations

import shutil
import signal
import sys
from pathlib import Path
from unittest.mock import Mock, patch

import grpc
import pytest
from raftkv_node.adr.errors import EXIT_UNUSABLE
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.integrity.deletions.last_copies import LastCopies
from raftkv_node.server.lifecycle.exits import EXIT_FAILED
from raftkv_node.store.backend.defragment import SwitchFailed

from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess, channel, cluster
from tests.support.store.page_faults import replace_bytes

pytestmark = pytest.mark.slow

PROGRAM = """
import signal
import sys
from pathlib import Path
from shutil import rmtree
from raftkv_node.server import lifecycle
from raftkv_node.store.backend import install

def path(flag):
    return Path(sys.argv[sys.argv.index(flag) + 1])

data, swap = path("--data-dir"), install.swap

def fail_on_request(*_):
    if (data.parent / "fail").exists():
        {deletion}
        raise RuntimeError("injected failure")

def delete_and_swap(*arguments):
    install.swap = swap
    {deletion}
    swap(*arguments)

def load_and_delete(*arguments, load=lifecycle.signals.MemberEnvironment.open_store, **options):
    store = load(*arguments, **options)
    if (data.parent / "at-start").exists():
        {deletion}
    return store

lifecycle.signals.MemberEnvironment.open_store = load_and_delete
lifecycle.run.GarbageCollection.tick, install.swap = fail_on_request, delete_and_swap
sys.exit(lifecycle.main(sys.argv[3:]))
"""


def start_with(member: NodeProcess, deletion: str) -> None:
    """Starts a member that runs `deletion` before a snapshot swap, or when the file `fail` or `at-start` exists."""
    with patch.object(member, "command_prefix", lambda: [sys.executable, "-c", PROGRAM.format(deletion=deletion)]):
        member.start()


def put(member: NodeProcess, keys: int, value: bytes = b"") -> None:
    with channel(member.endpoint) as connection:
        for key in range(keys):
            rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=b"%d" % key, value=value), timeout=30)


def count_keys(member: NodeProcess) -> int:
    request = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
    with channel(member.endpoint) as connection:
        return rpc_pb2_grpc.KVStub(connection).Range(request, timeout=30).count


@pytest.mark.parametrize(
    ("mode", "deletion"),
    [
        ("adr", "rmtree(data / 'wal', True); rmtree(data / 'backend', True); rmtree(path('--adr-path'), True)"),
        ("disk", "(data.parent / 'fail').rename(data / 'backend/data.mdb')"),
    ],
    ids=["deleted", "replaced"],
)
def test_d32_a_member_writes_deleted_data_files_back_to_disk_before_it_exits_on_a_fatal_error(
    tmp_path: Path, mode: str, deletion: str
) -> None:
    with cluster(tmp_path, 1, mode) as running:
        (member,) = running.members
        member.stop()
        start_with(member, deletion)
        running.wait_healthy()
        put(member, 20)
        (member.folder / "fail").touch()
        file = member.data_dir / "backend" / "data.mdb"
        if "rename" in deletion:
            wait_until("report", lambda: not member.running or "move it away" in member.log_text())
            assert (member.get("/livez")[0], member.get("/readyz")[0]) == (200, 503)
            assert member.metric("raftkv_files_missing") == 1
            with pytest.raises(grpc.RpcError, match=r"(?s)UNAVAILABLE.*saving its deleted files"):
                count_keys(member)
            assert member.running and file.rename(tmp_path / "other").read_bytes() == b""
        assert member.wait() == EXIT_FAILED and file.exists()
        running.start()
        assert count_keys(member) == 20


def test_d32_a_snapshot_deleted_during_its_installation_is_written_back_to_disk(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "disk", ("--log-retention-entries=1",)) as running:
        *others, lagging = running.members
        lagging.stop()
        wait_until("quorum", others[0].healthy)
        put(others[0], 20)
        for member in others:  # A start begins a new segment, so that the first one is released.
            member.stop()
        segments = [path for member in others for path in member.data_dir.rglob("*.seg")]
        for member in others:
            member.start()
        wait_until("quorum", others[0].healthy)
        put(others[0], 20)
        wait_until("released log", lambda: not any(path.exists() for path in segments))
        start_with(lagging, "rmtree(data / 'snapshot', True)")
        assert lagging.wait() == EXIT_FAILED and (lagging.data_dir / "backend" / "data.mdb").exists()
        lagging.start()
        running.wait_healthy()
        assert count_keys(lagging) == 20
        assert lagging.log_text().count("snapshot is installed") == 1


@pytest.mark.parametrize(
    "then",
    [
        "pass",
        pytest.param("raise MemoryError", marks=pytest.mark.long),
        pytest.param("signal.raise_signal(signal.SIGTERM)", marks=pytest.mark.long),
    ],
)
def test_d32_files_deleted_while_the_database_loads_are_written_back_to_disk(tmp_path: Path, then: str) -> None:
    with cluster(tmp_path, 1, "adr") as running:
        (member,) = running.members
        put(member, 20)
        member.kill()
        (member.folder / "at-start").touch()
        start_with(member, f"rmtree(data / 'wal'); rmtree(data / 'backend'); rmtree(path('--adr-path')); {then}")
        if then == "pass":
            running.wait_healthy()
            assert member.stop() == 0
        member.wait()
        running.start()
        assert count_keys(member) == 20


@pytest.mark.long
@pytest.mark.parametrize("trigger", ["fail", "at-start"])
def test_d32_neither_a_fatal_error_nor_a_start_brings_a_deleted_directory_back(tmp_path: Path, trigger: str) -> None:
    with cluster(tmp_path, 1, "adr") as running:
        (member,) = running.members
        member.kill()
        (member.folder / trigger).touch()
        start_with(member, "rmtree(data)")
        wait_until("report", lambda: "has lost its data directory" in member.log_text())
        assert member.wait() == (EXIT_FAILED if trigger == "fail" else EXIT_UNUSABLE), member.log_text()[-600:]
        assert not member.data_dir.exists()


@pytest.mark.long
def test_d32_files_deleted_during_a_database_repair_are_written_back_to_disk(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, "disk") as running:
        member, peer = running.members
        wait_until("checksums", lambda: member.metric("raftkv_checksums_stored"))
        put(member, 1, b"stored value")
        member.stop()
        peer.kill()
        file = member.data_dir / "backend" / "data.mdb"
        assert replace_bytes(file, b"stored value", b"broken value")
        contents = file.read_bytes()
        member.start()
        wait_until("repair mode", lambda: "starting a repair" in member.log_text())
        member.signal(signal.SIGSTOP)
        shutil.rmtree(member.data_dir / "wal")
        shutil.rmtree(file.parent)
        member.signal(signal.SIGCONT)
        wait_until("saved files", lambda: "saved the deleted files" in member.log_text())
        assert file.read_bytes() == contents
        peer.start()
        running.wait_healthy()
        assert count_keys(member) == 1


@pytest.mark.long
def test_d32_a_deleted_database_file_is_written_back_at_shutdown_even_if_it_cannot_be_repaired(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "disk", ("--scrub-interval=1s",)) as running:
        (member,) = running.members
        wait_until("checksums", lambda: member.metric("raftkv_checksums_stored"))
        put(member, 1, b"stored value")
        put(member, 1, b"newer value")
        member.stop()
        running.start()
        file = member.data_dir / "backend" / "data.mdb"
        assert replace_bytes(file, b"stored value", b"broken value")
        wait_until("blocked repair", lambda: member.metric("raftkv_repair_blocked"))
        file.unlink()
        member.stop()
        assert b"newer value" in file.read_bytes()


def test_d32_after_a_failed_defragmentation_the_database_is_saved_only_if_no_data_file_exists(tmp_path: Path) -> None:
    (path := tmp_path / "backend" / "data.mdb").parent.mkdir()
    path.write_bytes(b"original")
    member = Mock(config=Mock(data_dir=tmp_path), snapshot_receiver=Mock(renaming=False, prepared=None))
    with path.open("rb") as original:
        database = Mock(file=Mock(fd=original.fileno()), file_status=path.stat())
        member.store.backend = Mock(failure=SwitchFailed("injected"), database=database)
        path.unlink()
        path.write_bytes(b"defragmented")
        for expected in (b"defragmented", b"original"):
            LastCopies(member).save()
            assert path.read_bytes() == expected
            path.unlink()
