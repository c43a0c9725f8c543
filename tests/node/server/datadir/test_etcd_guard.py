"""The file that keeps etcd from starting in a member's data directory."""

from __future__ import annotations

import shutil
import subprocess
import zlib
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock, call

import pytest
from raftkv_node.adr.files import Files
from raftkv_node.config.checks import check_founding
from raftkv_node.config.errors import ConfigError
from raftkv_node.config.loading import parse_arguments
from raftkv_node.server.datadir import etcd_guard, identity, unfinished_restore
from raftkv_node.server.lifecycle.retirement import wipe

from tests.support.polling import wait_until
from tests.support.server.etcd_process import EtcdProcess, etcd_programs
from tests.support.server.force_new_cluster import get, put
from tests.support.server.processes import RAFTKV, NodeProcess, cluster

RECREATED = "re-creating the file that keeps etcd out of the data directory"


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


def assert_etcd_exits(stopped: NodeProcess) -> None:
    etcd = EtcdProcess(**vars(stopped))
    etcd.start()
    try:
        wait_until("result", lambda: not etcd.running or etcd.get("/health")[0] == 200)
        assert not etcd.running
        assert etcd.wait() != 0
        assert "not a directory" in etcd.log_text()
    finally:
        etcd.kill()


def retire(stopped: NodeProcess) -> None:
    stored = identity.load_or_format(stopped.data_dir, 0, stopped.name)
    identity.save(stopped.data_dir, replace(stored, retired=True))
    stopped.start()
    assert stopped.wait() == 0


class NestedLog(NodeProcess):
    """A member whose log is at etcd's default location."""

    def command(self) -> list[str]:
        return [*super().command(), f"--wal-dir={self.data_dir}/member/wal"]


@pytest.mark.slow
def test_etcd_refuses_to_start_in_a_raftkv_data_directory(stopped: NodeProcess) -> None:
    assert_etcd_exits(stopped)
    assert_serves_its_data(stopped)


@pytest.mark.slow
def test_etcd_refuses_to_start_if_the_raftkv_log_is_in_the_member_subdirectory(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "disk", make=NestedLog) as running:
        (member,) = running.members
        put(member, b"key", b"value")
        member.kill()
        assert "keeps etcd out" not in member.log_text()
        assert_etcd_exits(member)
        member.arguments.append(f"--wal-dir={member.data_dir}/member/wal")
        assert_etcd_exits(member)
        member.arguments.pop()
        assert_serves_its_data(member)
        assert member.stop() == 0
        retire(member)
        assert not any(member.data_dir.iterdir())


@pytest.mark.parametrize("name", ["snap/db", "wal/0.wal"])
def test_the_cleanup_of_an_interrupted_restore_does_not_delete_etcd_files(tmp_path: Path, name: str) -> None:
    (tmp_path / identity.RESTORING).mkdir()
    file = tmp_path / "member" / name
    file.parent.mkdir(parents=True)
    file.write_bytes(b"etcd")
    unfinished_restore.clear(tmp_path)
    assert file.read_bytes() == b"etcd"


@pytest.mark.slow
def test_a_member_warns_about_etcd_files_in_its_data_directory_and_never_deletes_them(stopped: NodeProcess) -> None:
    (stopped.data_dir / "member").unlink()
    (stopped.data_dir / etcd_guard.SEEN_FILE_NAME).unlink()  # as before the first start of 0.5.0
    database = stopped.data_dir / "member" / "snap" / "db"
    database.parent.mkdir(parents=True)
    database.write_bytes(b"etcd")
    assert_serves_its_data(stopped)
    assert database.read_bytes() == b"etcd"
    assert "keeps etcd out of the data directory" in stopped.log_text()
    stopped.kill()
    assert_serves_its_data(stopped)
    assert stopped.stop() == 0
    retire(stopped)
    assert [path.name for path in stopped.data_dir.iterdir()] == ["member"]
    assert database.read_bytes() == b"etcd"


@pytest.mark.slow
def test_a_member_refuses_to_start_if_a_restore_replaced_only_the_member_subdirectory(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "disk") as running:
        (member,) = running.members
        put(member, b"key", b"value")
        file, entry = tmp_path / "backup.db", member.data_dir / "member"
        subprocess.run([RAFTKV, "snapshot", "save", file, f"--endpoints={member.endpoint}"], check=True)
        member.kill()
        entry.unlink()
        for number, tool in enumerate((RAFTKV, etcd_programs() / "etcdutl"), 1):
            restored = tmp_path / f"restored-{number}"
            if tool == RAFTKV:
                (restored / ".snapshot").mkdir(parents=True)
            subprocess.run([tool, "snapshot", "restore", file, f"--data-dir={restored}"], check=True)
            (restored / "member").rename(entry)
            member.start()
            assert member.wait() == 64
            assert member.log_text().count("would serve the old data") == number
            entry.rename(restored / "member")
        assert (tmp_path / "restored-1/.snapshot").exists()
        assert f"delete {member.data_dir / etcd_guard.SEEN_FILE_NAME}" in member.log_text()
        (member.data_dir / etcd_guard.SEEN_FILE_NAME).unlink()
        assert_serves_its_data(member)


