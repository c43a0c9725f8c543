"""A long entry does bounded work between pauses, and no read, watch or commit sees part of a revision (D13, E2)."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.store import ranges
from raftkv_node.store.apply import deferred, prefetch, state_machine
from raftkv_node.store.budget import SLICE_KEYS
from raftkv_node.store.encoding import main_of
from raftkv_node.store.errors import LEASE_NOT_FOUND, StoreError
from raftkv_node.store.interval_set import IntervalSet
from raftkv_node.store.lease import state as lease_state
from raftkv_node.store.mvcc import cursor as cursor_module
from raftkv_node.store.mvcc import state as mvcc_state

from tests.support.store.comparison import SETTINGS, Pair, moments, plain
from tests.support.store.driver import Driver, Expiry, batch_of, fast_folder
from tests.support.store.pauses import finish, slices, start_deferred
from tests.support.store.strategies import txns, writes
from tests.support.store.watches import Client, Create, Watching, create

Compare, Delete, Op = rpc_pb2.Compare, rpc_pb2.DeleteRangeRequest, rpc_pb2.RequestOp
Put, Range, Txn = rpc_pb2.PutRequest, rpc_pb2.RangeRequest, rpc_pb2.TxnRequest
KEYS = [b"k%05d" % number for number in range(mvcc_state.MAX_PAUSED_EVENTS + 4 * SLICE_KEYS)]
LEASE = 7
ALL: dict[str, Any] = {"key": b"k", "range_end": b"l"}
DELETIONS = {
    "DeleteRange": Delete(**ALL),
    "DeleteRange with prev_kv": Delete(**ALL, prev_kv=True),
    "Txn": Txn(success=[Op(request_txn=Txn(success=[Op(request_delete_range=Delete(**ALL, prev_kv=True))]))]),
    "LeaseRevoke": rpc_pb2.LeaseRevokeRequest(ID=LEASE),
    "lease expiry": Expiry(LEASE),
}


def fill(driver: Driver) -> Driver:
    driver.grant(LEASE)
    driver.apply(*[Put(key=key, value=key[::-1], lease=LEASE) for key in KEYS], want=False)
    return driver


def stored(driver: Driver) -> list[tuple[bytes, bytes]]:
    driver.commit()
    with driver.store.backend.contents.all_records() as found:
        return list(found)


@pytest.mark.slow
@pytest.mark.parametrize("name", DELETIONS)
def test_large_deletion_is_applied_incrementally_and_becomes_visible_atomically(
    make_driver: Callable[..., Driver], name: str
) -> None:
    driver, unsliced = fill(make_driver("sliced")), fill(make_driver("unsliced"))
    for member in (driver, unsliced):
        member.compact(member.put(KEYS[1], lease=LEASE).header.revision)
    store, before = driver.store, driver.range(**ALL, limit=3)
    index, deleted = store.applied_index, 0
    for number, result in enumerate(slices(store, DELETIONS[name])):
        assert store.deletes_total - deleted <= SLICE_KEYS
        deleted = store.deletes_total
        if store.paused and number % 8 == 1:
            assert (store.applied_index, result.results, LEASE in store.leases) == (index, None, True)
            assert driver.range(**ALL, limit=3) == before
            assert driver.range(**ALL, count_only=True).count == len(KEYS)
            assert driver.range(KEYS[0]).kvs == before.kvs[:1]
            cursor = store.open_range(Range(**ALL, limit=3))
            assert (
                rpc_pb2.RangeStreamResponse.FromString(store.start_piece(cursor, 1000).run()).range_response == before
            )
            assert store.compacting and not store.background()
    assert (deleted, store.keys_total) == (len(KEYS), 0)
    assert driver.parse([DELETIONS[name]], finish(start_deferred(store, result))) == unsliced.apply(DELETIONS[name])
    assert stored(driver) == stored(unsliced)


def test_d13_partly_applied_entry_is_not_committed_to_the_backend(make_driver: Callable[..., Driver]) -> None:
    driver = fill(make_driver())
    index, revision = driver.index, driver.store.revision
    progress = slices(driver.store, Put(key=b"a", value=b"1"), Delete(**ALL))
    next(progress)
    driver.commit(index + 1)
    assert driver.store.backend.queue.chunks, "the put is queued for readers"
    assert driver.range(b"a").header.revision == revision + 1
    with pytest.raises(StoreError, match="paused"):
        driver.put(b"b")
    driver.crash()
    driver = make_driver()
    assert (driver.index, driver.store.revision, driver.store.keys_total) == (index, revision, len(KEYS))
    list(slices(driver.store, Put(key=b"a", value=b"1"), Delete(**ALL)))
    driver.store.set_durable_index(index + 1)
    assert driver.store.backend._commit_once(limit_bytes=1)
    driver.crash()
    driver = make_driver()
    assert (driver.index, driver.store.revision, driver.store.keys_total) == (index + 1, revision + 2, 1)


def test_snapshot_replaces_a_partly_applied_entry(make_driver: Callable[..., Driver]) -> None:
    driver, newer = fill(make_driver("paused")), fill(make_driver("newer"))
    newer.delete(**ALL)
    next(slices(driver.store, Delete(**ALL)))
    driver.store.replace(newer.store).close(commit=False)
    newer.closed = True
    assert not driver.store.paused
    assert driver.put(b"a").header.revision == len(KEYS) + 3
    assert driver.store.keys_total == 1


@pytest.mark.parametrize(
    "compare",
    [
        Compare(**ALL, target=Compare.VALUE, result=Compare.NOT_EQUAL, value=b"x"),
        Compare(**ALL, target=Compare.MOD, result=Compare.GREATER, mod_revision=0),
        Compare(**ALL, target=Compare.LEASE, result=Compare.EQUAL, lease=LEASE),
    ],
    ids=["value", "mod revision", "lease"],
)
def test_a_transaction_compares_a_large_range_incrementally(
    make_driver: Callable[..., Driver], compare: Compare
) -> None:
    store = fill(make_driver(value_cache_bytes=0)).store
    request = Txn(compare=[compare], success=[Op(request_put=Put(key=b"a", lease=LEASE + 1))])
    misses = [0]
    for result in slices(store, request):  # noqa: B007
        misses.append(store.cache_misses_total)
        assert misses[-1] - misses[-2] <= SLICE_KEYS
    assert len(misses) > len(KEYS) // SLICE_KEYS
    assert misses[-1] == (len(KEYS) if compare.target == Compare.VALUE else 0)
    assert result.results == [LEASE_NOT_FOUND], "the comparison held, and the error followed a pause"


def test_large_range_reads_in_a_write_transaction_are_deferred_until_after_apply(
    make_driver: Callable[..., Driver],
) -> None:
    driver = fill(make_driver(value_cache_bytes=0))
    store = driver.store
    by_value = Range(**ALL, sort_target=Range.VALUE, sort_order=Range.DESCEND, limit=2)
    request = Txn(
        success=[Op(request_range=by_value), Op(request_put=Put(key=b"k", value=b"z"))]
        + [Op(request_range=by_value)] * 2
    )
    needs = store.needs_of(batch_of(request), True)
    have: dict[bytes, bytes] = {}
    assert needs is not None and not store.cold_records(needs, have) and not have
    (result,) = slices(store, request)
    reads = start_deferred(store, result)
    assert store.cache_misses_total == 0
    driver.compact(driver.delete(**ALL).header.revision)
    driver.sweep()
    driver.commit()
    first, _, *others = [op.response_range for op in driver.parse([request], finish(reads))[0].responses]
    highest = sorted((key[::-1] for key in KEYS), reverse=True)[:2]
    assert ([kv.value for kv in first.kvs], first.count, first.more) == (highest, len(KEYS), True)
    assert [([kv.value for kv in one.kvs], one.count) for one in others] == [([b"z", highest[0]], len(KEYS) + 1)] * 2


def test_prefetching_values_for_a_transaction_examines_a_bounded_number_of_keys(driver: Driver) -> None:
    store = fill(driver).store
    needs = store.needs_of(batch_of(Txn(compare=[Compare(**ALL, target=Compare.VALUE)] * 100)), True)
    assert needs is not None
    cold = prefetch._UncachedIds(store.mvcc, {})
    prefetch._add_txn(needs.txns[0], needs, cold, store.mvcc)
    assert len(KEYS) < cold.examined <= prefetch.MAX_EXAMINED_KEYS + 1


@pytest.mark.slow
def test_deleting_many_keys_makes_only_the_watchers_of_those_keys_unsynced(driver: Driver) -> None:
    watching = Watching(fill(driver))
    stream = watching.hub.open_stream(0.0)
    create(stream, b"a", b"k", watch_id=1)
    create(stream, b"k", b"l", watch_id=2, prev_kv=True)
    create(stream, b"l", b"m", watch_id=3)
    watching.take(stream)
    for result in slices(driver.store, Put(key=b"k", value=b"1"), Delete(**ALL), Put(key=b"k", value=b"2")):
        assert sum(len(events) for _, events in result.events) <= 1
        watching.publish(result)
    assert [watcher.id for watcher in watching.hub.unsynced] == [2]
    watching.catch_up()
    events = [event for response in watching.take(stream) for event in response.events]
    assert [event.kv.key for event in events] == [b"k", b"k", *KEYS, b"k"]
    assert [event.prev_kv.value for event in events[2:-1]] == [key[::-1] for key in KEYS]


@pytest.mark.slow
def test_a_replica_cluster_applies_a_large_revision_incrementally_and_exposes_it_atomically(
    make_driver: Callable[..., Driver],
) -> None:
    source, replica = fill(make_driver("source")), make_driver("replica", value_cache_bytes=0)
    filled = source.store.revision
    source.delete(**ALL)
    source.apply(*[Put(key=b"z", value=b"%d" % number) for number in range(2 * SLICE_KEYS)])
    records, store = stored(source), replica.store

    def step(part: list[tuple[bytes, bytes]], revision: int, phase: Any = admin_pb2.FOLLOW_PHASE_FOLLOWING) -> Any:
        ids, data = b"".join(rid for rid, _ in part), [record for _, record in part]
        return admin_pb2.FollowStep(
            source_cluster_id=1, phase=phase, after=store.following.position, ids=ids, records=data, revision=revision
        )

    assert replica.apply(step([], 0, admin_pb2.FOLLOW_PHASE_LOADING))[0].taken
    assert replica.apply(step(records[: len(KEYS)], 0, admin_pb2.FOLLOW_PHASE_LOADING))[0].taken
    assert replica.apply(step([], filled))[0].taken
    assert replica.apply(step(records[len(KEYS) : 2 * len(KEYS) - 1], 0))[0].taken
    index, changes, seen = replica.index, len(KEYS), set()
    for number, _ in enumerate(slices(store, step(records[2 * len(KEYS) - 1 :], main_of(records[-1][0])))):
        assert store.deletes_total + store.puts_total - changes <= SLICE_KEYS
        changes = store.deletes_total + store.puts_total
        if store.paused and (number % 8 == 1 or store.revision > filled):
            seen.add(store.revision)
            found = replica.range(b"k", b"\0", limit=2)
            expected = source.range(b"k", b"\0", limit=2, revision=store.revision)
            assert (found.kvs, found.count) == (expected.kvs, expected.count)
            replica.commit(index + 1)
            assert store.committed_index == index
    assert filled in seen and len(seen) > 1
    assert (replica.hash().hash, stored(replica)) == (source.hash().hash, records)


@pytest.mark.slow
def test_a_replica_reloads_a_snapshot_incrementally_without_exposing_partial_state(
    make_driver: Callable[..., Driver],
) -> None:
    source, replica, unsliced = fill(make_driver("source")), make_driver("replica"), make_driver("unsliced")
    source.delete(KEYS[len(KEYS) // 2], b"l")
    records, store, count = stored(source), replica.store, len(KEYS)
    loading, following = admin_pb2.FOLLOW_PHASE_LOADING, admin_pb2.FOLLOW_PHASE_FOLLOWING

    def send(phase: Any, part: list[tuple[bytes, bytes]], **fields: Any) -> int:
        """Applies a step to both replicas, and returns the number of pauses."""
        ids, data = b"".join(rid for rid, _ in part), [record for _, record in part]
        after, index, pauses = store.following.position, replica.index, 0
        step = admin_pb2.FollowStep(source_cluster_id=1, phase=phase, after=after, ids=ids, records=data, **fields)
        assert unsliced.apply(step)[0].taken
        for result in slices(store, step):
            assert not result.events
            if store.paused:
                pauses += 1
                assert store.follows and store.following.loading
                store.watching(events=pauses % 2 == 0, prev=False)
                replica.commit(index + 1)
                assert store.committed_index == index
        assert store.revision == unsliced.store.revision
        return pauses

    store.watching(events=True, prev=False)
    send(loading, [])
    assert send(loading, records[:count]) >= count // SLICE_KEYS
    send(following, [], revision=main_of(records[count - 1][0]))
    send(following, records[count:-1])  # The source compacts this revision before its last part is sent.
    assert send(loading, []) >= (count // 2 - 1) // SLICE_KEYS
    assert send(loading, [], gone=KEYS[: 4 * SLICE_KEYS]) >= 4
    send(loading, records[-1:])
    send(following, [], revision=source.store.revision)
    assert stored(replica) == stored(unsliced)
    assert replica.range(**ALL) == unsliced.range(**ALL)
    assert replica.range(**ALL, count_only=True).count == count // 2 - 4 * SLICE_KEYS


@pytest.mark.parametrize("count", [1, 3, lease_state.MAX_UNORDERED_KEYS + 1, 3000])
def test_lease_key_listing_and_permission_checks_are_correct_with_few_or_many_attached_keys(
    driver: Driver, count: int
) -> None:
    driver.grant(LEASE)
    driver.apply(*[Put(key=key, lease=LEASE) for key in reversed(KEYS[: count + 1])], want=False)
    driver.put(KEYS[count])
    leases, keys, after = driver.store.leases, KEYS[:count], KEYS[count]
    assert (leases.keys(LEASE), leases.keys(LEASE, 2), leases.count_keys(LEASE)) == (keys, keys[:2], count)
    assert [key for part in leases.copy_keys(LEASE) for key in sorted(part)] == keys
    assert leases.keys_within(LEASE, IntervalSet([(b"", None)]))
    assert leases.keys_within(LEASE, IntervalSet([(keys[0], keys[0] + b"\0"), (keys[0] + b"\1", after)]))
    assert not leases.keys_within(LEASE, IntervalSet([]))
    for key in (keys[0], keys[count // 2], keys[-1]):
        assert not leases.keys_within(LEASE, IntervalSet([(b"a", key), (key + b"\0", b"z")]))


@pytest.mark.parametrize("count", [0, lease_state.MAX_UNORDERED_KEYS - 2])
def test_a_cached_lease_permission_check_reflects_newly_attached_and_deleted_keys(driver: Driver, count: int) -> None:
    driver.grant(LEASE)
    driver.apply(*[Put(key=key, lease=LEASE) for key in KEYS[:count]], want=False)
    leases, allowed = driver.store.leases, IntervalSet([(b"k", b"l")])

    def attach(*keys: bytes) -> bool:
        driver.apply(*[Put(key=key, lease=LEASE) for key in keys])
        return leases.keys_within(LEASE, allowed)

    assert attach(b"k1", b"k2") and attach(b"k3")
    assert not leases.keys_within(LEASE, IntervalSet([(b"k", b"k3")]))
    assert not attach(b"x") and not attach(b"k4")
    driver.delete(b"x")
    assert attach(b"k5")
    driver.delete(**ALL)
    assert not attach(b"x", b"y")


@pytest.mark.interpreted("counts calls")
def test_a_repeated_lease_permission_check_does_not_rescan_the_attached_keys(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver.grant(LEASE)
    driver.apply(*[Put(key=key, lease=LEASE) for key in KEYS[:1000]])
    allowed, visited = IntervalSet([(b"k", b"l")]), []
    monkeypatch.setattr(IntervalSet, "__contains__", lambda _, key: visited.append(key) is None)
    assert all(driver.store.leases.keys_within(LEASE, allowed) for _ in range(10))
    assert len(visited) == 1000


class PausingPair(Pair):
    """Compares the store with the model during each pause. A new watcher starts at every other pause."""

    def __init__(self, directory: Path, watch_first: bool) -> None:
        super().__init__(directory, value_cache_bytes=300)
        self.driver.store.budget.slice_keys = 1
        self.watching = Watching(self.driver)
        self.stream = self.watching.hub.open_stream(0.0)
        self.clients: dict[int, Client] = {}
        if watch_first:
            self.watch(Create(key=b"b"))

    def watch(self, request: Create) -> None:
        request.watch_id = len(self.clients) + 1
        self.clients[request.watch_id] = Client(request, request.watch_id, self.driver.store.revision)
        self.stream.receive(rpc_pb2.WatchRequest(create_request=request))

    def write(self, *requests: Any) -> None:
        driver, store = self.driver, self.driver.store
        index = store.applied_index
        expected = [self.expected(request) for request in requests]
        for number, result in enumerate(slices(store, *requests)):
            self.watching.publish(result)
            if store.paused:
                self.check_visible()
                driver.commit(index + 1)
                assert store.committed_index == store.applied_index == index
                if number % 2 and len(self.clients) < 4:
                    self.watch(Create(key=b"a", range_end=b"c", prev_kv=len(self.clients) > 1))
        reads = start_deferred(store, result)
        self.deliver()
        driver.sweep()
        driver.commit()
        assert [plain(answer) for answer in driver.parse(requests, finish(reads))] == expected

    def check_visible(self) -> None:
        state = self.model.history[self.driver.store.revision]
        found = self.driver.range(b"\0", b"\0")
        assert (list(found.kvs), found.count) == ([state[key] for key in sorted(state)], len(state))
        for key in set().union(*self.model.history):
            assert list(self.driver.range(key).kvs) == ([state[key]] if key in state else [])

    def deliver(self) -> None:
        self.watching.catch_up()
        for response in self.watching.take(self.stream):
            if not response.created:
                self.clients[response.watch_id].receive(response, self.model)
        for client in self.clients.values():
            if client.cancelled_at is None:
                client.check(self.model, self.model.revision)


@pytest.mark.slow
@pytest.mark.interpreted("lowers limits")
@settings(SETTINGS, max_examples=60, derandomize=True)
@given(
    st.lists(st.tuples(st.lists(writes | txns, min_size=1, max_size=3), moments), max_size=8),
    st.booleans(),
    st.integers(0, 2),
)
def test_pausing_and_resuming_apply_gives_the_same_results_as_the_reference_model(
    steps: list[tuple[list[Any], str]], watch_first: bool, limit: int
) -> None:
    with fast_folder() as directory, pytest.MonkeyPatch.context() as patch:
        patch.setattr(deferred, "MAX_INLINE_KEYS", limit)
        patch.setattr(deferred, "MAX_INLINE_BYTES", limit * 100)
        patch.setattr(state_machine, "MAX_INLINE_BYTES", limit * 100)
        patch.setattr(cursor_module, "SLICE_KEYS", 2)
        patch.setattr(ranges, "SLICE_RECORDS", 2)
        patch.setattr(lease_state, "MAX_UNORDERED_KEYS", 2)
        patch.setattr(mvcc_state, "MAX_PAUSED_EVENTS", limit)
        patch.setattr(mvcc_state, "MAX_EVENT_PREV_BYTES", limit * 20)
        patch.setattr(state_machine, "MAX_PAUSED_CHUNK_RECORDS", 2)
        pair = PausingPair(Path(directory), watch_first)
        pair.write(rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=60))
        pair.write(*[Put(key=key, value=b"1", lease=LEASE) for key in (b"a", b"ab", b"b", b"c")])
        for requests, moment in steps:
            pair.write(*requests)
            pair.disturb("" if moment == "crash" else moment)
            pair.check_leases()
        pair.driver = pair.driver.reopen()
        assert pair.driver.store.revision == pair.model.revision
        pair.check_all()
        pair.check_leases()
        pair.driver.close()
