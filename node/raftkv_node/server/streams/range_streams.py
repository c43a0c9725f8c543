"""Serves RangeStream calls one chunk at a time, as fast as the client reads them.

Like Range, a stream does one quorum check, and then keeps the revision at which it started. A worker reads each chunk
and passes it to the engine. The event loop requests the next chunk when less than `STREAM_QUEUE_HIGH_BYTES` is still
queued. A stream therefore uses that much memory plus one chunk, whatever the size of its range, and almost no event
loop time. Chunks get smaller as the number of streams grows, so that their total stays within `TOTAL_CHUNK_BYTES`.

`MAX_RANGE_STREAMS` streams are served at a time. The others wait, their clients take turns at the slots that become
free, and a stream reads the state of the moment at which it gets its slot. As in etcd, a client may stall indefinitely,
as long as no other stream needs its slot. A waiting stream evicts the one that has been stalled for longest.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container
from functools import partial
from queue import Full
from time import monotonic

from raftkv_node.api.kv import admit_range_stream
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.reads import Reads
from raftkv_node.server.fairness.jobs import ClientJobs
from raftkv_node.server.fairness.queue import Client, FairQueue, has_space
from raftkv_node.server.fairness.rate_limits import LimitRate
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.client_streams import ClientStreams, StreamTransport, send_status
from raftkv_node.server.runtime.faults import fault_guard
from raftkv_node.server.runtime.memory_limit import DEFAULT_BUDGET, MemoryBudget
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.streams.watches import STREAM_QUEUE_HIGH_BYTES
from raftkv_node.store.auth.checks import authorize_read, user_for_key_access
from raftkv_node.store.errors import MALFORMED_REQUEST, TOO_MANY_REQUESTS, EtcdError
from raftkv_node.store.reads.range_stream import RangePieces
from raftkv_node.store.store import Store

MAX_RANGE_STREAMS = 128
"""Maximum number of streams that are served at a time. Further ones wait."""
RESERVED_STREAMS = 16
"""Additional slots for clients that hold none, so that they do not wait for the slow streams of another client."""
MAX_OPEN_STREAMS = 4096
"""Maximum number of streams, including those that wait. A further one evicts a stalled stream, or is rejected unless
its client has few streams (`has_space`)."""
STALL_SECONDS = 30.0
"""Time after which a stream may be evicted if its client has read too little to get another chunk."""
ACTIVE_SECONDS = 1.0
"""A stream that got a chunk within this time counts as active. A graceful shutdown waits for active streams."""
TOTAL_CHUNK_BYTES = 64 << 20
"""Maximum total size of the chunks of all streams. Each chunk may exceed its share by its last record."""
MIN_CHUNK_BYTES = TOTAL_CHUNK_BYTES // (MAX_RANGE_STREAMS + RESERVED_STREAMS)
CALL_ENDED = -1
"""The queue size that the engine reports for a call that has ended."""


class Stream:
    """The state of one streaming range call."""

    __slots__ = (
        "announced_bytes",
        "client",
        "cursor",
        "drained",
        "has_request",
        "opened_at",
        "progressed_at",
        "reading",
        "token",
    )

    def __init__(self, now: float, token: bytes = b"") -> None:
        self.token = token
        """Hash of the auth token with which the stream was opened. Empty if there was none."""
        self.client: Client = 0
        self.announced_bytes = 0
        """If all chunks form one message, its length, once that has been sent."""
        self.opened_at = now
        self.progressed_at = now
        """Time at which the stream was opened, or at which the client had last read enough to get another chunk."""
        self.has_request = False
        self.cursor: RangePieces | None = None
        self.reading = False
        """Whether a chunk was requested from a worker and the event loop has not yet learned that it was sent."""
        self.drained = False
        """Whether the engine reported a drained queue during the read. That event can arrive before the worker's
        result."""


class RangeStreams(ClientStreams[Stream]):
    """The open RangeStream calls, by call ID."""

    def __init__(
        self,
        store: Store,
        reads: Reads,
        transport: StreamTransport,
        workers: Workers,
        metrics: Metrics,
        max_request_bytes: int,
        clock: Callable[[], float] = monotonic,
        jobs: ClientJobs | None = None,
        memory: MemoryBudget = DEFAULT_BUDGET,
        limit_rate: LimitRate | None = None,
    ) -> None:
        """`jobs` shares the workers between clients. Without it, chunks are read in the order of the requests."""
        super().__init__()
        self._jobs = jobs
        self._memory = memory
        self._clock = clock
        self._store = store
        self._reads = reads
        self._transport = transport
        self._workers = workers
        self._metrics = metrics
        self._max_request_bytes = max_request_bytes
        self._waiting: dict[int, rpc_pb2.RangeRequest] = {}
        """The requests of the streams that wait for a slot."""
        self._order: FairQueue[int] = FairQueue(jobs.clients.weights if jobs is not None else {})
        """The calls that wait for a slot, and cancelled calls, which are skipped."""
        self.limit_rate = limit_rate
        self._served: dict[int, Stream] = {}
        """The streams that hold a slot."""

    @property
    def active(self) -> bool:
        """Whether any stream is reading a chunk or has recently made progress."""
        since = self._clock() - ACTIVE_SECONDS
        return any(stream.reading or stream.progressed_at >= since for stream in self._streams.values())

    def open(self, call_id: int, needs_leader: bool, token: bytes = b"") -> None:
        """Registers a stream that a client has opened, unless there are too many. The request arrives later."""
        stream, accounts = Stream(self._clock(), token), self._store.accounts
        stream.client = self._client_of(call_id, accounts.sessions.user_of(token) if accounts.enabled else "")
        fits = self._evict_if_full(self._streams, MAX_OPEN_STREAMS)
        if not fits:
            of_client = sum(other.client == stream.client for other in self._streams.values())
            fits = has_space(len(self._streams) + 1, of_client + 1, MAX_OPEN_STREAMS)
        self._register(call_id, stream, needs_leader)
        if not fits:
            self.end(call_id, TOO_MANY_REQUESTS)

    def _evict_if_full(self, streams: dict[int, Stream], limit: int) -> bool:
        """Returns True if there are fewer than `limit` of `streams`, after evicting a stalled one if necessary."""
        if len(streams) >= limit:
            idle = [call_id for call_id, stream in streams.items() if not (stream.reading or call_id in self._waiting)]
            most_stalled = min(idle, key=lambda call_id: streams[call_id].progressed_at, default=None)
            if most_stalled is not None and streams[most_stalled].progressed_at <= self._clock() - STALL_SECONDS:
                self.end(most_stalled, TOO_MANY_REQUESTS)
        return len(streams) < limit

    def _unregister(self, call_id: int) -> Stream | None:
        self._waiting.pop(call_id, None)
        self._served.pop(call_id, None)
        return super()._unregister(call_id)

    def advance(self) -> None:
        """Starts waiting streams while slots are available. It also runs in each tick, to evict stalled streams."""
        while (call_id := self._next_to_start(self._waiting, MAX_RANGE_STREAMS)) is not None:
            self._start(call_id, self._streams[call_id], self._waiting.pop(call_id))
        self._prune_order(self._waiting)

    def _next_to_start(self, waiting: Collection[int], slots: int) -> int | None:
        """Returns the call of `waiting` that gets a slot now, or None if all must wait.

        If all `slots` are taken, only a client that holds none gets one of the `RESERVED_STREAMS` additional slots.
        """
        if not waiting:
            return None
        excluded: Container[Client] = ()
        if not self._evict_if_full(self._served, slots):
            if len(self._served) >= slots + RESERVED_STREAMS:
                return None
            excluded = {stream.client for stream in self._served.values()}
        while (found := self._order.pop(excluded)) is not None:
            client, call_id = found
            if call_id in waiting:
                self._order.charge(client, 1.0)
                return call_id
        return None

    def _prune_order(self, waiting: Collection[int]) -> None:
        """Frees the state of cancelled calls and of idle clients."""
        if self._order.length > 2 * len(waiting):
            self._order.remove(lambda call_id: call_id not in waiting)
        if not waiting:
            self._order.forget_idle()

    def receive(self, call_id: int, message: bytes, now: float) -> None:
        """Handles the client's request. Any further messages on the stream are ignored."""
        stream = self._streams.get(call_id)
        if stream is None or stream.has_request:
            return
        stream.has_request = True
        self._metrics.method(Method.RANGE_STREAM).received += 1
        try:
            user = stream.client if isinstance(stream.client, str) else ""
            if self.limit_rate is None or self.limit_rate(user, Method.RANGE_STREAM, call_id, message):
                self.resume(call_id, message, now)
        except EtcdError as error:
            self.end(call_id, error)

    def resume(self, call_id: int, message: bytes, now: float) -> None:
        """Handles a request that its user's rate limit allows."""
        stream = self._streams.get(call_id)
        if stream is None:
            return
        request = admit_range_stream(message, self._max_request_bytes)
        if isinstance(request, EtcdError):
            self.end(call_id, request)
        elif request.serializable:
            self._enqueue(call_id, stream, request, None)
        else:
            self._reads.add(partial(self._enqueue, call_id, stream, request), now)

    def half_closed(self, call_id: int) -> None:
        """Handles a half-close by the client, which is an error if it has not sent a request."""
        stream = self._streams.get(call_id)
        if stream is not None and not stream.has_request:
            self.end(call_id, MALFORMED_REQUEST)

    def drained(self, call_id: int) -> None:
        """Requests the next chunk after the engine has sent most of the stream's queue."""
        stream = self._streams.get(call_id)
        if stream is None:
            return
        if stream.reading:
            stream.drained = True
        elif stream.cursor is not None:
            self._read_next_chunk(call_id, stream, stream.cursor)

    def _ended_by_server(self, call_id: int, stream: Stream, error: EtcdError | None) -> None:
        send_status(self._transport, call_id, error)

    def _enqueue(self, call_id: int, stream: Stream, request: rpc_pb2.RangeRequest, error: EtcdError | None) -> None:
        """Lets a stream that may read the applied state wait for a slot, or fails it if `error` is set."""
        if self._streams.get(call_id) is not stream:
            return
        if error is not None:
            self.end(call_id, error)
            return
        self._waiting[call_id] = request
        self._order.push(stream.client, call_id)
        if len(self._served) < MAX_RANGE_STREAMS or self._order.length_of(stream.client) == 1:
            self.advance()  # Otherwise the next tick evicts a stream.

    def _start(self, call_id: int, stream: Stream, request: rpc_pb2.RangeRequest) -> None:
        """Gives a stream a slot, authorizes its request, and starts to read the applied state."""
        self._served[call_id] = stream
        store = self._store
        try:
            if store.accounts.enabled:
                user = user_for_key_access(store.accounts, stream.token)
                authorize_read(store.accounts, store.leases, user, request)
            stream.cursor = store.open_range(request)
        except EtcdError as failure:
            self.end(call_id, failure)
        else:
            self._read_next_chunk(call_id, stream, stream.cursor)

    def _chunk_bytes(self) -> int:
        """Returns the maximum size of the next chunk, which depends on the number of streams that are served."""
        share = max(MIN_CHUNK_BYTES, TOTAL_CHUNK_BYTES // len(self._served))
        return min(self._max_request_bytes, share, self._memory.chunk_bytes // len(self._served))

    def _client_of(self, call_id: int, user: str) -> Client:
        return user if self._jobs is None else self._jobs.clients.of(call_id, user)

    def _submit(self, stream: Stream, job: Callable[[], None]) -> None:
        if self._jobs is None:
            self._workers.submit(job)
        else:
            self._jobs.submit(stream.client, job)

    def _read_next_chunk(self, call_id: int, stream: Stream, cursor: RangePieces) -> None:
        """Submits a worker job that reads the next chunk and passes it to the engine."""
        try:
            chunk = self._store.start_piece(cursor, self._chunk_bytes())
        except EtcdError as failure:
            self.end(call_id, failure)
            return

        def fail(error: EtcdError) -> None:
            self._workers.done.append(partial(self.end, call_id, error))

        def job() -> None:
            try:
                with fault_guard(Method.RANGE_STREAM, fail):
                    queued = self._send_chunk(call_id, stream, chunk.run())
            except EtcdError as error:
                fail(error)
                return
            self._workers.done.append(partial(self._chunk_sent, call_id, stream, cursor, queued))

        try:
            self._submit(stream, job)
        except Full:
            chunk.close()
            self.end(call_id, TOO_MANY_REQUESTS)
        else:
            stream.reading, stream.drained, stream.progressed_at = True, False, self._clock()

    def _send_chunk(self, call_id: int, stream: Stream, message: bytes) -> int:
        """Passes a chunk to the engine, and returns the number of bytes queued for the call. Runs on a worker
        thread."""
        return self._transport.stream_send([(call_id, message)])[0]

    def _chunk_sent(self, call_id: int, stream: Stream, cursor: RangePieces, queued_bytes: int) -> None:
        """Continues or finishes a stream after the engine has accepted a chunk. `queued_bytes` is the call's queue
        size."""
        stream.reading = False
        if self._streams.get(call_id) is not stream:
            return
        if queued_bytes == CALL_ENDED:  # the client cancelled before the stream was registered, so no event will follow
            self.closed(call_id)
            return
        self._metrics.method(Method.RANGE_STREAM).sent += 1
        if cursor.finished:
            self.end(call_id)
            self.advance()
        elif queued_bytes < STREAM_QUEUE_HIGH_BYTES or stream.drained:
            self._read_next_chunk(call_id, stream, cursor)
