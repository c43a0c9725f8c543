"""Watch streams between the engine and the watch hub: queueing, and races with the event loop."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from queue import Full
from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.fairness.clients import Clients
from raftkv_node.server.fairness.jobs import ClientJobs
from raftkv_node.server.fairness.queues import Queues
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.faults import INTERNAL_FAULT, RequestFault
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.streams import watches
from raftkv_node.server.streams.watches import STREAM_QUEUE_HIGH_BYTES, Watches
from raftkv_node.store import commands
from raftkv_node.store.errors import HISTORY_COMPACTED
from raftkv_node.store.store import Store
from raftkv_node.store.watch.large_revision import PieceJob
from raftkv_node.store.watch.resync_job import ResyncJob

from tests.support.server.connections import new_queues

VALUE = bytes(1_000_000)
COUNT = 20


class Transport:
    """A fake engine that records messages and reports configurable queue sizes."""

    def __init__(self) -> None:
        self.sent: dict[int, bytearray] = {}
        self.ended: dict[int, tuple[int, str]] = {}
        self.queued_bytes = 0
        self.all_bytes = 0

    def stream_send(self, messages: Sequence[tuple[int, bytes]]) -> list[int]:
        return [self.stream_send_part(call_id, len(message), message) for call_id, message in messages]

    def stream_send_part(self, call_id: int, message_bytes: int, part: bytes) -> int:
        stream = self.sent.setdefault(call_id, bytearray())
        if message_bytes:
            stream += message_bytes.to_bytes(5, "big")
        stream += part
        return self.queued_bytes

    def streams_queued_bytes(self) -> int:
        return self.all_bytes

    def stream_close(self, call_id: int, code: int, message: str) -> None:
        self.ended[call_id] = code, message

    def messages(self, call_id: int) -> list[rpc_pb2.WatchResponse]:
        """Returns the messages that were sent completely."""
        found, data = [], bytes(self.sent.get(call_id, b""))
        while len(data) >= 5 and len(data) >= 5 + int.from_bytes(data[:5], "big"):
            end = 5 + int.from_bytes(data[:5], "big")
            found.append(rpc_pb2.WatchResponse.FromString(data[5:end]))
            data = data[end:]
        return found


class Server:
    """A store with watches. The test runs the worker jobs explicitly."""

    def __init__(self, folder: Path) -> None:
        self.store = Store.open(folder, cluster_id=1, member_id=2, start_thread=False)
        self.store.set_term(3)
        self.transport = Transport()
        self.workers = Workers(0, lambda: None)
        jobs = ClientJobs(self.workers.submit, new_queues(), lambda: 0.0)
        self.watches = Watches(self.store, self.transport, self.workers, jobs, lambda *_: True, 1_500_000)

    def apply(self, kind: int, request: rpc_pb2.PutRequest | rpc_pb2.TxnRequest | rpc_pb2.CompactionRequest) -> None:
        batch = commands.decode_batch(commands.encode_batch(1, 1, bytes((kind,)), [request.SerializeToString()]))
        result = self.store.apply(self.store.applied_index + 1, 3, batch, None, True)
        self.watches.notify(result.events)

    def put_many(self) -> None:
        """A revision of 20 MB."""
        puts = [rpc_pb2.PutRequest(key=b"k%02d" % n, value=VALUE) for n in range(COUNT)]
        self.apply(commands.TXN, rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put) for put in puts]))

    def watch(self, call_id: int) -> None:
        self.watches.open(call_id, False, 0.0)
        create = rpc_pb2.WatchCreateRequest(key=b"k", range_end=b"l")
        self.watches.receive(call_id, rpc_pb2.WatchRequest(create_request=create).SerializeToString())
        self.watches.flush()

    def work(self, jobs: int = 1000) -> int:
        """Runs at most `jobs` worker jobs, each followed by a turn, and returns the number that ran."""
        done = 0
        while done < jobs and self.workers._queue.qsize():
            job = self.workers._queue.get()
            assert job is not None
            job()
            done += 1
            self.turn()
        return done

    def turn(self) -> None:
        while self.workers.done:
            self.workers.done.popleft()()
        self.watches.flush()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    made = Server(tmp_path / "store")
    yield made
    made.store.close(commit=False)


def events(server: Server, call_id: int) -> int:
    return sum(len(response.events) for response in server.transport.messages(call_id))


def test_a_client_with_too_many_watches_is_refused_and_others_are_not(server: Server) -> None:
    one_connection_per_call: Any = SimpleNamespace(connection_runs=lambda call_ids: [(call_ids[0], 1)])
    jobs = ClientJobs(server.workers.submit, Queues(Clients(one_connection_per_call, Metrics(), {}, ())), lambda: 0.0)
    limited = Watches(server.store, server.transport, server.workers, jobs, lambda *_: True, 1_500_000, 600.0, 1 << 20)

    def send(call_id: int, **request: Any) -> rpc_pb2.WatchResponse:
        limited.receive(call_id, rpc_pb2.WatchRequest(**request).SerializeToString())
        limited.flush()
        return server.transport.messages(call_id)[-1]

    limited.open(7, False, 0.0)
    limited.open(8, False, 0.0)
    large = {"key": bytes(100_000)}
    responses = [send(7, create_request=large) for _ in range(10)]
    assert [response.canceled for response in responses] == [False] * 5 + [True] * 5
    assert responses[-1].created and responses[-1].cancel_reason.endswith(watches.TOO_MANY_WATCHES.message)
    while not send(7, create_request={"key": b"k"}).canceled:
        assert limited.hub.watchers_total < 100
    assert not send(8, create_request={"key": b"k"}).canceled
    send(7, cancel_request={"watch_id": responses[0].watch_id})
    assert not send(7, create_request=large).canceled
    limited.end(7)
    limited.end(8)
    assert (limited.hub.watcher_bytes, limited.hub.watcher_bytes_by_client) == (0, {})


@pytest.mark.slow
def test_a_large_watch_response_is_sent_in_chunks_at_the_pace_of_the_client(server: Server) -> None:
    server.watch(7)
    server.transport.queued_bytes = STREAM_QUEUE_HIGH_BYTES
    server.put_many()
    server.turn()
    for pieces in range(1, COUNT // 2 + 1):
        assert server.work() == (2 if pieces == 1 else 1), "the first chunk needs an extra job to find the events"
        assert len(server.transport.sent[7]) < pieces * 2_001_000, "two values each"
        server.watches.drained(7)
        server.turn()
    assert events(server, 7) == COUNT


def test_a_watch_delivers_all_events_if_its_send_queue_drains_before_the_worker_thread_reports_completion(
    server: Server,
) -> None:
    """The engine may report a chunk as sent before the event loop learns that the worker queued it."""
    server.watch(7)
    server.transport.queued_bytes = STREAM_QUEUE_HIGH_BYTES
    server.put_many()
    server.turn()
    while server.workers._queue.qsize():
        job = server.workers._queue.get()
        assert job is not None
        job()
        server.watches.drained(7)
        server.turn()
    assert events(server, 7) == COUNT


def test_a_large_watch_response_is_delivered_even_if_the_worker_queue_is_full(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise Full

    monkeypatch.setattr(ClientJobs, "submit", full)
    server.watch(7)
    server.put_many()
    for _ in range(2 * COUNT):
        server.turn()
    assert events(server, 7) == COUNT


@pytest.mark.slow
def test_compacting_a_partly_sent_revision_fails_the_stream(server: Server) -> None:
    server.watch(7)
    server.transport.queued_bytes = STREAM_QUEUE_HIGH_BYTES
    server.put_many()
    server.turn()
    server.work()
    server.put_many()
    server.apply(commands.COMPACT, rpc_pb2.CompactionRequest(revision=3))
    server.store.set_durable_index(server.store.applied_index)
    while server.store.background() or server.store.backend.commit_now():
        pass
    server.watches.drained(7)
    server.turn()
    server.work()
    assert server.transport.ended == {7: (HISTORY_COMPACTED.grpc_code, HISTORY_COMPACTED.message)}
    assert server.watches.count == 0


def test_a_watch_stream_fails_if_the_events_of_one_revision_exceed_the_maximum_message_size(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "MAX_MESSAGE_BYTES", 10_000_000)
    server.watch(7)
    server.put_many()
    server.turn()
    server.work()
    error = watches.REVISION_TOO_LARGE
    assert server.transport.ended == {7: (error.grpc_code, error.message)} and server.watches.count == 0


@pytest.mark.slow
def test_a_large_event_reaches_all_of_many_watchers_with_bounded_buffering(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If too many events are unread, the remaining watchers later catch up from the store."""
    for call_id in range(40):
        server.watch(call_id)
    server.apply(commands.PUT, rpc_pb2.PutRequest(key=b"k", value=VALUE))
    assert 16 <= sum(events(server, call_id) for call_id in range(40)) < 40, "before the end of the turn"
    server.turn()
    assert all(events(server, call_id) == 1 for call_id in range(40))
    server.transport.all_bytes = watches.MAX_QUEUED_BYTES
    server.apply(commands.PUT, rpc_pb2.PutRequest(key=b"k", value=VALUE))
    server.turn()
    told = sum(events(server, call_id) == 2 for call_id in range(40))
    assert 16 <= told < 20 and server.watches.hub.slow_watchers == 40 - told
    server.transport.all_bytes = 0
    server.work()
    assert all(events(server, call_id) == 2 for call_id in range(40))


