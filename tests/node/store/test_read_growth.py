"""The work of a read or watch follows the size of its result. Each test counts that work at two sizes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.mvcc.cached_reader import INLINE_KEYS
from raftkv_node.store.watch import resync_job

from tests.support.store.driver import Driver, batch_of
from tests.support.store.watches import Watching, create

Get, Put, Txn, Compare = rpc_pb2.RangeRequest, rpc_pb2.PutRequest, rpc_pb2.TxnRequest, rpc_pb2.Compare
ALL = {"key": b"k", "range_end": b"l"}
TEN = {"key": b"k0010", "range_end": b"k0020"}
sizes = pytest.mark.parametrize("keys", [INLINE_KEYS // 4, 10 * INLINE_KEYS // 4])


def fill(driver: Driver, keys: int) -> int:
    """Writes `keys` keys and then an unrelated one. Returns the revision before that."""
    driver.apply(*(Put(key=b"k%04d" % number, value=b"v") for number in range(keys)), Put(key=b"other"))
    driver.commit()
    return driver.store.revision - 1


@contextmanager
def backend_reads(driver: Driver) -> Iterator[list[bytes]]:
    """Provides the ids of the records that were requested from the backend, once the block has ended."""
    ids: list[bytes] = []
    reader = driver.store.backend.reader
    with patch.object(reader, "_read", wraps=reader._read) as read:
        yield ids
    ids += [rid for call in read.call_args_list for rid in call.args[0]]


@sizes
def test_range_reads_only_the_values_that_it_returns(make_driver, keys) -> None:
    driver = make_driver(value_cache_bytes=0)
    past = fill(driver, keys)
    for options, values in (
        ({"keys_only": True}, 0),
        ({"keys_only": True, "sort_target": Get.MOD}, 0),
        ({"count_only": True}, 0),
        ({"limit": 3}, 3),
        ({"limit": 3, "sort_order": Get.DESCEND}, 3),
        ({"limit": 1, "sort_target": Get.CREATE, "sort_order": Get.DESCEND, "max_create_revision": 50}, 1),
        ({"min_mod_revision": past - 1}, 2),
        ({"min_mod_revision": 1}, keys),
    ):
        for revision in 0, past:
            with backend_reads(driver) as ids:
                response = driver.range(**ALL, **options, revision=revision)
            assert (response.count, sum(kv.value == b"v" for kv in response.kvs), len(ids)) == (keys, values, values)


def test_keys_only_range_in_a_writing_transaction_prefetches_no_values(make_driver) -> None:
    driver = make_driver(value_cache_bytes=0)
    fill(driver, 30)
    for target, values in (Get.KEY, 0), (Get.VALUE, 10):
        read = Get(**TEN, keys_only=True, sort_target=target)
        txn = Txn(success=[{"request_put": Put(key=b"other")}, {"request_range": read}])
        assert len(driver.store.cold_records(driver.store.needs_of(batch_of(txn), True), {})) == values
        with backend_reads(driver) as ids:
            assert len(driver.txn(txn).responses[1].response_range.kvs) == 10
        assert values or not ids


@sizes
def test_comparison_of_metadata_reads_no_values(make_driver, keys) -> None:
    driver = make_driver(value_cache_bytes=0)
    fill(driver, keys)
    compares = [Compare(**ALL, target=Compare.LEASE), Compare(key=b"k0000", target=Compare.VERSION, version=1)]
    with backend_reads(driver) as ids:
        assert driver.read_txn(Txn(compare=compares)).succeeded
    assert not ids


@sizes
def test_small_cached_reads_are_served_without_a_worker_thread(driver, keys) -> None:
    past = fill(driver, keys)
    for request in (
        Get(**ALL, count_only=True),
        Get(**ALL, limit=100),
        Get(**ALL, limit=100, sort_order=Get.DESCEND),
        Get(**TEN, revision=past),
        Get(**TEN, sort_target=Get.VALUE),
    ):
        assert isinstance(driver.store.start_range(request), bytes), request
        assert driver.store.cached_txn(Txn(success=[{"request_range": request}])) is not None, request


def replay(watching: Watching, key: bytes, range_end: bytes = b"") -> list[int]:
    """Watches a key or a range from the first revision, as a member does. Returns the revisions of its events."""
    hub, stream = watching.hub, watching.hub.open_stream(0.0)
    create(stream, key, range_end, start_revision=1, prev_kv=True)
    while hub.unsynced:
        hub.resync_from_memory()
        if (job := hub.start_resync()) is not None:
            job.run()
            hub.finish_resync(job)
    return [event.kv.mod_revision for response in watching.take(stream) for event in response.events]


@sizes
def test_watcher_of_one_key_skips_the_history_of_other_keys(make_driver, monkeypatch, keys) -> None:
    monkeypatch.setattr(resync_job, "SLICE_RECORDS", 20)
    monkeypatch.setattr(resync_job, "JOB_RECORDS", 10)
    driver = make_driver(value_cache_bytes=0)
    fill(driver, keys)
    fill(driver, keys)
    with backend_reads(driver) as ids:
        assert replay(Watching(driver), b"k0050") == [52, keys + 53]
    assert len(ids) == 2 * 20 + 1, "one slice for each event, and one previous record"


@pytest.mark.parametrize("keys", [600, pytest.param(6000, marks=pytest.mark.slow)])
def test_watcher_of_a_quiet_prefix_skips_the_history_of_other_keys(make_driver, keys) -> None:
    driver = make_driver(value_cache_bytes=0)
    fill(driver, keys)
    revisions = [driver.put(b"quiet/a").header.revision]
    fill(driver, keys)
    revisions.append(driver.delete(b"quiet/a").header.revision)
    driver.commit()
    with backend_reads(driver) as ids:
        assert replay(Watching(driver), b"quiet/", b"quiet0") == revisions
    assert len(ids) == resync_job.QUIET_RECORDS + 2, "the slice that shows that the prefix is quiet, and its records"


@pytest.mark.parametrize("keys", [600, pytest.param(6000, marks=pytest.mark.slow)])
def test_watcher_of_a_busy_prefix_does_not_search_the_index(driver, keys) -> None:
    fill(driver, keys)
    with patch.object(resync_job, "find_changes") as find_changes:
        assert len(replay(Watching(driver), b"k", b"l")) == keys
    find_changes.assert_not_called()


def test_watcher_that_skipped_ahead_is_cancelled_if_its_previous_value_is_compacted(make_driver) -> None:
    driver = make_driver(value_cache_bytes=0)
    start = fill(driver, 3)
    changed = driver.put(b"k0000").header.revision
    driver.commit()
    watching = Watching(driver)
    create(stream := watching.hub.open_stream(0.0), b"k0000", start_revision=start, prev_kv=True)
    watching.hub.resync_from_memory()
    driver.compact(changed)
    watching.catch_up()
    assert watching.take(stream)[-1].compact_revision == changed


@pytest.mark.parametrize("watchers", [3, 30])
def test_consecutive_watchers_of_a_key_read_its_history_once(driver, watchers) -> None:
    revisions, watching = [driver.put(b"key").header.revision for _ in range(8)], Watching(driver)
    driver.commit()
    with backend_reads(driver) as ids:
        assert all(replay(watching, b"key") == revisions for _ in range(watchers))
    assert len(ids) == 8, "each record serves as an event and as the previous record of the next one"
    revisions.append(driver.put(b"key").header.revision)
    assert replay(watching, b"key") == revisions
