"""Work that visits many records holds a bounded number of bytes, however large the values are."""

from __future__ import annotations

import tracemalloc
from contextlib import contextmanager

import pytest
from raftkv_node.pb.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest
from raftkv_node.store.apply.prefetch import MAX_PREFETCH_BYTES
from raftkv_node.store.backend.prefix_metrics import MonitoredPrefixes
from raftkv_node.store.encoding import record_id
from raftkv_node.store.reads.hash_kv import no_pause
from raftkv_node.store.reads.prefix_stats import prefix_stats
from raftkv_node.store.reads.usage import usage_by_prefix

from tests.support.store.pauses import slices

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


def test_hash_kv_uses_bounded_memory_before_and_after_backend_commits(driver):
    fill(driver, commit=False)
    hashes = set()
    for committed in (0, VERSIONS // 2, VERSIONS):
        driver.commit(committed)
        with heap_below(5 * MIB):
            hashes.add(driver.hash().hash)
    assert len(hashes) == 1


def test_the_usage_report_by_prefix_uses_bounded_memory(driver):
    store = fill(driver).store
    with heap_below(5 * MIB):
        usage = usage_by_prefix(store.mvcc, store.revision, 1, 0, no_pause)
    assert usage.of(b"k").old_records == VERSIONS - 1


def test_prefix_metrics_use_bounded_memory_at_startup_and_during_compaction(make_driver):
    fill(make_driver()).close()
    listed = MonitoredPrefixes([b"k"])
    with heap_below(6 * MIB):
        driver = make_driver(listed=listed)
        assert prefix_stats(listed, driver.store.mvcc)[b"k"].bytes // MIB == VERSIONS
        driver.compact(driver.store.revision)
        driver.sweep()
        driver.commit()
    assert prefix_stats(listed, driver.store.mvcc)[b"k"].bytes // MIB == 1


def test_prefetching_values_of_past_revisions_uses_bounded_memory(driver):
    store = fill(driver).store
    with heap_below(MAX_PREFETCH_BYTES + 2 * MIB):
        found = store.read_records([record_id(2 + number) for number in range(VERSIONS)])
    assert len(found) == MAX_PREFETCH_BYTES // MIB


def test_a_keys_only_range_over_large_values_uses_bounded_memory(make_driver):
    driver = make_driver(value_cache_bytes=3 * MIB)
    keys = [b"k%02d" % number for number in range(VERSIONS)]
    for key in keys[::2] + keys[1::2]:
        driver.put(key, bytes(MIB))
    driver.commit()
    with heap_below(12 * MIB):
        assert [kv.key for kv in driver.range(b"k", b"l", keys_only=True).kvs] == keys


def test_paginated_reads_with_very_long_range_ends_use_bounded_memory(driver):
    driver.apply(PutRequest(key=b"a"), PutRequest(key=b"b"))
    with heap_below(6 * MIB):
        for number in range(VERSIONS):
            assert driver.range(b"a", b"z" * (MIB + number), limit=1).count == 2


@pytest.mark.parametrize(
    "request_",
    [
        PutRequest(key=b"k", ignore_value=True),
        TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"k", ignore_value=True))]),
        TxnRequest(compare=[Compare(key=b"k", target=Compare.VALUE)]),
    ],
)
def test_apply_can_pause_after_each_request_that_parses_a_large_value(driver, request_):
    driver.put(b"k", bytes(MIB))
    assert len(list(slices(driver.store, *[request_] * 8))) >= 8


def test_a_lease_comparison_does_not_parse_the_value(driver):
    driver.put(b"k", bytes(MIB))
    with heap_below(MIB // 2):
        assert (
            len(list(slices(driver.store, *[TxnRequest(compare=[Compare(key=b"k", target=Compare.LEASE)])] * 8))) == 1
        )


ALL_KEYS = {"key": b"k", "range_end": b"l"}


def ranges(count, **options):
    return [RequestOp(request_range=RangeRequest(**ALL_KEYS, **options))] * count


@pytest.mark.parametrize(
    ("request_", "fits"),
    [
        (TxnRequest(success=ranges(1, min_mod_revision=1)), True),
        (TxnRequest(success=ranges(1, sort_target=RangeRequest.MOD, limit=500)), True),
        (TxnRequest(success=ranges(3, min_mod_revision=9999)), True),
        (TxnRequest(success=ranges(3, sort_target=RangeRequest.VALUE, limit=1)), True),
        (TxnRequest(compare=[Compare(**ALL_KEYS, version=1)] * 2, success=ranges(1)), True),
        (TxnRequest(success=ranges(2, min_mod_revision=1)), False),
        (TxnRequest(success=ranges(2, sort_target=RangeRequest.VALUE)), False),
    ],
)
def test_a_read_is_charged_only_for_the_records_that_it_holds(driver, request_, fits):
    driver.apply(*(PutRequest(key=b"k%03d" % number, value=b"v") for number in range(500)))
    assert (driver.store.start_txn(request_).run_within(500 * 80) is not None) == fits


def test_a_keys_only_read_of_history_is_not_charged_for_the_values(driver):
    for _ in range(2):
        driver.apply(*(PutRequest(key=b"k%d" % number, value=bytes(10_000)) for number in range(10)))
    driver.commit()
    assert driver.store.start_txn(TxnRequest(success=ranges(1, keys_only=True, revision=11))).run_within(30_000)
