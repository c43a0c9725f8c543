"""A deletion of very many keys: worked out while others go on, and seen by nobody before it takes place."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raftkv_node.pb import rpc_pb2
from raftkv_node.store import Store, commands
from raftkv_node.store.apply import delete_range
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.mvcc.sorted_keys import SortedKeys
from raftkv_node.store.mvcc.state import RevisionEvents

from tests.support.store.comparison import SETTINGS, Pair, moments
from tests.support.store.driver import KINDS, TERM, Driver, batch_of, fast_folder
from tests.support.store.strategies import writes

Delete, Put = rpc_pb2.DeleteRangeRequest, rpc_pb2.PutRequest
KEYS = [b"k%05d" % number for number in range(2 * delete_range.PREPARED_KEYS)]
ALL = Delete(key=b"k", range_end=b"l")


def entry(*requests: Any) -> bytes:
    """An entry's bytes."""
    kinds = [KINDS[type(request)][0] for request in requests]
    return commands.encode_batch(1, 1, kinds, [request.SerializeToString() for request in requests])


def filled(driver: Driver) -> Driver:
    """With all keys, some of them with a history."""
    driver.apply(*[Put(key=key, value=key) for key in KEYS])
    driver.apply(*[Put(key=key, value=b"second") for key in KEYS[::3]])
    for _ in range(150):
        driver.put(KEYS[1], b"again")
    return driver


def prepare(store: Store, *requests: Any) -> int:
    """Prepares an entry; how many steps that took."""
    steps = 1
    while not store.prepare(store.applied_index + 1, entry(*requests), True):
        steps += 1
    return steps


def records(driver: Driver) -> list[tuple[bytes, bytes]]:
    """All that is stored."""
    driver.commit()
    with driver.store.backend.all_records() as found:
        return list(found)


def test_a_key_that_was_read_meanwhile_is_gone_too(driver: Driver) -> None:
    prepare(filled(driver).store, ALL)
    assert driver.range(KEYS[0]).kvs
    driver.apply(ALL)
    assert not driver.range(KEYS[0]).kvs
    assert driver.store.mvcc.cache.records == 0


def test_nobody_sees_half_of_it(driver: Driver) -> None:
    store, before = filled(driver).store, driver.range(b"k", b"l")
    driver.compact(store.revision - 1)
    late = store.start_range(rpc_pb2.RangeRequest(key=b"k", range_end=b"l"))
    driver.commit()
    sweeping = store.compacting
    steps = 0
    while not store.prepare(store.applied_index + 1, entry(ALL), True):
        steps += 1
        if steps % 5 == 0:
            now = driver.range(b"k", b"l")
            assert (now.header.revision, now.count) == (before.header.revision, len(KEYS))
            assert list(now.kvs) == list(before.kvs)
            assert driver.range(KEYS[0]).kvs[0] == before.kvs[0]
        assert not store.background(), "what a compaction forgets waits"
    assert sweeping
    assert steps >= len(KEYS) // delete_range.SLICE_KEYS - 1
    answer = driver.apply(ALL)[0]
    assert (answer.deleted, answer.header.revision) == (len(KEYS), before.header.revision + 1)
    assert driver.range(b"k", b"l").count == store.keys_total == 0
    assert driver.range(b"k", b"l", revision=before.header.revision).kvs == before.kvs
    assert list(rpc_pb2.RangeResponse.FromString(driver.run(late)).kvs) == list(before.kvs)
    driver.sweep()
    assert not store.compacting


@pytest.mark.parametrize("events", [(False, False), (True, False), (True, True)])
def test_it_is_the_same_as_one_on_the_spot(make_driver: Callable[..., Driver], events: tuple[bool, bool]) -> None:
    requests = [Put(key=b"a", value=b"1"), Put(key=b"z", value=b"1"), Delete(key=b"k", range_end=b"l", prev_kv=True)]
    requests.append(Put(key=b"k", value=b"after"))
    told: list[tuple[list[RevisionEvents], Any, Any]] = []
    for name in ("prepared", "on the spot"):
        driver = filled(make_driver(name))
        driver.store.watching(*events)
        if name == "prepared":
            assert prepare(driver.store, *requests) > 1
        result = driver.store.apply(driver.index + 1, TERM, batch_of(*requests))
        told.append((result.events, result.results, records(driver)))
    assert told[0] == told[1]


@pytest.mark.parametrize(
    "first", [Put(key=KEYS[7], value=b"new"), Put(key=b"k", value=b"new"), Delete(key=b"b"), Put(key=b"a", lease=7)]
)
def test_what_cannot_be_foreseen_is_done_on_the_spot(driver: Driver, first: Any) -> None:
    store = filled(driver).store
    assert prepare(store, first, ALL) == 1
    answer = driver.apply(first, ALL)[1]
    assert answer.deleted == len(KEYS) + (getattr(first, "value", b"") == b"new" and first.key == b"k")
    assert store.keys_total == 0


