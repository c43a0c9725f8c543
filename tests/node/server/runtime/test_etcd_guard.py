"""The file that keeps etcd from starting in a member's data directory."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from raftkv_node.server.datadir import etcd_guard, identity

from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.force_new_cluster import get, put
from tests.support.server.processes import NodeProcess, cluster, wait_until
from tools.releases import release


class Released(NodeProcess):
    """A member of the last release that does not know the file."""

    def command(self) -> list[str]:
        return [str(release("0.3.0").raftkv), *super().command()[1:]]


@pytest.fixture
def stopped(tmp_path: Path) -> Iterator[NodeProcess]:
    with cluster(tmp_path, 1, "disk") as running:
        (member,) = running.members
        put(member, b"key", b"value")
        assert member.stop() == 0
        yield member


def assert_serves_its_data(member: NodeProcess) -> None:
    member.start()
    wait_until("healthy member", member.healthy)
    assert get(member, b"key") == b"value"


def test_etcd_exits_on_a_members_data_directory(stopped: NodeProcess) -> None:
    etcd = EtcdProcess(**vars(stopped))
    etcd.start()
    try:
        wait_until("result", lambda: not etcd.running or etcd.get("/health")[0] == 200)
        assert not etcd.running
        assert etcd.wait() != 0
        assert "not a directory" in etcd.log_text()
    finally:
        etcd.kill()
    assert_serves_its_data(stopped)


def test_existing_etcd_data_is_kept_and_reported(stopped: NodeProcess) -> None:
    (stopped.data_dir / "member").unlink()
    database = stopped.data_dir / "member" / "snap" / "db"
    database.parent.mkdir(parents=True)
    database.write_bytes(b"etcd")
    assert_serves_its_data(stopped)
    assert database.read_bytes() == b"etcd"
    assert "etcd could start in the data directory" in stopped.log_text()


@pytest.mark.long
def test_an_earlier_release_starts_retires_and_restores_with_the_file(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "disk", make=Released) as running:
        (member,) = running.members
        snapshot, file = [member.command()[0], "snapshot"], str(tmp_path / "backup.db")
        put(member, b"key", b"value")
        subprocess.run([*snapshot, "save", file, f"--endpoints={member.endpoint}"], check=True)
        member.kill()
        etcd_guard.create(member.data_dir)
        assert_serves_its_data(member)
        assert member.stop() == 0
        stored = identity.load_or_format(member.data_dir, 0, member.name)
        identity.save(member.data_dir, replace(stored, retired=True))
        member.start()
        assert member.wait() == 0
        assert not any(member.data_dir.iterdir())
        place = [f"--data-dir={member.data_dir}", "--name=n1", f"--initial-advertise-peer-urls={member.peer_url}"]
        subprocess.run([*snapshot, "restore", file, *place, *member.arguments], check=True)
        etcd_guard.create(member.data_dir)
        assert_serves_its_data(member)
