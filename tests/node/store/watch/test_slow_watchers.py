"""Slow watchers and revisions too large to buffer. Clients receive the same events at any read speed."""

from __future__ import annotations

from collections import deque
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from raftkv_node.pb import rpc_pb2
from raftkv_node.pb.kv_pb2 import Event
from raftkv_node.store.mvcc.state import Event as Change
from raftkv_node.store.watch.large_revision import HistoryCompacted, PieceJob
from raftkv_node.store.watch.watchers import WatchStream

from tests.support.store.driver import Driver, fast_folder
from tests.support.store.model import Model
from tests.support.store.strategies import deletes, puts, txns
from tests.support.store.watches import Client, Create, Response, Watching, cancel, create, watch_requests

PREFIX_BYTES = 5


class Wire:
    """Simulates the engine's send queue for one stream, with gRPC framing and a client that reads at any time."""

    def __init__(self, stream: WatchStream, high_bytes: int = 100) -> None:
        self.stream = stream
        self.jobs: deque[PieceJob] = deque()
        self.most = 0
        self.ended = False
        self._high = high_bytes
        self._queue = bytearray()
        self._awaited = False
        self._received = bytearray()

    def queue(self, message_bytes: int, part: bytes) -> int:
        """Queues bytes. Returns the queue size if it has reached the high-water mark, otherwise 0."""
        if message_bytes:
            self._queue += b"\0" + message_bytes.to_bytes(4, "big")
        self._queue += part
        self.most = max(self.most, len(self._queue))
        self._awaited = len(self._queue) >= self._high
        return len(self._queue) if self._awaited else 0

    def read(self, size: int) -> list[Response]:
        """Reads up to `size` bytes as the client and returns the complete responses."""
        self._received += self._queue[:size]
        del self._queue[:size]
        if self._awaited and len(self._queue) < self._high / 2:
            self._awaited = False
            self.stream.drained = True
            self.stream.set_queued(0)
        found = []
        while len(self._received) >= PREFIX_BYTES:
            end = PREFIX_BYTES + int.from_bytes(self._received[1:PREFIX_BYTES], "big")
            assert self._received[0] == 0, "messages must not be interleaved"
            if len(self._received) < end:
                break
            found.append(Response.FromString(bytes(self._received[PREFIX_BYTES:end])))
            del self._received[:end]
        return found


class Server:
    """Simulates the event loop and the worker that move responses from a hub to the send queues."""

    def __init__(self, watching: Watching) -> None:
        self.watching = watching
        self.wires: dict[WatchStream, Wire] = {}

    def open(self) -> Wire:
        stream = self.watching.hub.open_stream(0.0)
        wire = self.wires[stream] = Wire(stream)
        return wire

    def flush(self) -> None:
        """Sends pending output, as at the end of an event loop iteration."""
        hub = self.watching.hub
        for stream, responses in hub.take_output():
            for response in responses:
                queued = self.wires[stream].queue(len(response), response)
            stream.set_queued(queued)
        for stream, piece in hub.large_revisions.start():
            self.wires[stream].jobs.append(piece)

    def work(self, wire: Wire) -> None:
        """A worker reads the next piece for a stream."""
        if not wire.jobs:
            return
        large_revisions = self.watching.hub.large_revisions
        try:
            message_bytes, part = wire.jobs.popleft().run()
        except HistoryCompacted:
            if large_revisions.lost(wire.stream):
                wire.ended = True
                self.watching.hub.close_stream(wire.stream)
        else:
            large_revisions.sent(wire.stream, wire.queue(message_bytes, part))

    def read_all(self, wire: Wire) -> list[Response]:
        """Returns all responses that a client receives when it reads without delay."""
        found: list[Response] = []
        for _ in range(1000):
            self.watching.catch_up()
            self.flush()
            self.work(wire)
            responses = wire.read(1 << 30)
            if not responses and not wire.jobs and not self.watching.hub.unsynced:
                return found
            found += responses
        raise AssertionError("never ends")


def _txn(count: int, value: bytes = b"v" * 100, prefix: bytes = b"k") -> rpc_pb2.TxnRequest:
    ops = [rpc_pb2.PutRequest(key=b"%s%03d" % (prefix, n), value=value) for n in range(count)]
    return rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=op) for op in ops])


