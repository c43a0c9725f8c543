"""``--wal-dir``, and members that ran while that setting and discovery were ignored."""

import shutil
from dataclasses import replace

import pytest
from raftkv_node.adr.environment import Environment
from raftkv_node.adr.errors import EXIT_ABSENT, DurabilityTooLow
from raftkv_node.adr.level import Level
from raftkv_node.adr.log import Log
from raftkv_node.adr.options import Identity, LogOptions
from raftkv_node.adr.segments import has_segments
from raftkv_node.config.loading import Settings
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.datadir import wal_dir
from raftkv_node.server.datadir.identity import ForeignDirectory, load_or_format

from tests.support.polling import wait_until
from tests.support.server.processes import START_SECONDS, NodeProcess, channel, free_ports


@pytest.fixture
def node(tmp_path):
    made = NodeProcess("n1", tmp_path, *free_ports(2))
    yield made
    if made.process is not None:
        made.kill()


def write_and_kill(node, *arguments):
    """Start the member, write once, and return the revision."""
    node.arguments = list(arguments)
    node.start()
    wait_until("healthy member", node.healthy)
    with channel(node.endpoint) as connection:
        response = rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=b"k"), timeout=START_SECONDS)
    node.kill()
    return response.header.revision


@pytest.mark.slow
def test_a_new_member_stores_its_wal_in_wal_dir_and_finds_it_after_a_restart_without_the_flag(node, tmp_path):
    wal = tmp_path / "disk" / "wal"
    (wal / "lost+found").mkdir(parents=True)
    assert write_and_kill(node, f"--wal-dir={wal}") == 2
    assert has_segments(wal) and (node.data_dir / "wal").is_symlink()
    assert write_and_kill(node) == 3

    wal.rename(tmp_path / "unmounted")
    node.arguments = [f"--wal-dir={wal}"]
    node.start()
    assert node.wait() == EXIT_ABSENT
    assert "mount their volume there" in node.log_text()


@pytest.mark.slow
def test_an_existing_member_ignores_discovery_srv_and_uses_wal_dir_only_after_its_wal_is_moved_there(node, tmp_path):
    wal = tmp_path / "wal"
    arguments = f"--wal-dir={wal}", "--discovery-srv=example.invalid"
    assert write_and_kill(node) == 2
    assert write_and_kill(node, *arguments) == 3
    assert not wal.exists() and not (node.data_dir / "wal").is_symlink()
    assert 'setting=--wal-dir reason="The existing log stays in' in node.log_text()
    assert "a setting has no effect setting=--discovery-srv" in node.log_text()

    shutil.move(node.data_dir / "wal", wal)
    assert write_and_kill(node, *arguments) == 4
    assert (node.data_dir / "wal").resolve() == wal


@pytest.mark.slow
def test_a_mount_point_and_a_log_file_in_the_data_directory_do_not_prevent_the_first_start(node):
    wal = node.data_dir / "fast"
    (wal / "lost+found").mkdir(parents=True)
    assert write_and_kill(node, f"--wal-dir={wal}", f"--log-outputs={node.data_dir}/etcd.log") == 2
    assert has_segments(wal)


def test_an_etcd_data_directory_is_rejected_even_if_wal_dir_points_to_its_wal(tmp_path):
    (tmp_path / "wal").mkdir()
    (tmp_path / "wal" / "0-0.wal").touch()
    config = Settings([f"--data-dir={tmp_path}", f"--wal-dir={tmp_path}/wal"], {}).checked()
    with pytest.raises(ForeignDirectory, match="etcd data directory"):
        load_or_format(tmp_path, 0, "a", wal_dir.configured_entries(config))


def test_the_adr_drain_dir_flag_overrides_wal_dir_with_a_warning(tmp_path):
    settings = Settings([f"--data-dir={tmp_path}", f"--adr-drain-dir={tmp_path}/a"], {"ETCD_WAL_DIR": "b"})
    config = wal_dir.resolve(settings, settings.checked())
    assert (config.adr_drain_dir, config.wal_dir) == (tmp_path / "a", None)
    assert [one.names for one in settings.warnings(bootstrapping=True)] == [("ETCD_WAL_DIR",)]