@pytest.mark.parametrize("late", [False, True])
def test_a_watcher_that_comes_meanwhile_is_told(driver: Driver, late: bool) -> None:
    store = filled(driver).store
    assert not store.prepare(store.applied_index + 1, entry(ALL), True)
    if late:
        assert prepare(store, ALL) > 1
    store.watching(events=True, prev=True)
    if not late:
        assert prepare(store, ALL) > 1
    ((revision, events),) = store.apply(driver.index + 1, TERM, batch_of(ALL)).events
    assert revision == store.revision
    assert [event.key for event in events] == KEYS
    assert all(event.deleted and event.prev is not None for event in events)


def test_one_that_did_not_fit_is_not_taken_for_the_next(driver: Driver) -> None:
    """The put is refused, so the revision that was foreseen for the first deletion is that of the second."""
    store = filled(driver).store
    driver.put(b"z", b"v")
    full = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, alarm=rpc_pb2.NOSPACE, memberID=1)
    store.apply(
        store.applied_index + 1, TERM, commands.Batch(1, 1, bytes([commands.ALARM]), [full.SerializeToString()])
    )
    requests = Put(key=b"a", value=b"v"), ALL, Delete(key=b"z")
    assert prepare(store, *requests) > 1
    refused, *answers = store.apply(store.applied_index + 1, TERM, batch_of(*requests)).results
    assert isinstance(refused, EtcdError)
    assert [rpc_pb2.DeleteRangeResponse.FromString(one).deleted for one in answers] == [len(KEYS), 1]
    assert store.keys_total == 0


def test_small_ones_are_not_worked_out_beforehand(driver: Driver) -> None:
    store = filled(driver).store
    assert prepare(store, Delete(key=KEYS[0], range_end=KEYS[delete_range.PREPARED_KEYS - 1])) == 1
    assert prepare(store, Put(key=b"a")) == 1
    assert driver.delete(KEYS[0], KEYS[1]).deleted == 1


@pytest.mark.interpreted("sets limits of its own")
@SETTINGS
@given(st.lists(st.tuples(st.lists(writes, min_size=1, max_size=3), moments), max_size=14))
def test_every_answer_is_the_models_with_all_deletions_prepared(steps: list[tuple[list[Any], str]]) -> None:
    with fast_folder() as folder, pytest.MonkeyPatch.context() as patch:
        patch.setattr(delete_range, "PREPARED_KEYS", 1)
        patch.setattr(delete_range, "SLICE_KEYS", 1)
        pair = Pair(Path(folder))
        for requests, moment in steps:
            store = pair.driver.store
            while not store.prepare(store.applied_index + 1, entry(*requests), True):
                pair.check(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"))
                assert not store.background()
            pair.write(*requests)
            pair.disturb(moment)
        pair.check_all()
        pair.check_purged()
        pair.driver.close()


@settings(deadline=None)
@given(st.sets(st.integers(0, 9000)), st.lists(st.tuples(st.integers(0, 9000), st.integers(0, 5000)), max_size=5))
def test_runs_leave_an_order_and_come_back(some: set[int], runs: list[tuple[int, int]]) -> None:
    order = SortedKeys()
    keys = {b"%04d" % number for number in range(3000, 7500)} | {b"%04d" % number for number in some}
    order.build(keys)
    for begin, length in runs:
        start, end = b"%04d" % begin, b"%04d" % min(begin + length, 9999)
        run = order.slice(start, end)
        if run:
            order.remove_run(run)
            assert order.slice(b"", None) == sorted(keys - set(run))
            assert order.count(start, end) == 0
            if length % 2:
                order.add_run(run)
            else:
                keys -= set(run)
        assert order.slice(b"", None) == sorted(keys)
        assert order.count(b"", None) == len(keys)


def test_a_run_with_a_stranger_in_it_is_refused() -> None:
    order = SortedKeys()
    order.build([b"a", b"b", b"c"])
    with pytest.raises(KeyError):
        order.remove_run([b"a", b"c"])


def test_watchers_that_come_and_go_hold_it_up_once(driver: Driver) -> None:
    """What they want to be told changes what is worked out; it must not begin anew with each of them for ever."""
    store = filled(driver).store
    data, steps = entry(ALL), 0
    while not store.prepare(store.applied_index + 1, data, True):
        store.mvcc.collect_prev = not store.mvcc.collect_prev
        steps += 1
        assert steps < 10
    store.mvcc.collect_prev = False
    assert driver.apply(ALL)[0].deleted == len(KEYS)
    assert store.keys_total == 0
