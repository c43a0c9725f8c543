"""Small requests on large values make apply read only a bounded number of bytes, and get complete responses."""

from __future__ import annotations

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.apply import prefetch

from tests.support.store.driver import batch_of
from tests.support.store.pauses import finish, slices, start_deferred
from tests.support.store.watches import Watching, create

pytestmark = pytest.mark.slow

Compare, Delete, Op = rpc_pb2.Compare, rpc_pb2.DeleteRangeRequest, rpc_pb2.RequestOp
Put, Range, Txn = rpc_pb2.PutRequest, rpc_pb2.RangeRequest, rpc_pb2.TxnRequest
VALUE_BYTES = 1 << 20
KEYS = [b"k%02d" % number for number in range(40)]
MAX_READ_VALUES = 18
"""The limit of 16 MiB, and the value that crosses it."""
ALL = {"key": b"k", "range_end": b"l"}
LEASE = 7
WRITE = Op(request_put=Put(key=b"a"))


def value_of(key):
    return key.ljust(VALUE_BYTES, b".")


def fill(driver):
    driver.grant(LEASE)
    for key in KEYS:
        driver.put(key, value_of(key), lease=LEASE)
    driver.commit()
    return driver


def failing_compare_and_put(key):
    return Txn(
        compare=[Compare(key=key, target=Compare.MOD, mod_revision=1)],
        success=[Op(request_put=Put(key=key, value=b"v"))],
        failure=[Op(request_range=Range(key=key))],
    )


def read_events(watching, stream):
    """Returns all events of a stream, including those of revisions that are sent in pieces."""
    responses, partial, total_bytes = [], b"", 0
    for _ in range(200):
        watching.catch_up()
        responses += watching.take(stream)
        for _, piece in watching.hub.large_revisions.start():
            message_bytes, part = piece.run()
            watching.hub.large_revisions.sent(stream, 0)
            partial, total_bytes = partial + part, message_bytes or total_bytes
            if partial and len(partial) == total_bytes:
                responses.append(rpc_pb2.WatchResponse.FromString(partial))
                partial = b""
    return [event for response in responses for event in response.events]


RETURNS_VALUES = {
    "range in a Txn": [Txn(success=[WRITE, Op(request_range=Range(**ALL))])],
    "range with a limit": [Txn(success=[WRITE, Op(request_range=Range(**ALL, limit=30))])],
    "range of the past": [Delete(**ALL), Txn(success=[WRITE, Op(request_range=Range(**ALL, revision=len(KEYS)))])],
    "deletion": [Delete(**ALL, prev_kv=True)],
    "puts": [Put(key=key, prev_kv=True) for key in KEYS],
    "puts in a Txn": [Txn(success=[Op(request_put=Put(key=key, prev_kv=True)) for key in KEYS])],
    "failed compare-and-puts": [failing_compare_and_put(key) for key in KEYS],
}
CHANGES_VALUES = {
    "deletion": [Delete(**ALL)],
    "revocation": [rpc_pb2.LeaseRevokeRequest(ID=LEASE)],
    "deletions": [Delete(key=key) for key in KEYS],
    "puts": [Put(key=key, value=b"v") for key in KEYS],
    "puts in a Txn": [Txn(success=[Op(request_put=Put(key=key)) for key in KEYS])],
}


@pytest.mark.parametrize("name", RETURNS_VALUES)
def test_values_of_a_large_response_are_read_after_apply_instead_of_blocking_it(make_driver, name):
    requests = RETURNS_VALUES[name]
    driver, inline = fill(make_driver("deferred", value_cache_bytes=0)), fill(make_driver("inline"))
    *_, result = slices(driver.store, *requests)
    assert driver.store.cache_misses_total <= MAX_READ_VALUES
    assert driver.parse(requests, finish(start_deferred(driver.store, result))) == inline.apply(*requests)


@pytest.mark.parametrize("name", CHANGES_VALUES)
def test_large_prev_kv_values_are_read_during_watch_catch_up_instead_of_during_apply(make_driver, name):
    driver = fill(make_driver(value_cache_bytes=0))
    watching = Watching(driver)
    stream = watching.hub.open_stream(0.0)
    create(stream, b"k", b"l", watch_id=1, prev_kv=True)
    create(stream, b"x", b"y", watch_id=2)
    watching.take(stream)
    for result in slices(driver.store, Put(key=b"k", value=b"1"), *CHANGES_VALUES[name], Put(key=b"k", value=b"2")):
        watching.publish(result)
    assert driver.store.cache_misses_total <= MAX_READ_VALUES
    assert [watcher.id for watcher in watching.hub.unsynced] == [1]
    events = read_events(watching, stream)
    assert [event.kv.value for event in events if event.kv.key == b"k" and event.kv.value] == [b"1", b"2"]
    changed = [
        (event.kv.key, event.prev_kv.value == value_of(event.kv.key)) for event in events if event.kv.key != b"k"
    ]
    assert changed == [(key, True) for key in KEYS]


def test_prefetching_before_apply_selects_values_only_up_to_a_byte_limit(make_driver):
    store = fill(make_driver(value_cache_bytes=0)).store
    needs = store.needs_of(batch_of(*RETURNS_VALUES["puts"]), True)
    assert len(store.cold_records(needs, {})) == prefetch.MAX_PREFETCH_BYTES // VALUE_BYTES
