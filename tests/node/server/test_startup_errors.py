"""Each startup error has a one-line message and a specific exit code, and loses no data."""

from __future__ import annotations

import re
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from raftkv_node.adr.errors import EXIT_ABSENT, EXIT_CORRUPT, EXIT_DURABILITY, EXIT_MISMATCH, EXIT_UNUSABLE
from raftkv_node.adr.files import Files
from raftkv_node.adr.ring_cleanup import clean_up_removed_rings
from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.membership.members import initial_cluster_of

from tests.support.polling import wait_until
from tests.support.server.etcd_process import etcd_programs
from tests.support.server.processes import RAFTKV, NodeProcess, channel, free_ports
from tests.support.server.startup_errors import _read_only_mounts, refused, ring_file, start_and_kill

pytestmark = pytest.mark.slow


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    """A sole member with a log buffer in an ordinary directory. It is not started."""
    client, peer = free_ports(2)
    made = NodeProcess("n1", tmp_path / "n1", client, peer)
    ring = tmp_path / "ring"
    ring.mkdir()
    made.arguments = [
        *("--initial-cluster", f"n1={made.peer_url}", "--adr-path", str(ring), "--adr-size", "4Mi"),
        *("--minimum-durability", "process"),
    ]
    yield made
    if made.running:
        made.kill()


def drained(node: NodeProcess) -> bool:
    """Returns whether the member has drained any data from its log buffer to disk."""
    found = re.search(r"adr_drain_bytes_total ([0-9.e+]+)", node.get("/metrics")[1])
    return found is not None and float(found[1]) > 0


def test_a_member_with_invalid_flags_exits_with_a_one_line_usage_error() -> None:
    for arguments in (["--no-such-flag"], ["--adr-size", "200Mi"], ["--initial-cluster", "a=http://b:1"]):
        result = subprocess.run([RAFTKV, "node", *arguments], capture_output=True, text=True, timeout=60, check=False)
        assert result.returncode == EXIT_USAGE
        assert result.stderr.startswith("raftkv node: --")
        assert result.stderr.count("\n") == 1


def test_a_port_in_use_prevents_the_start(node: NodeProcess, tmp_path: Path) -> None:
    node.start()
    wait_until("healthy member", node.healthy)
    other = NodeProcess("n2", tmp_path / "n2", node.client_port, free_ports(1)[0])
    other.arguments = ["--minimum-durability", "process"]
    refused(other, EXIT_UNUSABLE, "cannot listen", str(node.client_port))
    assert node.healthy()


def test_a_file_in_place_of_the_data_directory_prevents_the_start(node: NodeProcess) -> None:
    node.folder.mkdir(parents=True)
    (node.folder / "data").write_text("a file where the folder should be")
    refused(node, EXIT_UNUSABLE, "data directory")


@pytest.mark.skipif(not _read_only_mounts(), reason="this user may not mount, not even in a name space of its own")
@pytest.mark.parametrize("folder", ["data", "ring"])
def test_a_read_only_disk_prevents_the_start_and_loses_no_data(node: NodeProcess, folder: str) -> None:
    """A media error can cause this. The member starts again once the disk is writable."""
    start_and_kill(node)
    place = node.data_dir if folder == "data" else ring_file(node).parents[2]
    files = {path: path.read_bytes() for path in place.rglob("*") if path.is_file()}
    mounted = 'mount --bind "$0" "$0" && mount -o remount,bind,ro "$0" && exec "$@"'
    command = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", mounted, str(place), *node.command()]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == EXIT_UNUSABLE, result.stderr
    assert result.stderr.startswith("raftkv node: ")
    assert result.stderr.count("\n") == 1
    assert {path: path.read_bytes() for path in files} == files
    node.start()
    wait_until("healthy member", node.healthy)


def test_a_member_refuses_to_start_on_storage_below_the_minimum_durability_level(node: NodeProcess) -> None:
    node.arguments[node.arguments.index("--minimum-durability") + 1] = "power"
    refused(node, EXIT_DURABILITY, "the log buffer directory", "power", "set --minimum-durability=process")


def test_a_failed_first_start_does_not_persist_its_bootstrap_flags(node: NodeProcess) -> None:
    """After the flags are corrected, the member's IDs derive from the new flags."""
    level = node.arguments.index("--minimum-durability") + 1
    node.arguments[level] = "power"
    refused(node, EXIT_DURABILITY)
    node.arguments[level] = "process"
    blocker = socket.create_server(("127.0.0.1", node.peer_port))
    refused(node, EXIT_UNUSABLE, "cannot listen")
    blocker.close()
    node.arguments += ["--initial-cluster-token", "second try"]
    node.start()
    wait_until("healthy member", node.healthy)
    expected = initial_cluster_of([("n1", (node.peer_url,))], "second try")
    with channel(node.endpoint) as connection:
        status = rpc_pb2_grpc.MaintenanceStub(connection).Status(rpc_pb2.StatusRequest(), timeout=10)
    assert (status.header.cluster_id, status.header.member_id) == (expected.cluster_id, expected.ids["n1"])


def test_a_log_buffer_without_its_data_directory_prevents_the_start(node: NodeProcess) -> None:
    start_and_kill(node)
    shutil.rmtree(node.data_dir)
    refused(node, EXIT_MISMATCH)
    ring_file(node)