def test_a_wal_directory_on_storage_below_the_minimum_durability_level_is_rejected(tmp_path):
    data, volatile = tmp_path / "data", tmp_path / "volatile"
    data.mkdir()
    volatile.mkdir()

    class Host(Environment):
        def probe_disk(self, folder):
            return replace(super().probe_disk(folder), level=Level.PROCESS if folder == volatile else Level.POWER)

    identity = Identity(cluster_id=1, member_id=1, number=1, disk_uuid=bytes(16))
    with pytest.raises(DurabilityTooLow, match="volatile/wal"):
        Log.open(LogOptions(data, identity, drain_dir=volatile / "wal", environment=Host()))


@pytest.mark.parametrize("has_files", [False, True])
def test_the_default_wal_directory_is_replaced_by_a_link_only_if_it_is_empty(tmp_path, has_files):
    (default := tmp_path / "wal").mkdir()
    if has_files:
        (default / "file").touch()
    wal_dir.create_linked(tmp_path, tmp_path / "new")
    assert (default.is_symlink(), (default / "file").exists()) == (not has_files, has_files)


def test_relinking_the_wal_directory_keeps_the_files_in_the_previous_target(tmp_path):
    wal_dir.create_linked(tmp_path, tmp_path / "old")
    (tmp_path / "wal" / "file").touch()
    wal_dir.create_linked(tmp_path, tmp_path / "new")
    assert (tmp_path / "wal").readlink() == tmp_path / "new" and (tmp_path / "old" / "file").exists()


@pytest.mark.parametrize(
    ("file", "name", "is_used"),
    [("notes", "new", True), ("0.seg", "new", False), ("0.seg", "wal", True), ("0.seg", "", False)],
)
def test_wal_dir_is_used_unless_it_would_hide_an_existing_log(tmp_path, file, name, is_used):
    (tmp_path / "wal").mkdir()
    (tmp_path / "wal" / file).touch()
    settings = Settings([f"--data-dir={tmp_path}"], {"ETCD_WAL_DIR": str(tmp_path / name)} if name else {})
    assert wal_dir.resolve(settings, settings.checked()).adr_drain_dir == (tmp_path / name if is_used else None)


@pytest.mark.parametrize("name", ["wal", "wal/nested"])
def test_a_link_that_leads_to_the_wal_dir_is_kept(tmp_path, name):
    wal_dir.create_linked(tmp_path, tmp_path / "volume")
    wal_dir.create_linked(tmp_path, tmp_path / name)
    assert (tmp_path / "wal").readlink() == tmp_path / "volume"


def test_an_empty_mount_point_is_not_replaced_by_a_link(tmp_path, monkeypatch):
    (tmp_path / "wal").mkdir()
    monkeypatch.setattr("os.path.ismount", lambda path: path == tmp_path / "wal")
    wal_dir.create_linked(tmp_path, tmp_path / "new")
    assert not (tmp_path / "wal").is_symlink()


@pytest.mark.parametrize(
    ("flag", "file", "ignored"),
    [
        ("--wal-dir=data/fast", "data/fast/.hidden", {"fast", "wal"}),
        ("--wal-dir=data/fast", "data/fast/0.seg", set()),
        ("--wal-dir=backend", "backend/.hidden", {"wal"}),
        ("--log-outputs=data/member.log,backend", "backend", {"member.log"}),
    ],
)
def test_a_first_start_ignores_only_the_entries_that_its_flags_create(tmp_path, monkeypatch, flag, file, ignored):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data").mkdir()
    config = Settings(["--data-dir=data", flag], {}).checked()
    wal_dir.create(config)
    (tmp_path / file).touch()
    assert wal_dir.configured_entries(config) == ignored