def listen(server: Server, *keys: bytes, **wishes: Any) -> tuple[list[rpc_pb2.WatchResponse], Callable[[], None]]:
    """Creates internal watches. Returns their list of responses and a function that cancels them."""
    heard: list[rpc_pb2.WatchResponse] = []
    requests = [rpc_pb2.WatchCreateRequest(key=key, **wishes) for key in keys]
    end = server.watches.listen(requests, lambda message: heard.append(rpc_pb2.WatchResponse.FromString(message)), 0.0)
    return heard, end


def test_a_server_internal_watch_closes_after_its_first_event_response(server: Server) -> None:
    heard, _ = listen(server, b"a", b"b")
    unheard, end = listen(server, b"b")
    assert not server.watches.flush(), "the creation response is not delivered"
    assert server.watches.count == 2
    end()
    for key in (b"c", b"b", b"a"):
        server.apply(commands.PUT, rpc_pb2.PutRequest(key=key))
    assert server.watches.flush() and not server.watches.flush()
    assert [[event.kv.key for event in one.events] for one in heard] == [[b"b"]]
    assert (unheard, server.watches.count, server.watches.hub.watchers_total) == ([], 0, 0)
    assert not server.transport.sent


@pytest.mark.slow
def test_a_server_internal_watch_gets_an_empty_response_if_the_events_of_a_revision_are_too_large(
    server: Server,
) -> None:
    heard, _ = listen(server, b"k", range_end=b"l")
    server.put_many()
    server.turn()
    server.work()
    assert heard == [rpc_pb2.WatchResponse()]
    assert server.watches.count == 0 and not server.transport.sent


