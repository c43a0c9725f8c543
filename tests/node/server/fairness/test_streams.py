"""How clients share the slots for range streams."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.reads import Reads
from raftkv_node.server.fairness.clients import Clients
from raftkv_node.server.fairness.jobs import ClientJobs
from raftkv_node.server.fairness.queues import Queues
from raftkv_node.server.runtime.memory_limit import DEFAULT_BUDGET
from raftkv_node.server.streams import range_streams
from raftkv_node.server.streams.range_streams import MAX_OPEN_STREAMS, MAX_RANGE_STREAMS, RangeStreams
from raftkv_node.server.streams.watches import STREAM_QUEUE_HIGH_BYTES
from raftkv_node.store import commands
from raftkv_node.store.errors import TOO_MANY_REQUESTS
from raftkv_node.store.store import Store

from tests.support.server.connections import CALLS_PER_CONNECTION, connection_of
from tests.support.server.workers import Workers

FLOOD, OTHER = 1, 2
"""Connection numbers."""
REQUEST = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", serializable=True).SerializeToString()


class Server:
    """Range streams whose clients read nothing, so that each stream keeps its slot. It is also their transport."""

    def __init__(self, store: Store, clients: Clients) -> None:
        self.started: list[int] = []
        self.errors: dict[int, str] = {}
        workers: Any = Workers()
        transport: Any = self
        self._workers = workers
        jobs = ClientJobs(workers.submit, Queues(clients), lambda: 0.0)
        self.streams = RangeStreams(
            store, transport, workers, jobs, DEFAULT_BUDGET, 100, lambda: 0.0, Reads(1), lambda *_: True
        )

    def stream_send(self, messages: Sequence[tuple[int, bytes]]) -> list[int]:
        self.started += [call_id for call_id, _ in messages]
        return [STREAM_QUEUE_HIGH_BYTES] * len(messages)

    def stream_close(self, call_id: int, _code: int, message: str) -> None:
        self.errors[call_id] = message

    def open(self, connection: int, count: int) -> list[int]:
        call_ids = [connection * CALLS_PER_CONNECTION + number for number in range(count)]
        for call_id in call_ids:
            self.streams.open(call_id, False)
            self.streams.receive(call_id, REQUEST, 0.0)
        self.work()
        return call_ids

    def work(self) -> None:
        self.streams.advance()
        while self._workers.work():
            pass


@pytest.fixture
def server(tmp_path: Path, clients: Clients) -> Iterator[Server]:
    store = Store.open(tmp_path, cluster_id=1, member_id=2, start_thread=False)
    store.set_term(1)
    puts = [rpc_pb2.PutRequest(key=b"k%02d" % number, value=bytes(200)).SerializeToString() for number in range(30)]
    entry = commands.encode_batch(1, 1, bytes((commands.PUT,)) * len(puts), puts)
    store.apply(1, 1, commands.decode_batch(entry), None, False)
    yield Server(store, clients)
    store.close(commit=False)


def test_a_client_can_start_one_range_stream_even_if_another_client_has_reached_the_concurrency_limit(
    server: Server,
) -> None:
    flood = server.open(FLOOD, 2 * MAX_RANGE_STREAMS)
    assert server.started == flood[:MAX_RANGE_STREAMS]
    other = server.open(OTHER, 3)
    assert server.started[MAX_RANGE_STREAMS:] == other[:1]


def test_the_number_of_concurrent_range_streams_across_all_clients_is_bounded(server: Server) -> None:
    for connection in range(1, 2 * MAX_RANGE_STREAMS):
        server.open(connection, 1)
    assert len(server.started) == MAX_RANGE_STREAMS + range_streams.RESERVED_STREAMS


def test_queued_range_streams_of_two_clients_start_in_equal_numbers_as_running_streams_close(server: Server) -> None:
    flood = server.open(FLOOD, 2 * MAX_RANGE_STREAMS)
    server.open(OTHER, 50)
    for call_id in flood[:20]:
        server.streams.closed(call_id)
    server.work()
    later = [connection_of(call_id) for call_id in server.started[MAX_RANGE_STREAMS:]]
    assert (later.count(FLOOD), later.count(OTHER)) == (10, 10)


def test_only_the_client_that_opens_too_many_range_streams_is_rejected(server: Server) -> None:
    flood = server.open(FLOOD, MAX_OPEN_STREAMS + 1)
    server.open(OTHER, 10)
    assert server.errors == {flood[-1]: TOO_MANY_REQUESTS.message}