def _delete_all(prefix: bytes = b"k") -> rpc_pb2.DeleteRangeRequest:
    return rpc_pb2.DeleteRangeRequest(key=prefix, range_end=bytes([prefix[0] + 1]))


@pytest.fixture
def server(driver: Driver) -> Server:
    return Server(Watching(driver, stream_limit_bytes=2000, response_bytes=1000, large_revision_bytes=3000))


@pytest.mark.parametrize("fragment", [False, True])
@pytest.mark.parametrize("past", [False, True])
def test_large_revision_is_delivered_completely_with_bounded_buffering(
    server: Server, fragment: bool, past: bool
) -> None:
    watching = server.watching
    wire = server.open()
    watching.apply(_txn(100))
    if not past:
        create(wire.stream, b"k", b"l", prev_kv=True, fragment=fragment)
        server.flush()
    watching.put(b"k000", b"before")
    watching.apply(_delete_all())
    watching.put(b"k000", b"after")
    if past:
        create(wire.stream, b"k", b"l", prev_kv=True, fragment=fragment, start_revision=3)
    created, before, *pieces, after = server.read_all(wire)
    assert created.created and len(before.events) == len(after.events) == 1
    assert [piece.fragment for piece in pieces] == [fragment] * (len(pieces) - 1) + [False]
    assert len(pieces) > 10 if fragment else len(pieces) == 1
    events = [event for piece in pieces for event in piece.events]
    assert [(event.type, event.kv.key, event.kv.mod_revision) for event in events] == [
        (Event.DELETE, b"k%03d" % n, 4) for n in range(100)
    ]
    assert [event.prev_kv.value for event in events] == [b"before", *[b"v" * 100] * 99]
    assert wire.most < 3000, "at most one piece and the rest of the previous piece are queued"
    assert watching.hub.events_total == 102


def test_watcher_that_matches_few_keys_of_a_large_revision_stays_synced(server: Server) -> None:
    wire = server.open()
    create(wire.stream, b"k", b"l")
    create(wire.stream, b"k007")
    create(wire.stream, b"z")
    server.flush()
    server.watching.apply(_txn(100))
    assert server.watching.hub.slow_watchers == 1
    server.watching.put(b"z")
    delivered = {response.watch_id: len(response.events) for response in server.read_all(wire)}
    assert delivered == {0: 100, 1: 1, 2: 1}


def test_single_key_watchers_catch_up_on_a_large_revision_in_one_pass(server: Server) -> None:
    server.watching.apply(_txn(100))
    wire = server.open()
    for n in range(50):
        create(wire.stream, b"k%03d" % n, start_revision=2)
    server.flush()
    wire.read(1 << 30)
    job = server.watching.hub.start_resync()
    assert job is not None
    job.run()
    assert len(job.found) == 50 and not job.large
    server.watching.hub.finish_resync(job)
    assert sum(len(response.events) for response in server.read_all(wire)) == 50


def test_a_partly_sent_watch_response_is_completed_before_other_responses_on_its_stream(server: Server) -> None:
    wire, watching = server.open(), server.watching
    create(wire.stream, b"k", b"l")
    watching.apply(_txn(100))
    watching.catch_up()
    server.flush()
    server.work(wire)
    create(wire.stream, b"z")
    cancel(wire.stream, 0)
    watching.put(b"z")
    assert not watching.hub.with_output
    created, large, other, cancelled, event = server.read_all(wire)
    assert created.created and len(large.events) == 100, "a message that has begun is sent to its end"
    assert (other.created, other.watch_id, cancelled.canceled, cancelled.watch_id) == (True, 1, True, 0)
    assert event.events[0].kv.key == b"z"


def test_cancelled_watcher_does_not_receive_the_unsent_events_of_a_large_revision(server: Server) -> None:
    wire, watching = server.open(), server.watching
    create(wire.stream, b"k", b"l")
    create(wire.stream, b"k", b"l")
    watching.apply(_txn(100))
    watching.catch_up()
    cancel(wire.stream, 0)
    delivered = [(response.watch_id, len(response.events)) for response in server.read_all(wire)]
    assert delivered == [(0, 0), (1, 0), (0, 0), (1, 100)]


