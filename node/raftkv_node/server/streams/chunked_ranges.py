"""Sends Range responses in chunks, like RangeStream, while clients leave a large amount of response data unread.

A response is normally built in full and stays in the engine until its client has read it. When the memory budget for
unread responses is used up, each further response is sent as one message in several parts. Its length is computed
first, and each part is read once the client has consumed the previous one. Any number of clients can thus request any
amount of data, at the cost of reading it twice. Above the concurrency limit, clients take turns in a queue.

A response pins its revision, so a compaction does not interrupt it. The pin delays the purge of the history, and is
therefore released if the client stalls or is very slow. The response then fails if its revision is compacted.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Protocol

from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.reads import Reads
from raftkv_node.server.fairness.jobs import ClientJobs
from raftkv_node.server.fairness.queue import has_space
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.client_streams import StreamTransport
from raftkv_node.server.runtime.memory_limit import DEFAULT_BUDGET, MemoryBudget
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.streams.range_streams import STALL_SECONDS, RangeStreams, Stream
from raftkv_node.server.streams.watches import MAX_MESSAGE_BYTES
from raftkv_node.store.auth.checks import authorize_read
from raftkv_node.store.errors import RESOURCE_EXHAUSTED, TOO_MANY_REQUESTS, EtcdError
from raftkv_node.store.ranges import needs_all
from raftkv_node.store.reads.cold import ColdRead
from raftkv_node.store.reads.range_stream import RangePieces
from raftkv_node.store.store import Store

MAX_CHUNKED_RESPONSES = 64
"""Number of responses that are sent in parts concurrently. Further ones wait, except that a client without a slot may
take one of the `RESERVED_STREAMS`."""
MAX_WAITING = 10_000
"""Maximum number of responses that wait to be sent in parts. Above it, clients with many of them are rejected."""
MAX_PIN_SECONDS = 300.0
"""Maximum time for which a response pins its revision, even if its client keeps reading."""
TOO_LARGE = EtcdError(RESOURCE_EXHAUSTED, "raftkv: the response exceeds the maximum gRPC message size; set a limit")


class ChunkTransport(StreamTransport, Protocol):
    """The part of the engine that sending a response in parts needs."""

    def answers_queued_bytes(self) -> int: ...
    def reply_in_parts(self, call_id: int) -> None: ...


class ChunkedRanges(RangeStreams):
    """Range calls whose responses are sent in parts. The metrics counted these calls when their reads were
    submitted."""

    def __init__(
        self,
        store: Store,
        transport: ChunkTransport,
        workers: Workers,
        max_request_bytes: int,
        clock: Callable[[], float] = monotonic,
        jobs: ClientJobs | None = None,
        memory: MemoryBudget = DEFAULT_BUDGET,
    ) -> None:
        super().__init__(store, Reads(0), transport, workers, Metrics(), max_request_bytes, clock, jobs, memory)
        self._engine = transport
        self._queue: dict[int, tuple[rpc_pb2.RangeRequest, str]] = {}
        """The requests that wait for a slot, with their users."""

    @property
    def waiting(self) -> int:
        """Number of calls that wait for a slot."""
        return len(self._queue)

    def is_congested(self) -> bool:
        """Whether unread responses have used up their memory budget. Safe on any thread."""
        return self._engine.answers_queued_bytes() >= self._memory.unread_response_bytes

    def job_for(
        self, read: Callable[[], None], cold: ColdRead, call_id: int, request: rpc_pb2.RangeRequest, user: str = ""
    ) -> Callable[[], None]:
        """Returns a worker job that runs `read`, or switches to a response in parts if too much data is unread."""
        if not request.range_end or needs_all(request):
            return read

        def job() -> None:
            if not self.is_congested():
                read()
            else:
                cold.close()
                self._workers.done.append(partial(self.add, call_id, request, user))

        return job

    def add(self, call_id: int, request: rpc_pb2.RangeRequest, user: str = "") -> None:
        """Queues a call to be answered in parts when a slot is free."""
        client = self._client_of(call_id, user)
        if not has_space(self._order.length + 1, self._order.length_of(client) + 1, MAX_WAITING):
            self._reject(call_id, TOO_MANY_REQUESTS)
        else:
            self._queue[call_id] = request, user
            self._order.push(client, call_id)
            self.advance()

    def advance(self) -> None:
        """Starts queued calls while slots are available, and releases the pins of slow responses."""
        now = self._clock()
        for stream in self._served.values():
            is_stalled = not stream.reading and now - stream.progressed_at >= STALL_SECONDS
            if stream.cursor is not None and (is_stalled or now - stream.opened_at >= MAX_PIN_SECONDS):
                stream.cursor.unpin()
        while (call_id := self._next_to_start(self._queue, MAX_CHUNKED_RESPONSES)) is not None:
            self._measure(call_id, *self._queue.pop(call_id))
        self._prune_order(self._queue)

    def closed(self, call_id: int) -> bool:
        """Handles a call that its client has cancelled. Returns True if it was queued or in progress here."""
        return self._queue.pop(call_id, None) is not None or super().closed(call_id)

    def abandon(self, error: EtcdError) -> None:
        """Fails all queued and running calls with `error`."""
        while self._queue:
            self._reject(self._queue.popitem()[0], error)
        super().abandon(error)

    def _unregister(self, call_id: int) -> Stream | None:
        stream = super()._unregister(call_id)
        if stream is not None and stream.cursor is not None:
            stream.cursor.unpin()
        return stream

    def _reject(self, call_id: int, error: EtcdError) -> None:
        self._transport.stream_close(call_id, error.grpc_code, error.message)

    def _measure(self, call_id: int, request: rpc_pb2.RangeRequest, user: str) -> None:
        """Opens the range, and submits a worker job that computes the length of the response."""
        store = self._store
        try:
            if store.accounts.enabled:  # check again, because this reads a newer state than the original check saw
                authorize_read(store.accounts, store.leases, user, request)
            cursor = store.open_range(request, answer=True)
        except EtcdError as failure:
            self._reject(call_id, failure)
            return
        stream = Stream(self._clock())
        stream.client, stream.cursor = self._client_of(call_id, user), cursor
        self._register(call_id, stream, needs_leader=False)
        self._served[call_id] = stream
        self._read_next_chunk(call_id, stream, cursor)

    def _send_chunk(self, call_id: int, stream: Stream, message: bytes) -> int:
        if stream.announced_bytes:
            return self._transport.stream_send_part(call_id, 0, message)
        assert stream.cursor is not None
        stream.announced_bytes = stream.cursor.response_bytes
        if stream.announced_bytes > MAX_MESSAGE_BYTES:
            raise TOO_LARGE.fresh()
        self._engine.reply_in_parts(call_id)
        return self._transport.stream_send_part(call_id, stream.announced_bytes, message)

    def _chunk_sent(self, call_id: int, stream: Stream, cursor: RangePieces, queued_bytes: int) -> None:
        super()._chunk_sent(call_id, stream, cursor, queued_bytes)
        self.advance()
