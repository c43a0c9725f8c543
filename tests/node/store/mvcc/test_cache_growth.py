"""The value cache starts small, grows on misses, and never caches a stale value."""

from __future__ import annotations

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.mvcc.cache import (
    INITIAL_CAPACITY_BYTES,
    MAX_EXCESS_BYTES,
    MAX_OFFERED_RECORDS,
    SMALL_RECORD_BYTES,
    SMALL_RECORDS_CAPACITY_BYTES,
    ValueCache,
)
from raftkv_node.store.mvcc.entry import Entry
from raftkv_node.store.reads.cold import PART_BYTES, SCAN_BYTES, ColdRead

Get, Put, Op = rpc_pb2.RangeRequest, rpc_pb2.PutRequest, rpc_pb2.RequestOp
VALUE = b"v" * (64 << 10)
KEYS = [b"k%03d" % number for number in range(3 * INITIAL_CAPACITY_BYTES // len(VALUE))]


def write_all(driver):
    for key in KEYS:
        driver.put(key, key + VALUE)
    driver.commit()
    return driver


def stream_all(driver):
    cursor = driver.store.open_range(Get(key=b"k", range_end=b"l"))
    while not cursor.finished:
        driver.store.start_piece(cursor, 1 << 20).run()


def read_in_short_pages(driver):
    for key in KEYS[::3]:
        driver.range(key, b"l", limit=3)


def cached(driver):
    return [key for key in KEYS if driver.store.mvcc.index.entries[key].record is not None]


def test_unread_values_do_not_grow_the_cache(driver) -> None:
    write_all(driver)
    assert INITIAL_CAPACITY_BYTES * 0.9 < driver.store.metrics()["cache_bytes"] <= INITIAL_CAPACITY_BYTES
    assert cached(driver) == KEYS[-len(cached(driver)) :]


@pytest.mark.parametrize("limit_bytes", [16 << 20, 128 << 20])
def test_writing_small_records_grows_a_full_cache_without_requiring_a_miss(limit_bytes) -> None:
    cache, record = ValueCache(limit_bytes), bytes(SMALL_RECORD_BYTES)
    for _ in range(2 * INITIAL_CAPACITY_BYTES // SMALL_RECORD_BYTES):
        cache.written(entry := Entry(b"deleted", 2, 0, 2, 1), record)
        cache.forget(entry)
    assert cache.capacity_bytes == INITIAL_CAPACITY_BYTES
    for _ in range(SMALL_RECORDS_CAPACITY_BYTES // SMALL_RECORD_BYTES):
        cache.written(Entry(b"kept", 2, 0, 2, 1), record)
    assert cache.capacity_bytes == pytest.approx(min(SMALL_RECORDS_CAPACITY_BYTES, limit_bytes), abs=2 * len(record))


def test_full_cache_admits_keys_on_their_second_read(make_driver) -> None:
    driver, hot = write_all(make_driver(value_cache_bytes=INITIAL_CAPACITY_BYTES)), KEYS[:50]
    for expected in set(), set(hot):
        for key in hot:
            driver.range(key)
            driver.store.trim_cache()
        assert set(cached(driver)) & set(hot) == expected
        assert driver.store.metrics()["cache_bytes"] <= INITIAL_CAPACITY_BYTES


def test_full_cache_gradually_admits_keys_whose_reads_are_further_apart_than_the_miss_window() -> None:
    cache, record = ValueCache(1 << 20), bytes(1000)
    while cache.has_space(record):
        cache.keep(Entry(b"old", 2, 0, 2, 1), record)
    cycle = [Entry(b"%d" % number, 2, 0, 2, 1) for number in range(cache.records * 3 // 4)]
    for entry in cycle * 8:
        cache.refill(entry, record)
        cache.evict()
    assert all(entry.record for entry in cycle)


def test_one_large_value_is_cached_when_a_transaction_reads_it(driver) -> None:
    driver.put(b"large", bytes(300_000))
    entry = write_all(driver).store.mvcc.index.entries[b"large"]
    assert entry.record is None
    driver.read_txn(rpc_pb2.TxnRequest(success=[Op(request_range=Get(key=b"large"))]))
    assert entry.record is not None


def test_reads_overfill_a_full_cache_by_a_bounded_amount_instead_of_evicting(make_driver) -> None:
    driver = write_all(make_driver(value_cache_bytes=INITIAL_CAPACITY_BYTES))
    before = set(cached(driver))
    for key in KEYS[:50] * 2:
        driver.range(key)
    assert before < set(cached(driver))
    assert driver.store.metrics()["cache_bytes"] < INITIAL_CAPACITY_BYTES + MAX_EXCESS_BYTES + 2 * len(VALUE)


@pytest.mark.slow
@pytest.mark.parametrize(
    "read",
    [
        lambda driver: [driver.range(key) for key in KEYS],
        read_in_short_pages,
        lambda driver: driver.txn(rpc_pb2.TxnRequest(success=[Op(request_range=Get(key=b"k", range_end=b"l"))])),
        lambda driver: [driver.put(key, key + VALUE, prev_kv=True) for key in KEYS],
        write_all,
    ],
    ids=["keys", "short-pages", "txn-in-the-log", "prev_kv", "written-again"],
)
def test_cache_grows_to_hold_values_that_caused_misses(driver, read) -> None:
    read(write_all(driver))
    driver.put(KEYS[-1], KEYS[-1] + VALUE)
    assert cached(driver) == KEYS
    assert all(driver.range(key).kvs[0].value == key + VALUE for key in KEYS)


@pytest.mark.parametrize("read", [lambda driver: driver.range(b"k", b"l"), stream_all], ids=["range", "stream"])
def test_scanning_many_large_values_does_not_grow_the_cache(driver, read) -> None:
    read(write_all(driver))
    assert driver.store.metrics()["cache_bytes"] <= INITIAL_CAPACITY_BYTES + SCAN_BYTES


@pytest.mark.slow
def test_prev_kv_watchers_cause_no_repeated_cache_misses(driver) -> None:
    write_all(driver).store.watching(True, True)
    write_all(driver)
    misses = driver.store.cache_misses_total
    write_all(driver)
    assert 0 < misses == driver.store.cache_misses_total


def test_paginated_list_evicts_nothing_and_respects_the_cache_limit(make_driver) -> None:
    driver = write_all(make_driver(value_cache_bytes=2 * INITIAL_CAPACITY_BYTES))
    written_last = cached(driver)
    read_in_short_pages(driver)
    assert 1.9 * INITIAL_CAPACITY_BYTES < driver.store.metrics()["cache_bytes"] <= 2 * INITIAL_CAPACITY_BYTES
    driver.apply(rpc_pb2.DeleteRangeRequest(key=b"none"))
    assert set(written_last) < set(cached(driver))


def test_value_overwritten_during_a_read_is_not_cached(driver) -> None:
    store = write_all(driver).store
    changed, deleted = (store.start_range(Get(key=key)) for key in KEYS[:2])
    assert isinstance(changed, ColdRead) and isinstance(deleted, ColdRead)
    driver.put(KEYS[0], b"new")
    driver.delete(KEYS[1])
    for key in KEYS[2:]:
        driver.put(b"new-" + key, VALUE)
    assert KEYS[0] not in cached(driver)
    for read, key in (changed, KEYS[0]), (deleted, KEYS[1]):
        assert rpc_pb2.RangeResponse.FromString(read.run()).kvs[0].value == key + VALUE
    assert driver.range(KEYS[0]).kvs[0].value == b"new"
    assert not driver.range(KEYS[1]).kvs


def test_batched_reads_ignore_later_writes_and_return_results_in_bounded_chunks(driver) -> None:
    store, asked = write_all(driver).store, [*KEYS[:40], KEYS[0]]
    expected = [(store.revision, 1, key, key + VALUE) for key in asked]
    entries = [store.start_one_of_many(Get(key=key)) for key in asked]
    assert all(isinstance(one, Entry) for one in entries)
    cold = store.start_keys(entries)
    driver.delete(b"k", b"l")
    driver.put(b"later")
    driver.compact(store.revision)
    driver.sweep()
    driver.commit()
    parts = list(cold.responses())
    answers = [rpc_pb2.RangeResponse.FromString(one) for part in parts for one in part]
    assert [(one.header.revision, one.count, one.kvs[0].key, one.kvs[0].value) for one in answers] == expected
    assert all(sum(map(len, part[:-1])) < PART_BYTES * 1.01 for part in parts)
    assert store.compacting, "the read delays the compaction"
    cold.close()
    driver.sweep()
    assert not store.compacting


def test_finished_reads_release_their_pinned_revisions_without_a_compaction(make_driver) -> None:
    driver = make_driver(value_cache_bytes=0)
    for _ in range(100):
        driver.put(b"key", b"value")
        assert driver.range(b"key").count == 1
    assert len(driver.store._pins._counts) <= 1 and len(driver.store._pins._released) <= 1


def test_full_cache_gradually_admits_the_values_of_a_repeatedly_read_range(make_driver) -> None:
    driver, keys = (
        make_driver(value_cache_bytes=1 << 20),
        [b"a%03d" % number for number in range(2 * MAX_OFFERED_RECORDS)],
    )
    driver.apply(*(Put(key=key) for key in keys), *(Put(key=key, value=VALUE) for key in KEYS[:20]))
    mvcc, counts = driver.store.mvcc, []
    mvcc.cache.limit_bytes = mvcc.cache.used_bytes
    for _ in range(4):
        driver.range(b"a", b"b")
        counts.append(sum(mvcc.index.entries[key].record is not None for key in keys))
    assert counts == [0, MAX_OFFERED_RECORDS, MAX_OFFERED_RECORDS, len(keys)]
