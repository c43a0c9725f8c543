"""Malformed and unreadable pages are read without LMDB, and are never changed in place (D24, D28, D29)."""

from __future__ import annotations

import errno
import os
import random
import struct
import tracemalloc
from contextlib import closing
from unittest.mock import Mock

import lmdb
import pytest
from raftkv_node.adr.files import Files
from raftkv_node.pb.peer_pb2 import RecordsRequest
from raftkv_node.server.integrity.damage.records import _read_requested
from raftkv_node.store.backend.checksums import Checksums
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.defragment import rewrite
from raftkv_node.store.backend.environment import Access, structure_problems
from raftkv_node.store.backend.item_repair import find_corrections
from raftkv_node.store.backend.page_reader import DataFile, PageReader
from raftkv_node.store.backend.scrub import find_damage, verify_again
from raftkv_node.store.encoding import record_id
from raftkv_node.store.errors import StoreDamaged
from raftkv_node.store.mvcc.damaged_keys import supply_from_memory

from tests.support.store import auth
from tests.support.store.page_faults import PAGE_BYTES, fill_page, page_of, replace_bytes, zero_page
from tests.support.store.read_errors import ReadErrors


@pytest.fixture
def history(make_driver):
    """A store with 200 versions of one key, of which the last is cached."""
    driver = make_driver()
    driver.store.backend.store_checksums()
    driver.store.backend.has_online_repair = True
    for version in range(200):
        driver.put(b"key", (b"version %d." % version).ljust(200))
    driver.commit()
    return driver


@pytest.mark.slow
@pytest.mark.parametrize("lib_version", [0, 1])
def test_the_page_reader_agrees_with_lmdb_and_finds_no_defect_in_an_intact_file(tmp_path, lib_version):
    rng, expected = random.Random(1), {}
    with lmdb.open(str(tmp_path), max_dbs=2, map_size=1 << 28, sync=False, lib_version=lib_version) as env:
        table = env.open_db(b"table")
        for commit in range(40):
            with env.begin(write=True, db=table) as txn:
                for key in (b"%d" % rng.randrange(2000) for _ in range(300)):
                    expected[key] = rng.randbytes(rng.randrange(rng.choice((2, 300, 9000))))
                    txn.put(key, expected[key])
                    if rng.random() < commit / 40:
                        assert txn.pop(key) == expected.pop(key)
            pages = PageReader(DataFile(tmp_path / "data.mdb"), pytest.fail, from_device=commit == 39)
            pages.visit_writable_pages(b"")
    assert list(pages.items(b"table", b"3")) == sorted(item for item in expected.items() if item[0] >= b"3")
    assert all(pages.get(b"table", b"%d" % number) == expected.get(b"%d" % number) for number in range(2000))


@pytest.mark.parametrize(("version", "is_last_page"), [(0, False), (100, False), (199, True)])
def test_d28_a_zeroed_page_of_old_revisions_is_repaired_by_compaction_and_defragmentation(
    history, version, is_last_page
):
    backend, file = history.store.backend, history.path / "data.mdb"
    zero_page(file, page_of(file, b"version %d." % version))
    find_damage(backend)
    before = file.read_bytes()
    history.compact(history.put(b"key", b"new").header.revision)
    history.sweep()
    history.store.set_durable_index(history.index)
    backend.commit_now()
    assert (backend.failure, backend.damaged_ids()) == (None, [])
    assert (file.read_bytes() == before) == is_last_page
    assert PageReader(DataFile(file)).get(b"revisions", record_id(50))
    rewrite(backend, history.path, Files())
    history.commit()
    find_damage(backend)
    assert (backend.damage, len(backend.checksums.records), structure_problems(file)) == (None, 1, [])
    with closing(history.reopen()) as reopened:
        assert reopened.range(b"key").kvs[0].value == b"new"