def test_a_member_refuses_to_start_after_the_wipe_for_etcd_and_both_remedies_work(stopped: NodeProcess) -> None:
    guard, seen = stopped.data_dir / "member", stopped.data_dir / etcd_guard.SEEN_FILE_NAME
    guard.unlink()
    stopped.start()
    wait_until("the result", lambda: not stopped.running or stopped.get("/health")[0] == 200)
    assert not stopped.running and stopped.wait() == 64
    refusal = stopped.log_text().splitlines()[-1]
    assert f"move all of {stopped.data_dir} aside" in refusal and f"delete {seen}" in refusal
    seen.unlink()
    assert_serves_its_data(stopped)
    assert stopped.log_text().count(RECREATED) == 1 and guard.is_file()
    assert stopped.stop() == 0
    stopped.data_dir.rename(stopped.folder / "old")
    stopped.start()
    wait_until("an empty member", stopped.healthy)
    assert get(stopped, b"key") == b"" and stopped.log_text().count(RECREATED) == 1


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_deleted_guard_file_is_rejected_only_on_a_standalone_member_that_has_recorded_it(
    tmp_path: Path, is_nested: bool
) -> None:
    stored = identity.load_or_format(tmp_path, 0, "n1")
    if is_nested:
        (tmp_path / "member").mkdir()
    etcd_guard.create(tmp_path)
    (tmp_path / ("member/snap" if is_nested else "member")).unlink()
    with pytest.raises(identity.ForeignDirectory, match="was deleted or moved"):
        etcd_guard.check(tmp_path, stored)
    etcd_guard.check(tmp_path, replace(stored, operated=True))
    released = b"disk " + stored.disk_uuid.hex().encode()
    (tmp_path / etcd_guard.SEEN_FILE_NAME).write_bytes(b"%s %08x\n" % (released, zlib.crc32(released)))
    etcd_guard.check(tmp_path, stored)


@pytest.mark.parametrize("is_nested", [False, True])
def test_the_guard_file_is_durable_before_it_is_recorded(tmp_path: Path, monkeypatch, is_nested: bool) -> None:
    """This also holds if an earlier process was killed between the file's rename and the sync of its directory."""
    stored, files = identity.load_or_format(tmp_path, 0, "n1"), Mock(wraps=Files())
    directory = tmp_path / "member" if is_nested else tmp_path
    directory.mkdir(exist_ok=True)
    monkeypatch.setattr(etcd_guard, "Files", lambda: files)
    files.sync_folder.side_effect = KeyboardInterrupt
    with pytest.raises(KeyboardInterrupt):
        etcd_guard.create(tmp_path)
    assert not (tmp_path / etcd_guard.SEEN_FILE_NAME).exists()
    etcd_guard.check(tmp_path, stored)
    files.reset_mock(side_effect=True)
    etcd_guard.create(tmp_path)
    assert files.mock_calls[0] == call.sync_folder(directory)


def test_the_etcd_guard_check_accepts_a_copied_data_directory_a_new_disk_uuid_and_a_damaged_guard_file(
    tmp_path: Path,
) -> None:
    (tmp_path / "data").mkdir()
    stored = identity.load_or_format(tmp_path / "data", 0, "n1")
    etcd_guard.create(tmp_path / "data")
    copy = shutil.copytree(tmp_path / "data", tmp_path / "copy")
    etcd_guard.check(copy, replace(stored, disk_uuid=bytes(16)))
    for path in (copy / "member", copy / etcd_guard.SEEN_FILE_NAME):
        intact = path.read_bytes()
        for at in range(len(intact)):
            path.write_bytes(intact[:at] + bytes([intact[at] ^ 1]) + intact[at + 1 :])
            etcd_guard.check(copy, stored)
        path.write_bytes(intact)


def test_a_guard_file_in_the_old_format_is_accepted_only_at_the_first_start_after_an_upgrade(tmp_path: Path) -> None:
    stored = identity.load_or_format(tmp_path, 0, "n1")
    released = "This is a RaftKV data directory. This file keeps etcd from starting here with an empty store.\n"
    (tmp_path / "member").write_text(released)
    etcd_guard.check(tmp_path, stored)
    etcd_guard.create(tmp_path)
    (tmp_path / "member").write_text(released)
    with pytest.raises(identity.ForeignDirectory, match="was replaced"):
        etcd_guard.check(tmp_path, stored)


def test_bootstrap_without_a_data_dir_flag_is_rejected_if_the_default_etcd_data_directory_exists(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "default.etcd/member/snap").mkdir(parents=True)
    config = parse_arguments([], {})  # An existing member still starts.
    with pytest.raises(ConfigError, match="etcd's default data directory"):
        check_founding(config)
    check_founding(parse_arguments(["--data-dir=default.raftkv"], {}))


