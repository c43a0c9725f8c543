"""Defragmentation of the backend: concurrent commits and readers, refusals, failures, and a crash at every step."""

from __future__ import annotations

import errno
import os
import random
import shutil
import stat
import subprocess
import sys
import threading
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest
from raftkv_node.adr.files import Files, SyncFailed
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.configuration import Configuration
from raftkv_node.store.backend import defragment, install
from raftkv_node.store.backend.defragment import DATA_FILE, LOCK_FILE, Defragmentation, NotEnoughSpace
from raftkv_node.store.backend.schema import FIRST_VERSION
from raftkv_node.store.backend.snapshot import SnapshotSink, SnapshotSource
from raftkv_node.store.store import Store

from tests.support.polling import wait_until
from tests.support.storage import reports_deleted_files
from tests.support.store.driver import CLUSTER, TERM, Driver, batch_of, fast_folder

Contents = dict[bytes, list[tuple[bytes, bytes]]]
VALUE_BYTES = 6000
KEPT_KEYS = 20


class Disk(Files):
    """Real file operations with a given amount of free space."""

    free = 1 << 40

    def free_bytes(self, path: Path) -> int:
        return self.free


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a small backend take many steps."""
    monkeypatch.setattr(defragment, "STEP_SLICES", 1)
    monkeypatch.setattr(defragment, "SLICE_RECORDS", 4)
    monkeypatch.setattr(defragment, "RELEASE_STEP_BYTES", 256 << 10)


@pytest.fixture
def root() -> Iterator[Path]:
    with fast_folder() as name:
        yield Path(name)


@pytest.fixture
def sparse(root: Path) -> Iterator[Driver]:
    with closing(open_sparse(root / install.BACKEND)) as driver:
        yield driver


def open_sparse(path: Path, **options: object) -> Driver:
    """Returns a store in which nine tenths of the data are deleted and compacted."""
    driver = Driver(path, **options)
    for number in range(10 * KEPT_KEYS):
        driver.put(b"%d/%03d" % (number % 10, number), bytes([number]) * VALUE_BYTES)
    driver.commit()
    driver.delete(b"1", b"\xff")
    driver.put(b"last")
    driver.compact(driver.store.revision)
    driver.sweep()
    driver.commit()
    return driver


def contents(store: Store) -> Contents:
    database = store.backend.database
    with database.env.begin() as txn:
        return {name: list(txn.cursor(table)) for name, table in database.tables.items()}


def start(driver: Driver, files: Files | None = None) -> Defragmentation:
    task = Defragmentation(driver.store.backend, driver.path, files or Disk())
    driver.store.backend.start_task(task)
    return task


def run(driver: Driver) -> None:
    """Runs steps until the task finishes or has to wait."""
    while driver.store.backend.step_task():
        pass


def names(directory: Path) -> set[str]:
    return {path.name for path in directory.iterdir()}


def change(driver: Driver, rng: random.Random) -> None:
    """Commits random changes to records, leases, users and members."""
    for _ in range(3):
        number = rng.randrange(1, 12)
        match rng.randrange(8):
            case 0 | 1:
                driver.put(b"0/%03d" % (10 * number), rng.randbytes(rng.randrange(VALUE_BYTES)))
            case 2:
                driver.delete(b"0/%03d" % (10 * number))
            case 3:
                driver.grant(number)
            case 4:
                driver.revoke(number)
            case 5:
                driver.apply(rpc_pb2.AuthRoleAddRequest(name=f"role-{number}"))
            case 6:
                driver.apply(rpc_pb2.Member(ID=number, name=str(rng.random())))
            case _:
                driver.compact(driver.store.revision)
                driver.sweep()
    driver.commit()


def stream(source: SnapshotSource) -> bytes:
    return b"".join(iter(lambda: source.read(1 << 16), b""))


def open_source(store: Store) -> SnapshotSource:
    return SnapshotSource(store.backend, CLUSTER, Configuration().encode())


def test_the_file_shrinks_and_keeps_its_contents_and_format_version(sparse: Driver) -> None:
    store = sparse.store
    before, size_bytes = contents(store), store.db_size_bytes
    task = start(sparse)
    run(sparse)
    assert task.finished and task.error is None
    assert contents(store) == before
    assert names(sparse.path) == {DATA_FILE, LOCK_FILE}
    assert store.db_size_bytes == (sparse.path / DATA_FILE).stat().st_size == size_bytes - task.reclaimed_bytes
    assert KEPT_KEYS * VALUE_BYTES < store.db_size_in_use_bytes <= store.db_size_bytes < size_bytes / 5
    assert store.backend.used_bytes == store.db_size_in_use_bytes
    flags = store.backend.env.flags()
    assert flags["sync"] and flags["metasync"]  # D13
    sparse.put(b"after", b"1")
    sparse.commit()
    with closing(sparse.reopen()) as again:
        assert again.range(b"after").kvs[0].value == b"1"
        assert again.store.backend.contents.version == FIRST_VERSION


def test_a_partly_applied_entry_and_quotas_survive_repeated_defragmentations(sparse: Driver) -> None:
    store = sparse.store
    sparse.set_quota(b"0/", max_keys=1)
    sparse.commit()
    index, before = sparse.index, contents(store)
    store.budget.slice_keys = 1
    batch = batch_of(rpc_pb2.PutRequest(key=b"a"), rpc_pb2.DeleteRangeRequest(key=b"0/", range_end=b"00"))
    store.apply(index + 1, TERM, batch, must_pause=lambda: True)
    for _ in range(3):
        store.resume()
        task = start(sparse)
        sparse.commit(index + 1)
        run(sparse)
        assert task.finished and task.error is None and contents(store) == before
        assert sparse.range(b"0/", b"00").count == KEPT_KEYS
    while store.paused:
        store.resume()
    sparse.commit()
    with closing(sparse.reopen()) as again:
        assert (again.index, again.range(b"a").count, again.quota_usage()) == (index + 1, 1, {b"0/": (0, 0)})


def test_a_table_that_this_release_does_not_know_is_copied(sparse: Driver) -> None:
    table = sparse.store.backend.env.open_db(b"unknown")
    with sparse.store.backend.env.begin(write=True, db=table) as txn:
        txn.put(b"key", b"value")
    with closing(sparse.reopen()) as driver:
        task = start(driver)
        run(driver)
        assert task.reclaimed_bytes
        assert contents(driver.store)[b"unknown"] == [(b"key", b"value")]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_commits_during_defragmentation_reach_the_new_file(root: Path, sparse: Driver, seed: int) -> None:
    with closing(open_sparse(root / "reference")) as reference:
        generators = {sparse: random.Random(seed), reference: random.Random(seed)}
        for _ in range(20):
            for driver, rng in generators.items():
                change(driver, rng)
        task = start(sparse)
        while not task.finished:
            sparse.store.backend.step_task()
            for driver, rng in generators.items():
                change(driver, rng)
        assert task.error is None and task.reclaimed_bytes
        assert contents(sparse.store) == contents(reference.store)


def test_defragmentation_finishes_even_if_each_commit_is_larger_than_a_copy_step(sparse: Driver) -> None:
    task = start(sparse)
    for _ in range(40):
        sparse.store.backend.step_task()
        sparse.apply(*(rpc_pb2.PutRequest(key=b"new/%d" % number) for number in range(20)))
        sparse.commit()
    assert task.finished and task.error is None


def test_memory_does_not_grow_with_the_database(root: Path) -> None:
    with closing(Driver(root / install.BACKEND)) as driver:
        for number in range(200):
            driver.put(b"%d" % number, bytes(50_000))
        driver.commit()
        task = start(driver)
        tracemalloc.start()
        try:
            run(driver)
            peak_bytes = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert task.finished and task.error is None
        assert peak_bytes < 1 << 20


# -- readers of the original -----------------------------------------------------------------------------------------


def test_the_old_database_file_is_kept_until_a_snapshot_transfer_finishes(sparse: Driver) -> None:
    expected = stream(open_source(sparse.store))
    source = open_source(sparse.store)
    first = source.read(100)
    with (sparse.path / DATA_FILE).open("rb") as original:
        size_bytes = os.fstat(original.fileno()).st_size
        task = start(sparse)
        run(sparse)
        sparse.put(b"after")
        sparse.commit()
        run(sparse)
        assert task.reclaimed_bytes and not task.finished
        assert os.fstat(original.fileno()).st_size == size_bytes
        assert first + stream(source) == expected
        run(sparse)
        assert task.finished
        is_truncated = os.fstat(original.fileno()).st_size <= 2 * defragment.RELEASE_STEP_BYTES
        assert is_truncated == reports_deleted_files(sparse.path)


def test_the_old_database_file_is_kept_for_a_reader_that_has_not_begun_its_transaction(sparse: Driver) -> None:
    expected = contents(sparse.store)[b"revisions"]
    database = sparse.store.backend.database
    task = start(sparse)
    run(sparse)
    assert task.reclaimed_bytes and not task.finished
    with database.env.begin() as txn:
        assert list(txn.cursor(database.revisions)) == expected
    del database
    run(sparse)
    assert task.finished


READER = """
import lmdb, sys
with lmdb.open(sys.argv[1], readonly=True, max_dbs=8) as env, env.begin() as txn:
    cursor = txn.cursor(env.open_db(b"revisions", txn=txn, create=False))
    print(flush=True)
    input()
    print(sum(sum(value) for _, value in cursor))