def test_a_server_internal_watch_reports_a_compacted_start_revision(server: Server) -> None:
    for _ in range(9):
        server.apply(commands.PUT, rpc_pb2.PutRequest(key=b"a"))
    server.apply(commands.COMPACT, rpc_pb2.CompactionRequest(revision=8))
    heard, _ = listen(server, b"a", start_revision=3)
    server.turn()
    server.turn()
    assert [one.compact_revision for one in heard] == [8]


@pytest.mark.parametrize("workers_busy", [False, True])
def test_an_exception_while_sending_chunked_events_closes_only_the_affected_stream(
    server: Server, monkeypatch: pytest.MonkeyPatch, workers_busy: bool
) -> None:
    def broken(_: object) -> None:
        raise IndexError("injected")

    def full(*_: object) -> None:
        raise Full

    monkeypatch.setattr(PieceJob, "run", broken)
    if workers_busy:
        monkeypatch.setattr(ClientJobs, "submit", full)
    server.watch(7)
    server.put_many()
    for _ in range(3):
        server.turn()
        server.work()
    assert server.transport.ended == {7: (INTERNAL_FAULT.grpc_code, INTERNAL_FAULT.message)}
    assert [type(failure) for failure in server.workers.failures] == [RequestFault]


def test_a_failed_replay_cancels_only_its_watch_although_others_share_its_job(server: Server, monkeypatch) -> None:
    for key in (b"a1", b"b1", b"a2"):
        server.apply(commands.PUT, rpc_pb2.PutRequest(key=key))
    build = ResyncJob._event
    monkeypatch.setattr(ResyncJob, "_event", lambda job, change: 1 / 0 if change[2] == b"b1" else build(job, change))
    server.watches.open(7, False, 0.0)
    for watch_id, key in ((1, b"a"), (2, b"b")):
        create = {"key": key, "range_end": key + b"z", "start_revision": 1, "watch_id": watch_id}
        server.watches.receive(7, rpc_pb2.WatchRequest(create_request=create).SerializeToString())
    server.turn()
    server.work()
    responses = server.transport.messages(7)
    assert [event.kv.key for response in responses for event in response.events] == [b"a1", b"a2"]
    assert [(one.watch_id, one.header.revision) for one in responses if one.canceled] == [(2, 0)]
    assert not server.transport.ended