@pytest.mark.slow
def test_hidden_entries_in_a_new_data_directory_are_accepted_and_kept(tmp_path: Path) -> None:
    (tmp_path / "n1/data/.snapshot/hourly.0").mkdir(parents=True)
    (tmp_path / "n1/data/.bashrc").write_text("alias k=kubectl")
    with cluster(tmp_path, 1, "disk") as running:
        (member,) = running.members
        assert member.stop() == 0
        retire(member)
        assert sorted(path.name for path in member.data_dir.iterdir()) == [".bashrc", ".snapshot"]


def write_files(directory: Path, *names: str) -> None:
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(name)


def test_the_guard_file_of_another_disk_is_rejected_even_at_the_first_start(tmp_path: Path) -> None:
    stored = identity.load_or_format(tmp_path, 0, "n1")
    etcd_guard.create(tmp_path)
    (tmp_path / etcd_guard.SEEN_FILE_NAME).unlink()
    with pytest.raises(identity.ForeignDirectory, match="was replaced"):
        etcd_guard.check(tmp_path, replace(stored, disk_uuid=bytes(16)))


@pytest.mark.parametrize("name", ["member/snap/db", "member/wal/0.wal"])
def test_etcd_files_that_replace_the_guard_file_are_rejected_until_they_are_recorded(tmp_path: Path, name: str) -> None:
    stored = identity.load_or_format(tmp_path, 0, "n1")
    etcd_guard.create(tmp_path)
    (tmp_path / "member").unlink()
    write_files(tmp_path, name)
    with pytest.raises(identity.ForeignDirectory, match="was replaced"):
        etcd_guard.check(tmp_path, stored)
    with pytest.raises(FileExistsError, match="may hold etcd's data"):
        etcd_guard.create(tmp_path)
    assert not (tmp_path / "member/snap").is_file()
    etcd_guard.check(tmp_path, stored)


@pytest.mark.parametrize("is_link", [False, True])
def test_the_guard_file_does_not_overwrite_an_unknown_file_or_a_link(tmp_path: Path, is_link: bool) -> None:
    stored, path = identity.load_or_format(tmp_path, 0, "n1"), tmp_path / "member"
    path.symlink_to("unmounted") if is_link else path.write_text("notes")
    etcd_guard.create(tmp_path)
    assert path.is_symlink() if is_link else path.read_text() == "notes"
    path.unlink()
    write_files(tmp_path, "member/snap/db")
    with pytest.raises(identity.ForeignDirectory, match="was replaced"):
        etcd_guard.check(tmp_path, stored)


@pytest.mark.parametrize("create", [Path.touch, Path.mkdir])
def test_an_unreadable_replacement_of_the_guard_file_is_rejected(tmp_path: Path, monkeypatch, create) -> None:
    stored, path = identity.load_or_format(tmp_path, 0, "n1"), tmp_path / "member"
    etcd_guard.create(tmp_path)
    path.unlink()
    create(path)
    etcd_guard.create(tmp_path)
    etcd_guard.check(tmp_path, stored)
    monkeypatch.setattr("os.access", lambda asked, _mode: asked != path)  # Root can read a file of any mode.
    with pytest.raises(identity.ForeignDirectory, match="was replaced"):
        etcd_guard.check(tmp_path, stored)


@pytest.mark.parametrize("member_id", [0, 1])
def test_a_wipe_deletes_only_the_files_of_the_member(tmp_path: Path, member_id: int) -> None:
    kept = ["data/.bashrc", "data/member/snap/db", "linked/notes"]
    write_files(tmp_path, *kept, "data/identity", "data/dispute", "data/backend/snap/db", "log/0.seg")
    (tmp_path / "data/link").symlink_to(tmp_path / "linked")
    config = parse_arguments([f"--data-dir={tmp_path}/data", f"--adr-drain-dir={tmp_path}/log"], {})
    wipe(config, identity.Identity(bytes(16), cluster_id=member_id, member_id=member_id))
    assert sorted(path.name for path in config.data_dir.iterdir()) == [".bashrc", "member"]
    assert all((tmp_path / name).exists() for name in kept)
    assert (tmp_path / "log/0.seg").exists() == (not member_id), "a member without IDs has never written a log"


def test_a_wipe_deletes_the_identity_last(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_files(tmp_path, "identity", "member/snap")
    config, entries, unlink = parse_arguments([f"--data-dir={tmp_path}"], {}), sorted(tmp_path.iterdir()), Path.unlink

    def checked_unlink(path: Path, missing_ok: bool = False) -> None:
        assert path.name != "identity" or not (tmp_path / "member").exists()
        unlink(path, missing_ok)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "iterdir", lambda _: iter(entries))
        patch.setattr(Path, "unlink", checked_unlink)
        wipe(config, identity.Identity(bytes(16), cluster_id=1, member_id=1))
    assert not any(tmp_path.iterdir())
