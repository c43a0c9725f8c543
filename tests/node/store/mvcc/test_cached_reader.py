"""Reads from memory return the same bytes as a worker, and stay within their allowance."""

from __future__ import annotations

import random
from unittest.mock import patch

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.budget import SLICE_KEYS
from raftkv_node.store.mvcc.cache import PAST_SHARE
from raftkv_node.store.mvcc.cached_reader import INLINE_BYTES, INLINE_KEYS, CachedReader
from raftkv_node.store.mvcc.cursor import read_range
from raftkv_node.store.reads.cold import PinnedView
from raftkv_node.store.watch.cached_history import cached_events

from tests.support.store.comparison import Pair, plain
from tests.support.store.driver import TERM, batch_of

Get, Put, Txn = rpc_pb2.RangeRequest, rpc_pb2.PutRequest, rpc_pb2.TxnRequest
KEYS = [b"k%d" % number for number in range(8)]
LEASE = -7
FILTERS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")


def random_range(rng: random.Random, oldest: int, newest: int) -> Get:
    return Get(
        key=rng.choice(KEYS[:4]),
        range_end=rng.choice((b"", b"\0", b"l", rng.choice(KEYS))),
        revision=rng.choice((0, rng.randint(oldest, newest))),
        limit=rng.choice((0, 0, -1, 1, 3, 8)),
        keys_only=rng.random() < 0.3,
        count_only=rng.random() < 0.1,
        sort_order=rng.randrange(3),
        sort_target=rng.choice((0, rng.randrange(5))),
        **{name: rng.randint(-1, newest) for name in FILTERS if rng.random() < 0.1},
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_cached_and_uncached_reads_both_match_the_reference_model(tmp_path, seed) -> None:
    rng, pair, inline = random.Random(seed), Pair(tmp_path), 0
    pair.write(rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=60))
    for _ in range(60):
        put = Put(key=rng.choice(KEYS), value=rng.choice((b"", b"a", b"b" * 2000)), lease=rng.choice((0, LEASE)))
        pair.write(put if rng.random() < 0.8 else rpc_pb2.DeleteRangeRequest(key=put.key))
        pair.disturb(rng.choice(["commit", "forget", "compact", "crash", *[""] * 8]))
        store = pair.driver.store
        for _ in range(10):
            request = random_range(rng, max(store.compact_revision, 1), store.revision)
            compare = {"key": rng.choice(KEYS), "target": rng.randrange(5), "result": rng.randrange(4)}
            txn = Txn(compare=[compare], success=[{"request_range": request}] * 2)
            arguments = request, store.header(), request.revision or store.revision
            with patch.object(store.backend.contents, "database", None):  # Any access to LMDB fails.
                cached = CachedReader(store.mvcc).read(*arguments)
                inline += cached is not None and store.cached_txn(txn) is not None
            response = b"".join(read_range(PinnedView(store.mvcc), *arguments))
            assert plain(rpc_pb2.RangeResponse.FromString(response)) == pair.model.apply(request), request
            assert cached in (None, response), request
            assert plain(pair.driver.read_txn(txn)) == pair.model.apply(txn), txn
    assert 400 < inline < 600
    pair.driver.close()


@pytest.mark.parametrize(("keys", "value_bytes"), [(INLINE_KEYS // 2, 1), (1, INLINE_BYTES // 2)])
def test_a_transaction_is_not_served_from_the_cache_if_its_ranges_together_are_too_large(
    driver, keys, value_bytes
) -> None:
    driver.apply(*(Put(key=b"k%d" % number, value=bytes(value_bytes)) for number in range(keys)))
    op = {"request_range": Get(key=b"k", range_end=b"l")}
    assert driver.store.cached_txn(Txn(success=[op])) is not None
    assert driver.store.cached_txn(Txn(success=[op] * 3)) is None


def test_the_cache_of_past_revisions_keeps_only_the_most_recently_read_values(make_driver) -> None:
    driver = make_driver(value_cache_bytes=PAST_SHARE * 5000)
    revisions = [driver.put(b"key", bytes(1000)).header.revision for _ in range(21)][:-1]
    driver.commit()
    for revision in revisions:
        driver.range(b"key", revision=revision)
    started = {revision: driver.store.start_range(Get(key=b"key", revision=revision)) for revision in revisions}
    assert [revision for revision, read in started.items() if isinstance(read, bytes)] == revisions[-8:]


def test_cached_reads_do_not_see_a_partly_applied_revision(driver) -> None:
    store, key = driver.store, b"k0000"
    driver.grant(LEASE)
    driver.apply(*(Put(key=b"k%04d" % number, value=b"v", lease=LEASE) for number in range(2 * SLICE_KEYS)))
    read = Txn(success=[{"request_range": Get(key=key, range_end=b"k0003", keys_only=True)}])
    compare = Txn(compare=[{"key": key, "target": "VERSION", "version": 1}])

    def results() -> tuple[object, ...]:
        return store.cached_txn(read), driver.read_txn(compare), cached_events(store.mvcc, key, 1, True, 1000)

    before = results()
    store.apply(driver.index + 1, TERM, batch_of(rpc_pb2.LeaseRevokeRequest(ID=LEASE)), must_pause=lambda: True)
    assert store.paused and store.deletes_total
    assert all(before) and results() == before