@pytest.mark.slow
@pytest.mark.parametrize("commits_first", [False, True])
@pytest.mark.parametrize("pages", [[0], [1], [0, 1]])
@pytest.mark.parametrize("byte", [b"\0", b"\x08", b"\xff"])
@pytest.mark.parametrize("is_defragmented", [False, True])
def test_d28_overwritten_meta_pages_are_repaired_without_a_peer(history, is_defragmented, byte, pages, commits_first):
    backend, file = history.store.backend, history.path / "data.mdb"
    if is_defragmented:
        rewrite(backend, history.path, Files())
    history.put(b"key", b"queued")
    history.store.set_durable_index(history.index)
    expected = history.hash()
    for page in pages:
        fill_page(file, page, byte)
    if commits_first:
        assert backend.commit_now() or backend.awaits_rewrite
    find_damage(backend)
    assert backend.damage and not backend.failure and not backend.damaged_ids()
    assert _read_requested(RecordsRequest(table=b"meta"), backend).item_keys, "the member still supplies its peers"
    rewrite(backend, history.path, Files())
    history.commit()
    assert (backend.damage, structure_problems(file)) == (None, [])
    with closing(history.reopen()) as reopened:
        assert reopened.hash() == expected


def test_d28_an_older_meta_page_that_is_overwritten_during_a_commit_does_not_inflate_the_size(history, monkeypatch):
    backend, file = history.store.backend, history.path / "data.mdb"
    older_page, write = PageReader(DataFile(file)).txn_id % 2, backend._write

    def write_and_damage(chunks):
        paused_seconds = write(chunks)
        fill_page(file, older_page, b"\x08")
        return paused_seconds

    monkeypatch.setattr(backend, "_write", write_and_damage)
    history.put(b"key", b"new")
    history.commit()
    assert backend.size_in_use_bytes <= backend.size_bytes == file.stat().st_size


def test_d28_a_damaged_value_in_an_intact_tree_does_not_keep_compactions_from_freeing_space(history):
    backend = history.store.backend
    replace_bytes(history.path / "data.mdb", b"version 199.", b"version 999.")
    find_damage(backend)
    assert 'revision 201 (probably key "key")' in str(backend.damage)
    before = backend.size_in_use_bytes
    history.compact(201)
    history.sweep()
    history.commit()
    assert backend.size_in_use_bytes < before / 2


@pytest.mark.slow
def test_d28_a_corrupted_length_field_causes_no_large_allocation(make_driver):
    driver, flipped = make_driver(value_cache_bytes=0), 16 << 20
    driver.store.backend.store_checksums()
    for _ in range(20):
        driver.put(b"key", bytes(1 << 20))
    driver.commit()
    rid = record_id(2)
    record = driver.store.backend.reader.read(rid)
    nodes = [struct.pack("=IHH", len(record) | bit, 1, len(rid)) + rid for bit in (0, flipped)]
    assert replace_bytes(driver.path / "data.mdb", *nodes)
    tracemalloc.start()
    try:
        for route in (lambda: driver.store.backend.reader.read(rid), driver.reopen):
            with pytest.raises(StoreDamaged):
                route()
        with closing(Backend(driver.path, readonly=True, access=Access.CACHE)) as backend:
            find_damage(backend)
            assert backend.supply({rid: record}) == 1
            rewrite(backend, driver.path, Files())
        assert tracemalloc.get_traced_memory()[1] < flipped / 2
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("is_cached", [False, True])
def test_d24_records_on_an_unreadable_page_are_marked_as_damaged_until_a_reread_succeeds(history, is_cached):
    backend, file, expected = history.store.backend, history.path / "data.mdb", history.hash()
    with ReadErrors().installed() as errors:
        errors.add(file, page_of(file, b"version 100."), is_cached)
        assert "Input/output error" in structure_problems(file, from_device=True)[0]
        find_damage(backend, Access.DEVICE)
        assert record_id(102) in backend.damaged_ids() and len(backend.damaged_ids()) < 20
        verify_again(backend)
        assert bool(backend.damaged_ids()) != is_cached
    verify_again(backend)
    rewrite(backend, history.path, Files())
    assert (backend.damage, history.hash()) == (None, expected)