def test_a_missing_log_buffer_prevents_the_start(node: NodeProcess) -> None:
    start_and_kill(node)
    ring_file(node).rename(node.folder / "elsewhere")
    refused(node, EXIT_ABSENT)


def test_a_truncated_log_buffer_is_reported_as_corrupt(node: NodeProcess) -> None:
    start_and_kill(node)
    path = ring_file(node)
    half = path.stat().st_size // 2
    with path.open("r+b") as file:
        file.truncate(half)
    refused(node, EXIT_CORRUPT, "ring")
    assert path.stat().st_size == half


def test_a_damaged_log_segment_is_reported_as_corrupt(node: NodeProcess) -> None:
    node.start()
    # A member can be ready before its first drain, and undrained data is recovered from the log buffer.
    wait_until("something is drained", lambda: node.healthy() and drained(node))
    node.kill()
    with min((node.data_dir / "wal").iterdir()).open("r+b") as file:
        file.seek(200)
        file.write(b"garbage" * 20)
    refused(node, EXIT_CORRUPT)


@pytest.mark.parametrize("damaged", ["wal", "backend", "identity"])
def test_m10_the_log_buffer_of_a_removed_member_is_not_deleted_if_its_data_directory_is_damaged(
    node: NodeProcess, damaged: str
) -> None:
    """Otherwise, after the member's removal, the next member to start on the host would delete the buffer."""
    node.start()
    wait_until("healthy member", node.healthy)
    assert node.stop() == 0
    known = Identity.decode((node.data_dir / "identity").read_bytes())
    for path in (node.data_dir / damaged).iterdir() if damaged != "identity" else [node.data_dir / damaged]:
        path.write_bytes(b"\xff" * 8192)
    refused(node, EXIT_CORRUPT)
    refused(node, EXIT_CORRUPT)
    ring = ring_file(node)
    next_one = (known.cluster_id, known.number + 1)
    assert clean_up_removed_rings(Files(), ring.parents[2], next_one, {known.member_id}) == []
    assert ring.exists()


def test_a_damaged_identity_file_is_reported_as_corrupt(node: NodeProcess) -> None:
    start_and_kill(node)
    path = node.data_dir / "identity"
    path.write_bytes(path.read_bytes().replace(b'"n1"', b'"n2"'))
    refused(node, EXIT_CORRUPT, "identity")


def test_a_damaged_backend_is_reported_as_corrupt(node: NodeProcess) -> None:
    start_and_kill(node)
    data = node.data_dir / "backend" / "data.mdb"
    with data.open("r+b") as file:
        file.write(b"\xff" * 8192)
    refused(node, EXIT_CORRUPT, "backend")


def test_the_log_buffer_of_another_cluster_is_rejected_and_not_modified(node: NodeProcess, tmp_path: Path) -> None:
    """The foreign file is placed in this member's log buffer directory."""
    start_and_kill(node)
    own = ring_file(node)
    foreign = NodeProcess("n1", tmp_path / "other", *free_ports(2))
    ring = tmp_path / "other-ring"
    ring.mkdir()
    foreign.arguments = [
        *("--initial-cluster", f"n1={foreign.peer_url}", "--adr-path", str(ring), "--adr-size", "4Mi"),
        *("--minimum-durability", "process", "--initial-cluster-token", "another"),
    ]
    start_and_kill(foreign)
    theirs = ring_file(foreign)
    place = own.parent / theirs.name
    content = theirs.read_bytes()
    own.unlink()
    place.write_bytes(content)
    refused(node, EXIT_MISMATCH)
    assert place.read_bytes() == content


def test_a_member_exits_with_code_0_on_sigterm_and_sigint(node: NodeProcess) -> None:
    for number in (signal.SIGTERM, signal.SIGINT):
        node.start()
        wait_until("healthy member", node.healthy)
        node.signal(number)
        assert node.wait() == 0, node.log_text()


@pytest.mark.parametrize("inner", ["", "member"])
def test_an_etcd_data_directory_is_rejected_with_migration_advice(node: NodeProcess, inner: str) -> None:
    """The error explains how to migrate. The directory is unchanged, so etcd can still use it."""
    program = etcd_programs() / "etcd"
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    node.folder.mkdir(parents=True)
    folder = node.folder / "etcd"
    words = ["--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer]
    with subprocess.Popen([program, "--data-dir", folder, *words], stderr=subprocess.DEVNULL) as etcd:
        wait_until("log of etcd", lambda: (folder / "member" / "snap" / "db").exists() and etcd.poll() is None)
        etcd.terminate()
    files = {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}
    node.arguments += ["--data-dir", str(folder / inner)]
    refused(node, EXIT_USAGE, "etcd data directory", "nothing was changed", "empty --data-dir", "raftkv follow")
    assert {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()} == files


def test_a_directory_with_unrelated_files_is_rejected(node: NodeProcess) -> None:
    """Unrelated files are a usage error. Reporting corruption would cause the member to be replaced."""
    node.data_dir.mkdir(parents=True)
    (node.data_dir / "letters").write_text("dear")
    refused(node, EXIT_USAGE, "contains letters but no identity", "nothing was changed", "empty")
    (node.data_dir / "manifest.json").write_text("{}")
    refused(node, EXIT_CORRUPT, "no identity")