@pytest.mark.parametrize("begun", [False, True])
def test_compacting_an_undelivered_large_revision_cancels_the_watch_or_closes_the_stream_if_partly_sent(
    server: Server, begun: bool
) -> None:
    wire, watching = server.open(), server.watching
    create(wire.stream, b"k", b"l")
    watching.apply(_txn(100))
    watching.catch_up()
    server.flush()
    if begun:
        server.work(wire)
        wire.read(1 << 30)
        server.flush()
    watching.apply(_delete_all())
    watching.compact(3)
    watching.driver.sweep()
    watching.driver.commit()
    server.work(wire)
    assert wire.ended == begun
    if begun:
        return
    _, cancelled = server.read_all(wire)
    assert cancelled.canceled and cancelled.compact_revision == 3


def test_stalled_client_does_not_delay_other_streams(server: Server) -> None:
    """The stalled stream has a bounded queue and catches up when its client reads again."""
    stopped, quick = server.open(), server.open()
    create(stopped.stream, b"k", b"l")
    create(quick.stream, b"k", b"l")
    delivered = 0
    for n in range(100):
        server.watching.put(b"k%03d" % n, bytes(100))
        server.flush()
        delivered += sum(len(response.events) for response in quick.read(1 << 30))
    assert delivered == 100
    assert stopped.most < 2300 and server.watching.hub.slow_watchers == 1
    assert server.watching.hub.start_resync() is None and not server.watching.hub.output.ready, (
        "the stalled stream is skipped"
    )
    assert sum(len(response.events) for response in server.read_all(stopped)) == 100