def test_streams_are_closed_if_their_events_are_lost_on_the_way_to_the_engine(server: Server, monkeypatch) -> None:
    server.watch(7)
    monkeypatch.setattr(server.transport, "stream_send", lambda _: 1 / 0)
    server.apply(commands.PUT, rpc_pb2.PutRequest(key=b"k"))
    server.turn()
    assert server.transport.ended == {7: (INTERNAL_FAULT.grpc_code, INTERNAL_FAULT.message)}
    server.turn()
    assert server.watches.count == 0


@pytest.mark.parametrize("closes_first", [False, True])
def test_a_half_closed_stream_ends_after_the_response_that_cancels_its_last_watch(
    server: Server, closes_first: bool
) -> None:
    server.watch(7)
    server.watch(8)
    server.watches.half_closed(8)
    if closes_first:
        server.watches.half_closed(7)
        server.watches.hub.cancel_with_reason(server.watches._streams[7].watchers[0], "compacted")
    else:
        server.watches.receive(7, rpc_pb2.WatchRequest(cancel_request={}).SerializeToString())
        server.watches.half_closed(7)
    server.turn()
    assert server.transport.messages(7)[-1].canceled
    assert (server.transport.ended, len(server.watches.hub.streams)) == ({7: (0, "")}, 1)
    server.apply(commands.PUT, rpc_pb2.PutRequest(key=b"k"))
    server.turn()
    assert events(server, 8) == 1


def test_a_half_closed_stream_ends_only_after_the_rest_of_a_large_response(server: Server) -> None:
    server.watch(7)
    server.put_many()
    server.turn()
    while not server.watches._streams[7].sending:
        assert server.work(1)
    server.watches.receive(7, rpc_pb2.WatchRequest(cancel_request={}).SerializeToString())
    server.watches.half_closed(7)
    server.turn()
    assert not server.transport.ended
    server.work()
    assert (events(server, 7), server.transport.messages(7)[-1].canceled) == (COUNT, True)
    assert server.transport.ended == {7: (0, "")}