"""


@pytest.mark.parametrize("killed", [False, True])
def test_the_old_database_file_is_kept_until_a_reader_in_another_process_exits(sparse: Driver, killed: bool) -> None:
    expected = sum(sum(value) for _, value in contents(sparse.store)[b"revisions"])
    command = [sys.executable, "-c", READER, str(sparse.path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as reader:
        assert reader.stdout is not None and reader.stdout.readline()
        task = start(sparse)
        run(sparse)
        assert task.reclaimed_bytes and not task.finished
        if killed:
            reader.kill()
        else:
            assert int(reader.communicate(b"\n")[0]) == expected
    run(sparse)
    assert task.finished


def test_the_database_file_is_not_replaced_while_another_process_is_opening_it(sparse: Driver) -> None:
    task = start(sparse)
    with defragment.stable_files(sparse.path):
        run(sparse)
        assert not task.reclaimed_bytes
        change(sparse, random.Random(1))
        sparse.put(b"late")
        sparse.commit()
    expected = contents(sparse.store)
    run(sparse)
    assert task.finished and task.reclaimed_bytes
    assert contents(sparse.store) == expected


def test_a_hard_link_to_the_old_database_file_is_not_truncated(root: Path, sparse: Driver) -> None:
    (root / "link").hardlink_to(sparse.path / DATA_FILE)
    expected = (root / "link").read_bytes()
    task = start(sparse)
    run(sparse)
    assert task.finished and (root / "link").read_bytes() == expected


@pytest.mark.slow
def test_reads_on_other_threads_succeed_while_the_backend_thread_defragments(root: Path) -> None:
    with closing(open_sparse(root / install.BACKEND, commit_interval_seconds=0.001)) as driver:
        backend = driver.store.backend
        records = contents(driver.store)[b"revisions"]
        ids, values = [rid for rid, _ in records], [value for _, value in records]
        stop, outcomes = threading.Event(), []

        def read() -> None:
            while not stop.wait(0.0005):
                assert backend.reader.read_some(ids) == backend.reader.read_many(ids) == values
                assert backend.reader.scan(ids[0], ids[-1], 1000) == records[:-1]
            outcomes.append("stopped")

        readers = [threading.Thread(target=read) for _ in range(2)]
        backend.start()
        for reader in readers:
            reader.start()
        try:
            for _ in range(5):
                task = start(driver)
                driver.put(b"more", b"value")
                driver.store.set_durable_index(driver.index)
                wait_until("end of the defragmentation", lambda task=task: task.finished)  # type: ignore[misc]
                assert task.error is None
        finally:
            stop.set()
            for reader in readers:
                reader.join()
        assert outcomes == ["stopped"] * 2
        wait_until("last commit", lambda: backend.committed_index == driver.index)


# -- refusals and failures -------------------------------------------------------------------------------------------


def test_defragmentation_is_rejected_up_front_without_enough_free_disk_space(sparse: Driver) -> None:
    disk = Disk()
    disk.free = sparse.store.db_size_in_use_bytes + defragment.RESERVE_BYTES - 1
    task = start(sparse, disk)
    sparse.store.backend.step_task()
    assert task.finished and isinstance(task.error, NotEnoughSpace)
    assert f"needs {disk.free + 1} bytes on the member's disk, but only {disk.free} are free" in str(task.error)
    assert names(sparse.path) == {DATA_FILE, LOCK_FILE}


class FailingCopySync(Disk):
    def fsync(self, fd: int) -> None:
        raise SyncFailed(errno.EIO, "injected")


@pytest.mark.parametrize("fault", ["the disk fills up", "the sync fails"])
def test_a_failed_defragmentation_deletes_its_temporary_file_and_leaves_the_backend_usable(
    sparse: Driver, fault: str
) -> None:
    disk = FailingCopySync() if fault == "the sync fails" else Disk()
    before, inode = contents(sparse.store), (sparse.path / DATA_FILE).stat().st_ino
    task = start(sparse, disk)
    for _ in range(3):
        sparse.store.backend.step_task()
    if fault == "the disk fills up":
        disk.free = defragment.RESERVE_BYTES - 1
    run(sparse)
    assert task.finished and task.error is not None
    assert names(sparse.path) == {DATA_FILE, LOCK_FILE} and (sparse.path / DATA_FILE).stat().st_ino == inode
    assert contents(sparse.store) == before
    change(sparse, random.Random(1))
    retry = start(sparse)
    run(sparse)
    assert retry.finished and retry.reclaimed_bytes


def test_d15_nothing_is_committed_after_the_directory_sync_has_failed(sparse: Driver) -> None:
    class FailingDirectorySync(Disk):
        def fsync(self, fd: int) -> None:
            if stat.S_ISDIR(os.fstat(fd).st_mode):
                raise SyncFailed(errno.EIO, "injected")

    before = contents(sparse.store)
    sparse.put(b"queued")
    start(sparse, FailingDirectorySync())
    run(sparse)
    assert "cannot be replaced with its defragmented copy" in str(sparse.store.failed)
    sparse.store.set_durable_index(sparse.index)
    assert not sparse.store.backend.commit_now()
    with closing(sparse.reopen()) as again:
        assert contents(again.store) == before


# -- crashes ---------------------------------------------------------------------------------------------------------


class CrashingDisk(Disk):
    """Calls `crash` before and after each operation, and tracks which file the name `data.mdb` durably refers to."""

    def __init__(self, directory: Path, crash: Callable[[], None]) -> None:
        self._directory = directory
        self._crash = crash
        self._durable = (directory / DATA_FILE).open("rb", buffering=0)
        self.operations: list[str] = []

    def durable_data(self) -> bytes:
        return os.pread(self._durable.fileno(), 1 << 24, 0)

    def power_off(self) -> None:
        self._durable.close()

    def _run(self, name: str, operation: Callable[[], None]) -> None:
        self.operations.append(name)
        self._crash()
        operation()
        self._crash()

    def rename(self, source: Path, target: Path) -> None:
        self._run(f"rename to {target.name}", lambda: Files.rename(self, source, target))

    def truncate(self, fd: int, size_bytes: int) -> None:
        self._run("truncate", lambda: Files.truncate(self, fd, size_bytes))

    def fsync(self, fd: int) -> None:
        def sync_directory() -> None:
            self._durable.close()
            self._durable = (self._directory / DATA_FILE).open("rb", buffering=0)

        if stat.S_ISDIR(os.fstat(fd).st_mode):
            self._run("sync the directory", sync_directory)
        else:
            self._run("sync the copy", lambda: None)


def recovered(data_dir: Path, marker: tuple[int, int] | None = None) -> Contents:
    """Starts on the remains of a crash, checks that nothing is left over, and returns the backend's contents."""
    install.recover_interrupted(Files(), data_dir, marker)
    with closing(Driver(data_dir / install.BACKEND)) as driver:
        assert names(data_dir) == {install.BACKEND} and names(driver.path) == {DATA_FILE, LOCK_FILE}
        found = contents(driver.store)
    shutil.rmtree(data_dir)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("transfer", [False, True], ids=["alone", "beside a snapshot transfer"])
