"""Real members repair a page for which the file system returns EIO (D24, D29)."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from raftkv_node import cli
from raftkv_node.adr.errors import EXIT_CORRUPT
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.faults.chaos import disks
from tests.faults.chaos.damage import make_unreadable
from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess, channel, cluster
from tests.support.store.page_faults import page_of

pytestmark = pytest.mark.slow
VALUES = [(b"version %d." % version).ljust(500) for version in range(40)]


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[disks.Disk]:
    if reason := disks.usable():
        pytest.skip(reason)
    made = disks.Disk(tmp_path)
    made.start()
    yield made
    made.stop()


def fill(member: NodeProcess) -> Path:
    file = member.data_dir / "backend" / "data.mdb"
    wait_until("checksums", lambda: member.metric("raftkv_checksums_stored"))
    with channel(member.endpoint) as connection:
        for batch in (VALUES[:-1], VALUES[-1:]):  # The second commit proves that the first has ended.
            for value in batch:
                rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=b"key", value=value))
            wait_until("commit", lambda last=batch[-1]: last in file.read_bytes())
    return file


def assert_repaired(member: NodeProcess) -> None:
    wait_until("repair", lambda: "repaired the database" in member.log_text() and member.healthy())
    with channel(member.endpoint) as connection:
        read = rpc_pb2_grpc.KVStub(connection).Range
        assert [read(rpc_pb2.RangeRequest(key=b"key", revision=2 + at)).kvs[0].value for at in range(40)] == VALUES
    assert member.stop() == 0 and cli.main(["verify", str(member.data_dir)]) == 0


@pytest.mark.parametrize(
    "content",
    [VALUES[10], pytest.param(b"revisions", marks=pytest.mark.long), pytest.param(b"", marks=pytest.mark.long)],
    ids=["records", "list of tables", "meta page"],
)
def test_a_member_that_starts_with_an_unreadable_database_page_is_repaired_by_its_peers(
    disk: disks.Disk, content: bytes
) -> None:
    with cluster(disk.mount, 3, "disk") as running:
        member = running.leader()
        file = fill(member)
        member.stop()
        page = page_of(file, content) if content else 0
        make_unreadable(disk, file, page, evict=False)
        assert cli.main(["verify", str(member.data_dir)]) == EXIT_CORRUPT
        make_unreadable(disk, file, page)
        member.start()
        wait_until("SIGBUS or repair", lambda: not member.running or "is damaged" in member.log_text())
        if not member.running:
            member.start()
        assert_repaired(member)


def test_a_single_member_cluster_finds_an_unreadable_page_and_repairs_it_from_the_page_cache(disk: disks.Disk) -> None:
    with cluster(disk.mount, 1, "disk", ("--scrub-interval=1s",)) as running:
        member = running.leader()
        file = fill(member)
        make_unreadable(disk, file, page_of(file, VALUES[10]), evict=False)
        assert_repaired(member)
