"""A member saves its deleted files before it exits with a fatal error."""

from __future__ import annotations

import sys
from pathlib import Path
from unittest.mock import patch

import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.lifecycle import EXIT_FAILED

from tests.support.server.processes import NodeProcess, channel, cluster, wait_until

PROGRAM = """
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

lifecycle.GarbageCollection.tick, install.swap = fail_on_request, delete_and_swap
sys.exit(lifecycle.main(sys.argv[3:]))
"""


def start_with(member: NodeProcess, deletion: str) -> None:
    """Starts a member that runs `deletion` before a snapshot swap, or before a failure that the file `fail` causes."""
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
        ("adr", "rmtree(data, True); rmtree(path('--adr-path'), True)"),
        ("disk", "(data.parent / 'fail').rename(data / 'backend/data.mdb')"),
    ],
    ids=["deleted", "replaced"],
)
def test_d32_a_fatal_error_exits_only_after_the_files_are_saved(tmp_path: Path, mode: str, deletion: str) -> None:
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
            assert member.running and file.rename(tmp_path / "other").read_bytes() == b""
        assert member.wait() == EXIT_FAILED and file.exists()
        running.start()
        assert count_keys(member) == 20


@pytest.mark.parametrize("directory", ["data", pytest.param("data / 'snapshot'", marks=pytest.mark.long)])
def test_d32_a_snapshot_that_is_deleted_during_its_swap_is_saved(tmp_path: Path, directory: str) -> None:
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
        start_with(lagging, f"rmtree({directory}, True)")
        assert lagging.wait() == EXIT_FAILED and (lagging.data_dir / "backend" / "data.mdb").exists()
        lagging.start()
        running.wait_healthy()
        assert count_keys(lagging) == 20
        assert lagging.log_text().count("snapshot is installed") == 1