def test_d29_damaged_records_are_repaired_from_memory_if_possible_and_otherwise_reported_by_key(history):
    backend, file = history.store.backend, history.path / "data.mdb"
    history.put(b"deleted\n", b"value")
    history.delete(b"deleted\n")
    history.commit()
    assert replace_bytes(file, b"version 199.", b"version 999.") and replace_bytes(file, b"deleted", b"dented!")
    find_damage(backend)
    assert len(backend.damaged_ids()) == 3
    supply_from_memory(history.store.mvcc)
    assert [backend.database.damage.names[rid] for rid in backend.damaged_ids()] == ['key "deleted\\n"']


@pytest.mark.parametrize("is_table_readable", [True, False])
def test_d29_a_zeroed_table_checksum_does_not_cause_a_repair_to_drop_users(history, is_table_readable):
    history.apply(auth.add_user("alice"))
    history.commit()
    root, file = history.store.backend.checksums.root(), history.path / "data.mdb"
    history.store.close()
    assert replace_bytes(file, root, root[:-8] + bytes(8))
    if not is_table_readable:
        zero_page(file, page_of(file, b"alice"))
    with (
        pytest.raises(StoreDamaged) as raised,
        closing(Backend(file.parent, readonly=True, access=Access.CACHE)) as own,
    ):
        for table in list(own.contents.damaged_tables):
            own.contents.supply_items(table, {})  # An unreachable peer supplies no items.
        rewrite(own, history.path, Files())
    assert raised.value.needs_snapshot


@pytest.mark.parametrize("damage", [{b"3": b"flipped"}, {b"3": None, b"4": None}, {b"3": None, b"x": b"v"}])
def test_d29_damaged_leases_are_repaired_from_a_peer_at_a_different_applied_index(damage):
    table, checksums = b"leases", Checksums()
    original = {b"%d" % number: b"v" for number in range(10)}
    checksums.update(table, original.items())
    expected_sum, own = checksums.sums[table], checksums.items[table]
    checksums.update(table, damage.items())
    peer = {**original, b"1": b"newer", b"77": b"added"}
    assert find_corrections(table, own, {**peer, b"3": b"newer"}, expected_sum) is None
    checksums.update(table, find_corrections(table, own, peer, expected_sum).items())
    assert own == original


@pytest.fixture
def two_commits(tmp_path):
    """A file whose first commit adds a small value, and whose second commit adds a value on overflow pages."""
    with lmdb.open(str(tmp_path), max_dbs=1, sync=False, lib_version=0) as env:
        for key, value in ((b"small", b"v"), (b"large", b"overflow".ljust(2 * PAGE_BYTES))):
            with env.begin(write=True) as txn:
                txn.put(key, value, db=env.open_db(b"table", txn=txn))
    return tmp_path / "data.mdb"


def test_the_page_reader_uses_the_previous_commit_if_the_newest_meta_page_is_zeroed(two_commits):
    defects = set()
    zero_page(two_commits, 0)
    assert dict(PageReader(DataFile(two_commits), defects.add).items(b"table")) == {b"small": b"v"}
    assert defects == {"meta page 0 is malformed"}


def test_the_page_reader_skips_only_the_value_on_an_unreadable_overflow_page(two_commits):
    defects, page = [], page_of(two_commits, b"overflow")
    with ReadErrors().installed() as errors:
        errors.add(two_commits, page)
        assert dict(PageReader(DataFile(two_commits), defects.append).items(b"table")) == {b"small": b"v"}
    assert defects == [f"page {page} cannot be read: {os.strerror(errno.EIO)}"]


def test_the_page_reader_reports_a_file_that_is_truncated_while_open(two_commits):
    defects = []
    pages = PageReader(DataFile(two_commits), defects.append)
    os.truncate(two_commits, 2 * PAGE_BYTES)
    assert pages.get(b"table", b"small") is None
    assert "cannot be read completely" in defects[0]


def test_the_page_reader_raises_a_permission_error_instead_of_reporting_damage(two_commits, monkeypatch):
    monkeypatch.setattr("raftkv_node.adr.device_reads.read_device", Mock(side_effect=OSError(errno.EACCES, "injected")))
    with pytest.raises(PermissionError):
        PageReader(DataFile(two_commits), pytest.fail, from_device=True)