def test_etcd_14685_a_kill_or_power_cut_at_any_defragmentation_step_preserves_the_last_commit(
    root: Path, sparse: Driver, transfer: bool
) -> None:
    """D13, D14: the log may release the entries of every commit, so no crash may bring back an older one."""
    image = root / "image" / install.BACKEND

    def crash() -> None:
        expected = contents(sparse.store)
        for fault in ("kill", "torn files", "lost renames"):
            shutil.copytree(sparse.path, image)
            if fault != "kill":
                for name in names(image) - {DATA_FILE}:
                    (image / name).write_bytes(b"\xa5" * ((image / name).stat().st_size // 2))
            if fault == "lost renames":
                (image / DATA_FILE).write_bytes(disk.durable_data())
            assert recovered(image.parent) == expected, (fault, disk.operations)

    disk, rng = CrashingDisk(sparse.path, crash), random.Random(14685)
    expected_stream, source = stream(open_source(sparse.store)), open_source(sparse.store)
    if not transfer:
        source.close()
    task = start(sparse, disk)
    while not task.finished:
        sparse.store.backend.step_task()
        assert sparse.store.failed is None
        crash()
        change(sparse, rng)
        crash()
        if task.reclaimed_bytes and not source.done:
            assert stream(source) == expected_stream
    disk.power_off()
    assert task.error is None
    assert list(dict.fromkeys(disk.operations)) == [
        *("sync the copy", "rename to lock.mdb", "rename to data.mdb", "sync the directory"),
        *(["truncate"] if reports_deleted_files(sparse.path) else []),
    ]


def test_d14_startup_syncs_the_backend_directory_in_case_a_crash_left_a_rename_unsynced(
    sparse: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[Path] = []
    monkeypatch.setattr(Files, "sync_folder", lambda _, path: synced.append(path))
    defragment.recover(sparse.path)
    assert synced == [sparse.path]


@pytest.mark.slow
def test_d15_installing_a_snapshot_at_any_defragmentation_step_is_crash_safe(root: Path) -> None:
    with closing(open_sparse(root / "leader")) as leader:
        leader.put(b"newer")
        leader.commit()
        data = stream(open_source(leader.store))
    for steps in count():
        data_dir, image = root / str(steps), root / "image"
        with closing(open_sparse(data_dir / install.BACKEND)) as driver:
            task = start(driver)
            for _ in range(steps):
                driver.store.backend.step_task()
            if task.finished:
                break
            sink = SnapshotSink(data_dir / install.PARTIAL, CLUSTER, 1 << 26)
            sink.feed(data)
            snapshot = sink.finish()
            marker = (snapshot.index, snapshot.term)
            newer = Store.open(install.complete(Files(), data_dir), start_thread=False)
            assert recovered(shutil.copytree(data_dir, image)) == contents(driver.store)
            expected = contents(newer)
            assert recovered(shutil.copytree(data_dir, image), marker) == expected
            driver.store.replace(newer).retire()
            assert task.cancelled
            install.swap(Files(), data_dir)
            again = start(driver)
            run(driver)
            assert again.finished and again.error is None
        assert recovered(data_dir, marker) == expected
    assert steps > 10


@pytest.mark.parametrize("deleted", [defragment.COPY_FILE, defragment.COPY_LOCK_FILE])
def test_backend_stays_usable_if_the_defragmented_copy_is_deleted_just_before_its_rename(
    sparse: Driver, deleted: str
) -> None:
    class DeletingDisk(Disk):
        def rename(self, source: Path, target: Path) -> None:
            if source.name == deleted:
                source.unlink()
            super().rename(source, target)

    task = start(sparse, DeletingDisk())
    run(sparse)
    assert task.finished and isinstance(task.error, FileNotFoundError) and sparse.store.failed is None
    assert names(sparse.path) == {DATA_FILE}, "the copy's lock file must not be used for the original"
    change(sparse, random.Random(1))
    before = contents(sparse.store)
    with closing(sparse.reopen()) as again:
        assert contents(again.store) == before


@pytest.mark.parametrize(("stray_key", "problem"), [(b"\0", "keys instead of"), (b"\xff", "out of order")])
def test_d19_a_copy_with_an_unexpected_record_is_deleted_and_the_original_is_kept(
    sparse: Driver, stray_key: bytes, problem: str
) -> None:
    before, task = contents(sparse.store), start(sparse)
    sparse.store.backend.step_task()
    assert task._copy is not None
    with task._copy.database.env.begin(write=True) as txn:
        txn.put(stray_key, b"", db=task._copy.database.revisions)
    run(sparse)
    assert task.finished and problem in str(task.error)
    assert (contents(sparse.store), names(sparse.path)) == (before, {DATA_FILE, LOCK_FILE})