def test_nearly_synced_watcher_does_not_wait_for_one_far_behind(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    from raftkv_node.store.watch import catch_up, resync_job

    monkeypatch.setattr(resync_job, "JOB_RECORDS", 10)
    monkeypatch.setattr(catch_up, "JOB_RECORDS", 10)
    for n in range(100):
        server.watching.put(b"k%03d" % n)
    far, near = server.open(), server.open()
    create(far.stream, b"k", b"l", start_revision=1)
    create(near.stream, b"k", b"l", start_revision=100)
    for _ in range(2):
        job = server.watching.hub.start_resync()
        assert job is not None
        job.run()
        server.watching.hub.finish_resync(job)
    server.flush()
    assert len(near.read(1 << 30)[-1].events) == 2
    assert 0 < sum(len(response.events) for response in far.read(1 << 30)) < 30


def test_congested_transport_lets_one_stream_catch_up_at_a_time(server: Server) -> None:
    hub = server.watching.hub
    streams = [hub.open_stream(0.0) for _ in range(5)]
    for stream in streams:
        create(stream, b"k")
    server.watching.take(streams[0])
    hub.output.set_congested(True)
    server.watching.put(b"k")
    assert hub.take_output() == [] and hub.slow_watchers == 5
    for left in (4, 3, 2, 1, 0):
        job = hub.start_resync()
        assert job is not None
        job.run()
        hub.finish_resync(job)
        assert len(hub.take_output()) == 1 and hub.slow_watchers == left


@pytest.mark.parametrize("ordered", [True, False])
def test_large_event_batch_is_matched_to_the_correct_watch_ranges(server: Server, ordered: bool) -> None:
    hub = server.watching.hub
    stream = hub.open_stream(0.0)
    intervals = [
        (b"", b"\0"),
        (b"k5", b"k7"),
        (b"k0500", b""),
        (b"k0", b"k0"),
        (b"a", b"k"),
        (b"z", b"\0"),
        (b"k9", b"l"),
    ]
    for key, end in intervals:
        create(stream, key, end)
    keys = [b"k%04d" % n for n in range(0, 10_000, 5)]
    events = [Change(key, key, True, False, None) for key in (keys if ordered else reversed(keys))]
    found = {(group.key, group.end): batch for group, batch in hub._synced.match([(7, events)]).items()}
    expected = {
        (b"\0", None): events,
        (b"k5", b"k7"): [event for event in events if b"k5" <= event.key < b"k7"],
        (b"k0500", b"k0500\0"): [event for event in events if event.key == b"k0500"],
        (b"k9", b"l"): [event for event in events if event.key >= b"k9"],
    }
    assert found == {interval: [(7, batch)] for interval, batch in expected.items()}


# The guarantees at any pace: clients take any number of bytes at any time, and workers read pieces at any time.

steps = st.one_of(
    st.tuples(st.just("write"), st.lists(st.one_of(puts, deletes, txns), min_size=1, max_size=3)),
    st.tuples(st.just("write"), st.lists(st.one_of(puts, deletes, txns), min_size=1, max_size=3)),
    st.tuples(st.just("create"), st.tuples(st.integers(0, 1), watch_requests)),
    st.tuples(st.just("read"), st.tuples(st.integers(0, 1), st.sampled_from([1, 50, 200, 1000, 1 << 30]))),
    st.tuples(st.just("work"), st.integers(0, 1)),
    st.tuples(st.sampled_from(["catch up", "commit", "sweep", "flush"]), st.none()),
    st.tuples(st.just("compact"), st.integers(0, 6)),
)


@pytest.mark.slow
@settings(max_examples=300, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
@given(st.lists(st.tuples(st.integers(0, 1), watch_requests), max_size=3), st.lists(steps, max_size=40))
def test_watchers_receive_the_same_events_at_any_read_speed(first: list[Any], script: list[Any]) -> None:
    with fast_folder() as folder:
        driver = Driver(Path(folder), value_cache_bytes=300)
        watching = Watching(driver, stream_limit_bytes=400, response_bytes=150, large_revision_bytes=250)
        ScriptRunner(watching).run([*(("create", item) for item in first), *script])
        driver.close()


class ScriptRunner:
    """Runs a script and checks the events that clients receive against the model."""

    def __init__(self, watching: Watching) -> None:
        self.watching = watching
        self.model = Model()
        self.server = Server(watching)
        self.wires = [self.server.open(), self.server.open()]
        self.clients: dict[tuple[int, int], Client] = {}
        self.created: list[list[tuple[Create, int]]] = [[], []]

    def run(self, script: list[Any]) -> None:
        for action, argument in script:
            self.step(action, argument)
        for _ in range(500):
            for at, wire in enumerate(self.wires):
                self.server.work(wire)
                self.read(at, 1 << 30)
            self.watching.catch_up()
            self.server.flush()
            if not self.watching.hub.unsynced and not any(wire.jobs for wire in self.wires):
                break
        assert not self.watching.hub.unsynced
        for at, wire in enumerate(self.wires):
            self.read(at, 1 << 30)
            assert wire.ended or not self.created[at]
        for (at, _), client in self.clients.items():
            if client.cancelled_at is None and not self.wires[at].ended:
                client.check(self.model, self.model.revision)

    def step(self, action: str, argument: Any) -> None:
        watching, model = self.watching, self.model
        if action == "write":
            requests = [request for request in argument if not getattr(request, "lease", 0)]
            if requests:
                watching.apply(*requests)
                for request in requests:
                    model.apply(request)
        elif action == "create":
            at, request = argument
            if not self.wires[at].ended:
                self.created[at].append((request, model.revision))
                self.wires[at].stream.receive(rpc_pb2.WatchRequest(create_request=request))
        elif action == "compact":
            request = rpc_pb2.CompactionRequest(revision=model.revision - argument)
            watching.apply(request)
            model.apply(request)
        elif action == "read":
            self.read(*argument)
        elif action == "work":
            self.server.work(self.wires[argument])
        elif action == "catch up":
            job = watching.hub.start_resync()
            if job is not None:
                job.run()
                watching.hub.finish_resync(job)
        elif action == "commit":
            watching.driver.commit()
        elif action == "sweep":
            watching.driver.sweep()
        if action != "write":
            self.server.flush()

    def read(self, at: int, size: int) -> None:
        """Reads as a client. Bytes that were queued before a stream closed can still be read."""
        wire = self.wires[at]
        for response in wire.read(size):
            if response.created:
                request, revision = self.created[at].pop(0)
                self.clients[at, response.watch_id] = Client(request, response.watch_id, response.header.revision)
                assert response.header.revision == revision
            else:
                self.clients[at, response.watch_id].receive(response, self.model)
