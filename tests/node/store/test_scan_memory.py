"""Work that visits many records holds a bounded number of bytes, however large the values are."""

from __future__ import annotations

import tracemalloc
from contextlib import contextmanager

from raftkv_node.store.reads.hash_kv import no_pause
from raftkv_node.store.reads.usage import usage_by_prefix

MIB = 1 << 20
VERSIONS = 24


@contextmanager
def heap_below(limit_bytes):
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < limit_bytes
    finally:
        tracemalloc.stop()


def fill(driver, commit=True):
    for number in range(VERSIONS):
        driver.put(b"k", bytes([number]) * MIB)
    if commit:
        driver.commit()
    return driver


def test_the_hash_reads_queued_and_committed_records_in_small_slices(driver):
    fill(driver, commit=False)
    hashes = set()
    for committed in (0, VERSIONS // 2, VERSIONS):
        driver.commit(committed)
        with heap_below(5 * MIB):
            hashes.add(driver.hash().hash)
    assert len(hashes) == 1


def test_the_usage_report_reads_small_slices(driver):
    store = fill(driver).store
    with heap_below(5 * MIB):
        usage = usage_by_prefix(store.mvcc, store.revision, 1, 0, no_pause)
    assert usage.of(b"k").old_records == VERSIONS - 1
