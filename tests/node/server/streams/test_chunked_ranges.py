"""Answers to Range that are sent in parts, because clients have not taken others."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node.api.errors import STOPPED
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.runtime.memory_limit import DEFAULT_BUDGET
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.services.cold_reads import cold_job
from raftkv_node.server.services.large_reads import LargeReads
from raftkv_node.server.streams import chunked_ranges, range_streams
from raftkv_node.server.streams.chunked_ranges import (
    MAX_CHUNKED_RESPONSES,
    TOO_LARGE,
    ChunkedRanges,
)
from raftkv_node.server.streams.watches import STREAM_QUEUE_HIGH_BYTES
from raftkv_node.store import ColdRead, Store, commands
from raftkv_node.store.errors import COMPACTED, TOO_MANY_REQUESTS

KEYS = 1000
UNREAD_RESPONSE_BYTES = DEFAULT_BUDGET.unread_response_bytes
ALL = rpc_pb2.RangeRequest(key=b"k", range_end=b"l")


class Engine:
    """Answers, as a whole and in parts; what it says is queued."""

    def __init__(self) -> None:
        self.whole: dict[int, bytes] = {}
        self.in_parts: dict[int, tuple[int, list[bytes]]] = {}
        self.ended: dict[int, tuple[int, str]] = {}
        self.answers_bytes = 0
        self.stream_bytes = 0

    def reply(self, call_ids: Sequence[int], messages: Sequence[bytes]) -> None:
        self.whole.update(zip(call_ids, messages, strict=True))

    def answers_queued_bytes(self) -> int:
        return self.answers_bytes

    def reply_in_parts(self, call_id: int) -> None:
        self.in_parts[call_id] = (0, [])

    def stream_send_part(self, call_id: int, message_bytes: int, part: bytes) -> int:
        announced, parts = self.in_parts[call_id]
        assert (message_bytes > 0) == (not parts)
        self.in_parts[call_id] = (announced + message_bytes, [*parts, part])
        return self.stream_bytes

    def stream_close(self, call_id: int, code: int, message: str) -> None:
        self.ended[call_id] = code, message


class Server:
    """A store of some keys; jobs of workers are done when the test says so."""

    def __init__(self, folder: Path) -> None:
        self.store = Store.open(folder, cluster_id=1, member_id=2, start_thread=False)
        self.store.set_term(3)
        for n in range(KEYS):
            self.apply(commands.PUT, rpc_pb2.PutRequest(key=b"k%04d" % n, value=b"%d" % n * 100))
        self.engine: Any = Engine()
        self.workers = Workers(0, lambda: None)
        self.now = 0.0
        self.answers = ChunkedRanges(self.store, self.engine, self.workers, 10_000, lambda: self.now)

    def apply(self, kind: int, request: Any) -> None:
        batch = commands.decode_batch(commands.encode_batch(1, 1, bytes((kind,)), [request.SerializeToString()]))
        self.store.apply(self.store.applied_index + 1, 3, batch, None, True)

    def ask(self, call_id: int, request: rpc_pb2.RangeRequest = ALL) -> None:
        """What the turn does with a read that is not answered at once."""
        cold = self.store.start_range(request)
        assert isinstance(cold, ColdRead)
        job = cold_job(cold, Method.RANGE, call_id, Responses(self.engine))
        self.workers.submit(self.answers.job_for(job, cold, call_id, request))

    def work(self, jobs: int = 10_000) -> int:
        """Do so many jobs of workers, and what they want done in the turn; how many there were."""
        done = 0
        while done < jobs and self.workers._queue.qsize():
            job = self.workers._queue.get()
            assert job is not None
            job()
            done += 1
            while self.workers.done:
                self.workers.done.popleft()()
        return done

    def answer(self, call_id: int) -> rpc_pb2.RangeResponse:
        announced, parts = self.engine.in_parts[call_id]
        assert sum(map(len, parts)) == announced and self.engine.ended[call_id] == (0, "")
        return rpc_pb2.RangeResponse.FromString(b"".join(parts))


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    made = Server(tmp_path / "store")
    yield made
    made.answers.abandon(STOPPED)
    assert not made.store._pins, "nothing is kept from compaction any more"
    made.store.close(commit=False)


@pytest.mark.parametrize(
    "request_",
    [
        ALL,
        rpc_pb2.RangeRequest(key=b"k", range_end=b"l", limit=700),
        rpc_pb2.RangeRequest(key=b"k", range_end=b"l", keys_only=True),
        rpc_pb2.RangeRequest(key=b"k", range_end=b"l", revision=900),
        rpc_pb2.RangeRequest(key=b"k01", range_end=b"\0", serializable=True),
    ],
)
def test_an_answer_in_parts_is_the_same(server: Server, request_: rpc_pb2.RangeRequest) -> None:
    server.ask(1, request_)
    server.work()
    assert server.engine.whole and not server.engine.in_parts, "as long as there is room"
    server.engine.answers_bytes = UNREAD_RESPONSE_BYTES
    server.ask(2, request_)
    server.work()
    assert server.answer(2) == rpc_pb2.RangeResponse.FromString(server.engine.whole[1])
    assert len(server.engine.in_parts[2][1]) > 2


def test_what_cannot_be_read_in_pieces_is_answered_as_a_whole(server: Server) -> None:
    server.engine.answers_bytes = UNREAD_RESPONSE_BYTES
    server.ask(1, rpc_pb2.RangeRequest(key=b"k", range_end=b"l", sort_order=rpc_pb2.RangeRequest.DESCEND))
    server.work()
    assert set(server.engine.whole) == {1} and not server.engine.in_parts


def test_a_sort_target_without_an_order_is_sorted_and_not_sent_in_parts(server: Server) -> None:
    server.engine.answers_bytes = UNREAD_RESPONSE_BYTES
    request = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", sort_target="VALUE", limit=2)
    server.ask(1, request)
    server.work()
    assert [kv.key for kv in rpc_pb2.RangeResponse.FromString(server.engine.whole[1]).kvs] == [b"k0000", b"k0100"]
    jobs: Any = SimpleNamespace(clients=SimpleNamespace(weights={}))
    large_reads = LargeReads(DEFAULT_BUDGET, jobs, server.workers, Responses(server.engine), server.answers)
    assert not large_reads.send_in_parts(2, request, "")


def test_a_slow_client_is_waited_for_and_others_wait_in_line(server: Server) -> None:
    server.engine.answers_bytes = UNREAD_RESPONSE_BYTES
    server.engine.stream_bytes = STREAM_QUEUE_HIGH_BYTES
    for call_id in range(MAX_CHUNKED_RESPONSES + 3):
        server.ask(call_id)
    server.work()
    assert len(server.engine.in_parts) == MAX_CHUNKED_RESPONSES
    assert all(len(parts) == 1 for _, parts in server.engine.in_parts.values()), "no more while so much is queued"
    assert server.answers.closed(MAX_CHUNKED_RESPONSES), "one gives up in the line"
    server.engine.stream_bytes = 0
    server.answers.drained(0)
    server.work()
    assert server.answer(0).count == server.answer(MAX_CHUNKED_RESPONSES + 1).count == KEYS, (
        "its place is the next one's"
    )
    assert server.answer(MAX_CHUNKED_RESPONSES + 2).count == KEYS
    server.now = range_streams.STALL_SECONDS
    server.engine.stream_bytes = STREAM_QUEUE_HIGH_BYTES
    for call_id in range(1000, 1004):
        server.ask(call_id)
    server.work()
    lost = set(server.engine.ended) - {0, MAX_CHUNKED_RESPONSES + 1, MAX_CHUNKED_RESPONSES + 2}
    assert lost == {1, 2, 3}, "one place was free, and three were those of who stood still for longest"
    server.engine.stream_bytes = 0
    for call_id in range(1000, 1004):
        server.answers.drained(call_id)
    server.work()
    assert all(server.answer(call_id).count == KEYS for call_id in range(1000, 1004))


def test_answers_that_come_to_nothing(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    server.engine.answers_bytes = UNREAD_RESPONSE_BYTES
    server.engine.stream_bytes = STREAM_QUEUE_HIGH_BYTES
    server.ask(2, rpc_pb2.RangeRequest(key=b"k", range_end=b"l", revision=500))
    server.apply(commands.PUT, rpc_pb2.PutRequest(key=b"k0001"))
    server.apply(commands.COMPACT, rpc_pb2.CompactionRequest(revision=KEYS + 2))
    server.work()
    assert server.engine.ended[2] == (COMPACTED.grpc_code, COMPACTED.message)
    monkeypatch.setattr(chunked_ranges, "MAX_MESSAGE_BYTES", 1000)
    server.ask(3)
    server.work()
    assert server.engine.ended[3] == (TOO_LARGE.grpc_code, TOO_LARGE.message)
    monkeypatch.setattr(chunked_ranges, "MAX_WAITING", 1)
    monkeypatch.setattr(chunked_ranges, "MAX_CHUNKED_RESPONSES", 0)
    monkeypatch.setattr(range_streams, "RESERVED_STREAMS", 0)
    server.ask(4)
    server.ask(5)
    server.work()
    assert server.engine.ended[5] == (TOO_MANY_REQUESTS.grpc_code, TOO_MANY_REQUESTS.message)
    server.answers.abandon(STOPPED)
    assert server.engine.ended[4] == (STOPPED.grpc_code, STOPPED.message)


def test_a_user_without_a_slot_is_answered_while_another_user_reads_nothing(server: Server) -> None:
    server.engine.stream_bytes = STREAM_QUEUE_HIGH_BYTES
    for call_id in range(2 * MAX_CHUNKED_RESPONSES):
        server.answers.add(call_id, ALL, "stalled")
    server.work()
    server.engine.stream_bytes = 0
    for call_id in range(1000, 1003):
        server.answers.add(call_id, ALL, "other")
    server.work()
    assert set(server.engine.ended) == {1000, 1001, 1002}, "no stalled response is evicted for them"
    assert all(server.answer(call_id).count == KEYS for call_id in server.engine.ended)
    assert server.answers.waiting == MAX_CHUNKED_RESPONSES


def test_the_reserved_slots_are_limited_to_one_per_user_and_in_total(server: Server) -> None:
    server.engine.stream_bytes = STREAM_QUEUE_HIGH_BYTES
    for call_id in range(MAX_CHUNKED_RESPONSES):
        server.answers.add(call_id, ALL, "stalled")
    for call_id in range(1000, 1100):
        server.answers.add(call_id, ALL, f"user{call_id // 2}")
    server.work()
    reserved = sorted(call_id for call_id in server.engine.in_parts if call_id >= 1000)
    assert reserved == list(range(1000, 1000 + 2 * range_streams.RESERVED_STREAMS, 2))


def start_and_compact(server: Server, call_id: int) -> None:
    """Starts a response that waits for its client, and then overwrites and compacts its last key."""
    server.engine.stream_bytes = STREAM_QUEUE_HIGH_BYTES
    server.answers.add(call_id, ALL)
    server.work()
    server.apply(commands.PUT, rpc_pb2.PutRequest(key=b"k0999", value=b"%d" % call_id))
    server.apply(commands.COMPACT, rpc_pb2.CompactionRequest(revision=server.store.revision, physical=True))


def purge(server: Server) -> int:
    """Runs a tick and the purge, and returns the number of records that have been removed so far."""
    server.answers.advance()
    while server.store.background():
        pass
    server.store.set_durable_index(server.store.applied_index)
    server.store.backend.commit_now()
    return server.store.compacted_keys_total


def test_overlapping_responses_survive_compactions_and_do_not_starve_the_purge(server: Server) -> None:
    start_and_compact(server, 0)
    for call_id, value in enumerate([b"999" * 100, b"0", b"1"]):
        start_and_compact(server, call_id + 1)
        purge(server)
        server.engine.stream_bytes = 0
        server.answers.drained(call_id)
        server.work()
        assert server.answer(call_id).kvs[-1].value == value
        assert purge(server) == call_id + 1
        assert [done.revision for done in server.store.finished_compactions()] == [KEYS + 2 + call_id]


def test_a_cancelled_response_does_not_delay_the_purge(server: Server) -> None:
    start_and_compact(server, 1)
    assert purge(server) == 0
    server.answers.closed(1)
    assert purge(server) == 1


@pytest.mark.parametrize("reads_slowly", [False, True])
def test_a_client_delays_the_purge_only_for_a_bounded_time(server: Server, reads_slowly: bool) -> None:
    start_and_compact(server, 1)
    while not purge(server):
        if reads_slowly:
            server.answers.drained(1)
            server.work()
        server.now += range_streams.STALL_SECONDS / 2
    assert server.now == (chunked_ranges.MAX_PIN_SECONDS if reads_slowly else range_streams.STALL_SECONDS)
    server.answers.drained(1)
    assert server.engine.ended[1] == (COMPACTED.grpc_code, COMPACTED.message)
