"""A rewrite that omits damaged records replaces the file only together with their purge."""

from __future__ import annotations

import errno
import shutil
from contextlib import closing

import pytest
from raftkv_node.adr.files import Files
from raftkv_node.store.backend.defragment import Defragmentation, rewrite
from raftkv_node.store.backend.scrub import find_damage
from raftkv_node.store.errors import StoreError

from tests.support.store.page_faults import page_of, zero_page


@pytest.fixture
def blocked(make_driver):
    """A store whose damaged last page blocks the commit of the compaction that purges it."""
    driver = make_driver()
    backend, file = driver.store.backend, driver.path / "data.mdb"
    backend.store_checksums()
    backend.has_online_repair = True
    for version in range(200):
        driver.put(b"key", (b"version %d." % version).ljust(200))
    driver.commit()
    zero_page(file, page_of(file, b"version 199."))
    find_damage(backend)
    driver.compact(driver.put(b"key", b"new").header.revision)
    driver.sweep()
    driver.store.set_durable_index(driver.index)
    assert not backend.commit_now() and backend.awaits_rewrite
    return driver


def test_d28_a_crash_right_after_defragmentation_replaces_the_file_leaves_an_intact_database(blocked, tmp_path_factory):
    crashed = tmp_path_factory.mktemp("crashed")

    class CopyAfterRename(Files):
        def rename(self, source, target):
            super().rename(source, target)
            shutil.copy(blocked.path / "data.mdb", crashed)

    rewrite(blocked.store.backend, blocked.path, CopyAfterRename())
    with closing(type(blocked)(crashed)) as restarted:
        (pair,) = restarted.range(b"key").kvs
        assert (pair.value, pair.version, restarted.hash()) == (b"new", 201, blocked.hash())


def test_d28_defragmentation_waits_until_the_compaction_is_durable_in_the_log(blocked):
    backend = blocked.store.backend
    backend.start_task(Defragmentation(backend, blocked.path, Files()))
    for durable_index in (blocked.index - 1, blocked.index):
        assert backend.awaits_rewrite
        blocked.store.set_durable_index(durable_index)
        while backend.step_task():
            pass
    assert (backend.failure, backend.damage, backend.committed_index) == (None, None, blocked.index)


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOENT])
def test_d28_a_failure_to_replace_the_database_file_does_not_advance_the_persisted_applied_index(blocked, code):
    class FailingRename(Files):
        def rename(self, source, target):
            raise OSError(code, "injected failure")

    backend = blocked.store.backend
    before = backend.committed_index
    with pytest.raises(StoreError, match="cannot be replaced"):
        rewrite(backend, blocked.path, FailingRename())
    assert backend.committed_index == before
