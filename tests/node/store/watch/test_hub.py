"""Watches: the rules one at a time, then the guarantees under arbitrary interleavings."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from raftkv_node.pb import rpc_pb2
from raftkv_node.pb.kv_pb2 import Event
from raftkv_node.store.watch.watchers import WatchStream

from tests.support.store.driver import Driver, fast_folder
from tests.support.store.model import Model
from tests.support.store.strategies import deletes, puts, txns
from tests.support.store.watches import (
    Client,
    Create,
    Response,
    Watching,
    ask_progress,
    cancel,
    create,
    summary,
    watch_requests,
)


@pytest.fixture
def watching(driver: Driver) -> Watching:
    return Watching(driver)


@pytest.fixture
def stream(watching: Watching) -> WatchStream:
    return watching.hub.open_stream(0.0)


def test_created_responses_are_sent_in_order_before_events(watching: Watching, stream: WatchStream) -> None:
    watching.put(b"a")
    create(stream, b"b")
    create(stream, b"a", start_revision=1)
    create(stream, b"c", watch_id=7)
    create(stream, b"d")
    watching.put(b"b")
    watching.catch_up()
    responses = watching.take(stream)
    assert [(r.watch_id, r.created) for r in responses[:4]] == [(0, True), (1, True), (7, True), (2, True)]
    assert all(not r.events for r in responses[:4]) and responses[0].header.revision == 2
    assert summary(responses[4:]) == [(0, [(0, b"b", 3)]), (1, [(0, b"a", 2)])]


def test_duplicate_watch_id_empty_range_and_negative_revision_are_rejected(
    watching: Watching, stream: WatchStream
) -> None:
    create(stream, b"a", watch_id=3)
    create(stream, b"b", watch_id=3)
    create(stream, b"b", b"a")
    create(stream, b"b", b"b")
    create(stream, b"b", start_revision=-1)
    responses = watching.take(stream)[1:]
    assert [(r.watch_id, r.created, r.canceled) for r in responses] == [(-1, True, True)] * 4
    assert [r.cancel_reason for r in responses] == [
        "mvcc: duplicate watch ID provided on the WatchStream",
        "mvcc: watcher range is empty",
        "mvcc: watcher range is empty",
        "etcdserver: mvcc: required revision has been compacted",
    ]


def test_watchers_receive_only_events_in_their_key_range(watching: Watching, stream: WatchStream) -> None:
    create(stream, b"")  # the key of one zero byte
    create(stream, b"b", b"\0")  # b and all later keys
    create(stream, b"a", b"c")
    create(stream, b"", b"\0")  # everything
    watching.take(stream)
    for key in (b"\0", b"a", b"b", b"z"):
        watching.put(key)
    found: dict[int, list[bytes]] = {}
    for response in watching.take(stream):
        found.setdefault(response.watch_id, []).extend(ev.kv.key for ev in response.events)
    assert found == {0: [b"\0"], 1: [b"b", b"z"], 2: [b"a", b"b"], 3: [b"\0", b"a", b"b", b"z"]}


def test_events_honor_prev_kv_and_filters(watching: Watching, stream: WatchStream) -> None:
    create(stream, b"a", prev_kv=True)
    create(stream, b"a", filters=[Create.NOPUT])
    create(stream, b"a", filters=[Create.NODELETE])
    watching.take(stream)
    watching.apply(rpc_pb2.PutRequest(key=b"a", value=b"1"), rpc_pb2.PutRequest(key=b"a", value=b"2"))
    watching.delete(b"a")
    watching.put(b"a", b"3")
    by_id: dict[int, list[Event]] = {}
    for response in watching.take(stream):
        by_id.setdefault(response.watch_id, []).extend(response.events)
    created, changed, deleted, again = by_id[0]
    assert not created.HasField("prev_kv") and created.kv.version == 1
    assert changed.prev_kv.value == b"1" and changed.kv.value == b"2"
    assert deleted.prev_kv.value == b"2" and deleted.kv.mod_revision == 4 and not deleted.kv.create_revision
    assert not again.HasField("prev_kv")
    assert [ev.type for ev in by_id[1]] == [Event.DELETE]
    assert [ev.kv.value for ev in by_id[2]] == [b"1", b"2", b"3"]
    assert not by_id[2][1].HasField("prev_kv")


def test_replayed_events_equal_live_events(watching: Watching, stream: WatchStream) -> None:
    create(stream, b"a", b"z", prev_kv=True)
    watching.take(stream)
    watching.put(b"a", b"1")
    watching.put(b"b", b"1")
    watching.put(b"a", b"2")
    watching.delete(b"a")
    watching.put(b"a", b"3")
    live = [ev for response in watching.take(stream) for ev in response.events]
    create(stream, b"a", b"z", prev_kv=True, start_revision=2)
    watching.catch_up()
    responses = watching.take(stream)
    assert responses[0].created
    assert [ev for response in responses[1:] for ev in response.events] == live


def test_watch_from_a_compacted_revision_is_cancelled(watching: Watching, stream: WatchStream) -> None:
    for _ in range(5):
        watching.put(b"a")
    create(stream, b"a", start_revision=2, watch_id=4)
    watching.compact(4)
    create(stream, b"a", start_revision=4, watch_id=5)
    watching.catch_up()
    responses = watching.take(stream)
    gone = [r for r in responses if r.canceled]
    assert [(r.watch_id, r.compact_revision, r.created) for r in gone] == [(4, 4, False)]
    events = [(ev.kv.mod_revision, ev.HasField("prev_kv")) for r in responses for ev in r.events if r.watch_id == 5]
    assert events == [(4, False), (5, False), (6, False)]


def test_delete_event_at_the_compaction_revision_is_delivered(watching: Watching, stream: WatchStream) -> None:
    watching.put(b"a")
    watching.delete(b"a")
    watching.put(b"b")
    watching.compact(3)
    watching.driver.sweep()
    watching.driver.commit()
    create(stream, b"a", b"z", start_revision=3)
    watching.catch_up()
    assert summary(watching.take(stream)[1:]) == [(0, [(1, b"a", 3), (0, b"b", 4)])]


def test_watch_from_a_future_revision_gets_no_earlier_events(watching: Watching, stream: WatchStream) -> None:
    create(stream, b"a", start_revision=4, progress_notify=True)
    watching.take(stream)
    watching.put(b"a")
    ask_progress(stream)
    watching.hub.tick(10_000)
    watching.put(b"a")
    assert watching.take(stream) == []
    watching.put(b"a")
    assert summary(watching.take(stream)) == [(0, [(0, b"a", 4)])]
    ask_progress(stream)
    assert [(r.watch_id, r.header.revision) for r in watching.take(stream)] == [(-1, 4)]


def test_late_ticks_neither_stretch_the_progress_interval_nor_cause_a_burst(
    watching: Watching, stream: WatchStream
) -> None:
    create(stream, b"a", progress_notify=True)
    watching.take(stream)
    for tick in range(1, 13):
        watching.hub.tick(tick * 0.9 * stream.progress_seconds)
    assert len(watching.take(stream)) == 10
    for tick in range(3):
        watching.hub.tick(100 * stream.progress_seconds + tick)
    assert len(watching.take(stream)) == 1


def test_cancelled_watch_receives_no_events(watching: Watching, stream: WatchStream) -> None:
    create(stream, b"a")
    cancel(stream, 0)
    cancel(stream, 99)
    watching.put(b"a")
    created, cancelled = watching.take(stream)
    assert created.created and cancelled.canceled and not cancelled.cancel_reason and cancelled.watch_id == 0
    assert watching.hub.watchers_total == 0 and not watching.driver.store.mvcc.collect_events
    create(stream, b"a")
    assert watching.take(stream)[0].watch_id == 1


def test_progress_is_reported_on_request_when_synced_and_periodically_when_idle(
    watching: Watching, stream: WatchStream
) -> None:
    ask_progress(stream)
    assert watching.take(stream) == [], "the stream has no watchers"
    create(stream, b"a", progress_notify=True)
    create(stream, b"b")
    watching.put(b"c")
    ask_progress(stream)
    _, _, answer = watching.take(stream)
    assert (answer.watch_id, answer.header.revision) == (-1, 2) and not answer.events
    create(stream, b"a", start_revision=1)
    ask_progress(stream)
    assert len(watching.take(stream)) == 1, "no progress response while a watcher is unsynced"
    watching.catch_up()
    ask_progress(stream)
    assert watching.take(stream)[-1].watch_id == -1
    watching.hub.tick(599.0)
    assert watching.take(stream) == []
    watching.hub.tick(700.0)
    assert [(r.watch_id, len(r.events), r.header.revision) for r in watching.take(stream)] == [(0, 0, 2)]
    watching.put(b"a")
    watching.take(stream)
    watching.hub.tick(1400.0)
    assert watching.take(stream) == [], "the watcher received events during the interval"
    watching.hub.tick(2100.0)
    assert len(watching.take(stream)) == 1


def test_large_responses_are_fragmented_only_on_request(driver: Driver) -> None:
    watching = Watching(driver, response_bytes=1000)
    stream = watching.hub.open_stream(0.0)
    create(stream, b"a", b"z", fragment=True)
    create(stream, b"a", b"z")
    watching.take(stream)
    ops = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k%d" % n, value=b"v" * 300)) for n in range(8)]
    watching.put(b"b")
    watching.apply(rpc_pb2.TxnRequest(success=ops))
    watching.put(b"c")
    responses = watching.take(stream)
    split = [r for r in responses if (r.watch_id == 0 and len(r.events) > 1) or r.fragment]
    assert [r.fragment for r in split] == [True, True, False]
    assert [len(r.events) for r in responses if r.watch_id == 1] == [1, 8, 1]
    assert all(r.ByteSize() < 1100 for r in responses if r.watch_id == 0)


def test_slow_stream_has_a_bounded_buffer_and_misses_no_event(driver: Driver) -> None:
    watching = Watching(driver, stream_limit_bytes=2000)
    slow, quick = watching.hub.open_stream(0.0), watching.hub.open_stream(0.0)
    create(slow, b"a", b"z")
    create(quick, b"a", b"z")
    held: list[bytes] = []
    got: list[Response] = []
    for n in range(200):
        watching.put(b"k%d" % n, b"v" * 100)
        for stream, output in watching.hub.take_output():
            if stream is quick:
                got += map(Response.FromString, output)
                stream.set_queued(0)
            else:
                held += output
                stream.set_queued(sum(map(len, held)))
        assert watching.hub.start_resync() is None or not slow.full
    assert sum(map(len, held)) < 2500 and slow.full and watching.hub.slow_watchers == 1
    assert [ev.kv.mod_revision for r in got for ev in r.events] == list(range(2, 202))
    slow.set_queued(0)
    for _ in range(50):
        watching.catch_up()
        held += [part for stream, output in watching.hub.take_output() for part in output]
        slow.set_queued(0)
    delivered_events = [ev.kv.mod_revision for part in held for ev in Response.FromString(part).events]
    assert delivered_events == list(range(2, 202)) and watching.hub.slow_watchers == 0


def test_events_published_during_catch_up_are_delivered(watching: Watching, stream: WatchStream) -> None:
    for _ in range(5):
        watching.put(b"a")
    create(stream, b"a", start_revision=1)
    job = watching.hub.start_resync()
    assert job is not None and watching.hub.start_resync() is None
    watching.put(b"a")
    watching.put(b"other")
    job.run()
    watching.put(b"a")
    watching.hub.finish_resync(job)
    assert watching.hub.slow_watchers == 0
    watching.put(b"a")
    delivered_events = [ev.kv.mod_revision for r in watching.take(stream) for ev in r.events]
    assert delivered_events == [2, 3, 4, 5, 6, 7, 9, 10]


def test_closing_a_stream_removes_its_watchers(watching: Watching, stream: WatchStream) -> None:
    watching.put(b"a")
    create(stream, b"a", start_revision=1)
    create(stream, b"b")
    job = watching.hub.start_resync()
    assert job is not None
    watching.hub.close_stream(stream)
    job.run()
    watching.hub.finish_resync(job)
    watching.put(b"b")
    assert watching.hub.take_output() == [] and watching.hub.watchers_total == 0 and not watching.hub.unsynced
    assert not watching.driver.store.mvcc.collect_events


@pytest.mark.interpreted("counts calls")
def test_an_event_is_encoded_once_for_many_watchers(watching: Watching, monkeypatch: pytest.MonkeyPatch) -> None:
    from raftkv_node.store.watch import codec

    calls = []
    encode = codec.encode_event
    monkeypatch.setattr(codec, "encode_event", lambda event, prev: calls.append(event) or encode(event, prev))
    streams = [watching.hub.open_stream(0.0) for _ in range(100)]
    for at, stream in enumerate(streams):
        create(stream, b"a", b"z", prev_kv=at % 2 == 0)
        create(stream, b"a", bytes([ord("b") + at % 20]))
    watching.hub.take_output()
    watching.put(b"a")
    assert len(calls) == 2 and sum(len(output) for _, output in watching.hub.take_output()) == 200


# The guarantees: ordered, unique, reliable, atomic, resumable; progress is true; previous values are right.


steps = st.one_of(
    st.tuples(st.just("write"), st.lists(st.one_of(puts, deletes, txns), min_size=1, max_size=3)),
    st.tuples(st.just("write"), st.lists(st.one_of(puts, deletes, txns), min_size=1, max_size=3)),
    st.tuples(st.just("write"), st.lists(st.one_of(puts, deletes, txns), min_size=1, max_size=3)),
    st.tuples(st.just("create"), st.tuples(st.integers(0, 1), watch_requests)),
    st.tuples(st.just("compact"), st.integers(1, 14)),
    st.tuples(st.just("read"), st.integers(0, 1)),
    st.tuples(st.just("read"), st.integers(0, 1)),
    st.tuples(st.sampled_from(["start", "run", "finish", "progress", "tick", "commit", "sweep"]), st.integers(0, 1)),
)


@pytest.mark.slow
@settings(max_examples=300, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
@given(st.lists(st.tuples(st.integers(0, 1), watch_requests), max_size=3), st.lists(steps, max_size=30))
def test_watch_guarantees_hold_under_random_interleavings(first: list[Any], script: list[Any]) -> None:
    with fast_folder() as folder:
        driver = Driver(Path(folder), value_cache_bytes=300)
        watching = Watching(driver, stream_limit_bytes=400, response_bytes=150)
        _play(watching, Model(), [*(("create", item) for item in first), *script])
        driver.close()


def _play(watching: Watching, model: Model, script: list[Any]) -> None:
    hub = watching.hub
    streams = [hub.open_stream(0.0), hub.open_stream(0.0)]
    clients: dict[tuple[int, int], Client] = {}
    wire: list[list[bytes]] = [[], []]
    expect_created: list[list[Create]] = [[], []]
    job = None
    now = 0.0

    def transport() -> None:
        for stream, output in hub.take_output():
            at = streams.index(stream)
            wire[at] += output
            stream.set_queued(sum(map(len, wire[at])))

    def read(at: int) -> None:
        transport()
        for data in wire[at]:
            response = Response.FromString(data)
            if response.created:
                request, revision = expect_created[at].pop(0)
                clients[at, response.watch_id] = Client(request, response.watch_id, response.header.revision)
                assert response.header.revision == revision
            elif response.watch_id == -1:
                assert not response.events
                for (where, _), client in clients.items():
                    if where == at and client.cancelled_at is None:
                        assert client.request.start_revision <= response.header.revision
                        client.receive(response, model)
            else:
                clients[at, response.watch_id].receive(response, model)
        wire[at].clear()
        streams[at].set_queued(0)

    def finish() -> None:
        nonlocal job
        if job is not None:
            job.run()
            hub.finish_resync(job)
            job = None

    for action, argument in script:
        if action == "write":
            requests = [request for request in argument if not getattr(request, "lease", 0)]
            if requests:
                watching.apply(*requests)
                for request in requests:
                    model.apply(request)
        elif action == "create":
            at, request = argument
            expect_created[at].append((request, model.revision))
            streams[at].receive(rpc_pb2.WatchRequest(create_request=request))
        elif action == "compact":
            # A small number is a revision, a large one a distance from the newest.
            revision = argument if argument < 8 else model.revision - (argument - 8)
            request = rpc_pb2.CompactionRequest(revision=revision)
            watching.apply(request)
            model.apply(request)
        elif action == "read":
            read(argument)
        elif action == "start":
            hub.resync_from_memory()
            job = hub.start_resync() if job is None else job
        elif action == "run" and job is not None:
            job.run()
        elif action == "finish":
            finish()
        elif action == "progress":
            ask_progress(streams[argument])
        elif action == "tick":
            now += 700
            hub.tick(now)
        elif action == "commit":
            watching.driver.commit()
        elif action == "sweep":
            watching.driver.sweep()
        transport()
    finish()
    for _ in range(200):
        read(0)
        read(1)
        if not hub.unsynced:
            break
        watching.catch_up()
    assert not hub.unsynced
    for at in (0, 1):
        read(at)
        assert not expect_created[at]
    assert watching.driver.store.revision == model.revision
    for client in clients.values():
        if client.cancelled_at is None:
            client.check(model, model.revision)


@pytest.mark.parametrize("records", [1, 3])
def test_catch_up_never_splits_a_revision_across_responses(
    make_driver: Callable[..., Driver], monkeypatch: pytest.MonkeyPatch, records: int
) -> None:
    """Even the smallest slices end at revision boundaries."""
    from raftkv_node.store.watch import resync_job

    monkeypatch.setattr(resync_job, "SLICE_RECORDS", 2)
    monkeypatch.setattr(resync_job, "JOB_RECORDS", records)
    watching = Watching(make_driver())
    stream = watching.hub.open_stream(0.0)
    ops = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"t%d" % n)) for n in range(7)]
    for n in range(20):
        watching.put(b"k%d" % n)
        watching.apply(rpc_pb2.TxnRequest(success=ops))
        if n == 10:
            watching.driver.commit()
    create(stream, b"a", b"z", start_revision=1)
    watching.catch_up()
    seen: dict[int, int] = {}
    for at, response in enumerate(watching.take(stream)[1:]):
        for event in response.events:
            assert seen.setdefault(event.kv.mod_revision, at) == at, "a revision's events come together"
    assert sorted(seen) == list(range(2, 42))


def test_watch_skips_revisions_before_its_start_revision_within_the_same_log_entry(
    watching: Watching, stream: WatchStream
) -> None:
    create(stream, b"a", start_revision=4)
    create(stream, b"a", b"z", start_revision=3)
    watching.apply(*(rpc_pb2.PutRequest(key=b"a", value=b"%d" % n) for n in range(4)))
    delivered_events = {r.watch_id: [ev.kv.mod_revision for ev in r.events] for r in watching.take(stream)[2:]}
    assert delivered_events == {0: [4, 5], 1: [3, 4, 5]}


def test_events_skipped_while_a_stream_buffer_is_full_are_delivered_after_it_drains(driver: Driver) -> None:
    watching = Watching(driver, stream_limit_bytes=100)
    stream = watching.hub.open_stream(0.0)
    create(stream, b"a")
    watching.take(stream)
    stream.set_queued(1000)
    watching.apply(*(rpc_pb2.PutRequest(key=b"a", value=b"%d" % n) for n in range(4)))
    assert watching.take(stream) == [] and watching.hub.slow_watchers == 1
    assert watching.hub.start_resync() is None, "the stream is still full"
    stream.set_queued(0)
    watching.catch_up()
    assert [ev.kv.mod_revision for r in watching.take(stream) for ev in r.events] == [2, 3, 4, 5]


def test_compaction_keeps_the_history_that_a_running_catch_up_needs(watching: Watching, stream: WatchStream) -> None:
    for n in range(6):
        watching.put(b"a", b"%d" % n)
    create(stream, b"a", start_revision=3, prev_kv=True)
    job = watching.hub.start_resync()
    assert job is not None
    watching.compact(7)
    watching.driver.sweep()
    watching.driver.commit()
    job.run()
    watching.hub.finish_resync(job)
    delivered_events = [(ev.kv.mod_revision, ev.prev_kv.value) for r in watching.take(stream) for ev in r.events]
    assert delivered_events == [(3, b"0"), (4, b"1"), (5, b"2"), (6, b"3"), (7, b"4")]
    watching.driver.sweep()
    assert not watching.driver.store.compacting


@pytest.mark.parametrize("old_value", [b"old", b""])
def test_a_key_changed_twice_in_one_revision_reports_prev_kv_from_before_that_revision(watching, stream, old_value):
    watching.put(b"a" if old_value else b"other", old_value)
    create(stream, b"a", prev_kv=True)
    changes = [{"request_put": {"key": b"a", "value": b"new"}}, {"request_delete_range": {"key": b"a"}}]
    watching.apply(rpc_pb2.TxnRequest(success=[{"request_txn": {"success": [change]}} for change in changes]))
    create(stream, b"a", prev_kv=True, start_revision=3)
    watching.catch_up()
    live, replayed = (list(response.events) for response in watching.take(stream) if response.events)
    assert live == replayed
    assert [(event.type, event.prev_kv.value) for event in live] == [(Event.PUT, old_value), (Event.DELETE, old_value)]


def test_a_replay_reads_previous_values_in_batches(watching: Watching, stream: WatchStream) -> None:
    store = watching.driver.store
    for number in range(900):
        watching.put(b"k%d" % (number % 300), b"%d" % number)
    store.set_durable_index(1 << 30)
    store.backend.commit_now()
    create(stream, b"k", b"l", start_revision=302, prev_kv=True)
    with patch.object(store.backend.reader, "_read", wraps=store.backend.reader._read) as transactions:
        watching.catch_up()
    previous = [int(event.prev_kv.value) for response in watching.take(stream) for event in response.events]
    assert previous == list(range(600))
    assert 1 <= transactions.call_count <= 10
