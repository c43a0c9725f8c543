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

from collections.abc import Callable
from functools import partial
from typing import Protocol

from raftkv_node.api.kv import admit_range_stream
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.reads import Reads
from raftkv_node.server.fairness.batch import CurrentUser
from raftkv_node.server.fairness.clients import Client
from raftkv_node.server.fairness.jobs import ClientJobs
from raftkv_node.server.fairness.queues import FairQueue, Waiting
from raftkv_node.server.fairness.rate_limits import LimitRate
from raftkv_node.server.runtime.client_streams import ClientStreams, StreamTransport, send_status
from raftkv_node.server.runtime.faults import contain, fault_guard
from raftkv_node.server.runtime.memory_limit import MemoryBudget
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.streams.watches import STREAM_QUEUE_HIGH_BYTES
from raftkv_node.store.auth.checks import authorize_read, user_for_key_access
from raftkv_node.store.errors import MALFORMED_REQUEST, REPLICA_LOADING, TOO_MANY_REQUESTS, EtcdError
from raftkv_node.store.reads.cold import ColdRead
from raftkv_node.store.reads.range_stream import RangePieces
from raftkv_node.store.store import Store

MAX_RANGE_STREAMS = 128
"""Maximum number of streams that are served at a time. Further ones wait."""
RESERVED_STREAMS = 16
"""Additional slots for clients that hold none, so that they do not wait for the slow streams of another client."""
MAX_OPEN_STREAMS = 4096
"""Maximum number of streams, including those that wait. A further one evicts a stalled stream, or is rejected unless
its client has few streams."""
MAX_WAITING_BYTES = 8 << 20
"""Maximum memory of the requests that wait for a slot."""
STALL_SECONDS = 30.0
"""Time after which a stream may be evicted if its client has read too little to get another chunk."""
TOTAL_CHUNK_BYTES = 64 << 20
"""Maximum total size of the chunks of all streams. Each chunk may exceed its share by its last record."""
MIN_CHUNK_BYTES = TOTAL_CHUNK_BYTES // (MAX_RANGE_STREAMS + RESERVED_STREAMS)
CALL_ENDED = -1
"""The queue size that the engine reports for a call that has ended."""


class ChunkTransport(StreamTransport, Protocol):
    """The part of the engine that sending a range in chunks needs."""

    def reply_in_parts(self, call_id: int) -> None: ...


class Stream(Waiting):
    """The state of one call whose range is sent in chunks."""

    def __init__(self, call_id: int, client: Client, now: float, token: bytes = b"") -> None:
        super().__init__([call_id])
        self.call_id, self.client = call_id, client
        self.token = token
        """Hash of the auth token with which the stream was opened. Empty if there was none."""
        self.current_user_of: CurrentUser = None
        """Set for a unary call, which has no `token`."""
        self.started_at = self.progressed_at = now
        """Times at which the stream got its slot, and at which its client last read enough to get another chunk."""
        self.has_request = self.has_sent = False
        self.waiting_request: rpc_pb2.RangeRequest | None = None
        """The request, while it waits for a slot."""
        self.pieces: RangePieces | None = None
        self.reading: ColdRead | None = None
        """The chunk that was requested from a worker, until the event loop learns that it was sent."""
        self.drained = False
        """Whether the engine reported a drained queue during the read. That can precede the worker's result."""

    @property
    def user(self) -> str:
        return self.client if isinstance(self.client, str) else ""


class RangeSender(ClientStreams[Stream]):
    """Base class that gives calls a slot, and sends their ranges in chunks."""

    method: int
    queue_name: str
    slots: int

    def __init__(
        self,
        store: Store,
        transport: ChunkTransport,
        workers: Workers,
        jobs: ClientJobs,
        memory: MemoryBudget,
        max_request_bytes: int,
        clock: Callable[[], float],
    ) -> None:
        super().__init__()
        self._store = store
        self._transport = transport
        self._on_event_loop = workers.done.append
        self._jobs = jobs
        self._workers = workers
        self._memory = memory
        self._max_request_bytes = max_request_bytes
        self._clock = clock
        self.waiting: FairQueue[Stream] = FairQueue(jobs.queues, self.queue_name, MAX_WAITING_BYTES, self._fail)
        self._served: dict[int, Stream] = {}
        """The streams that hold a slot."""

    def _enqueue(self, stream: Stream, request: rpc_pb2.RangeRequest, error: EtcdError | None) -> None:
        """Lets a stream that may read the applied state wait for a slot, or fails it if `error` is set."""
        if error is not None:
            self._fail(stream, error)
        elif stream.call_id in self._streams:
            stream.waiting_request = request
            is_first = stream.client not in self.waiting.shares.by_client
            self.waiting.push(stream.client, stream, request.ByteSize())
            if is_first or len(self._served) < self.slots:
                self.advance()  # Otherwise the next tick evicts a stream.

    def advance(self) -> None:
        """Starts waiting streams while slots are available. It also runs in each tick, to evict stalled streams."""
        while self.waiting.length:
            excluded: set[Client] = set()
            if not self._evict_if_full(self._served, self.slots):
                excluded = {stream.client for stream in self._served.values()}
            if len(self._served) >= self.slots + RESERVED_STREAMS or (stream := self.waiting.pop(excluded)) is None:
                return
            if stream.waiting_request is not None:
                self.waiting.charge(stream.client, 1.0)
                self._guarded(self._start, stream, stream.waiting_request)

    def _guarded(self, step: Callable[..., None], stream: Stream, *arguments: object) -> None:
        """Runs a step that follows a wait. An internal error fails only the stream."""
        try:
            step(stream, *arguments)
        except Exception as fault:
            self._fail(stream, contain(self._workers, self.method, fault, stream.user))

    def _evict_if_full(self, streams: dict[int, Stream], limit: int) -> bool:
        """Returns True if there are fewer than `limit` of `streams`, after evicting a stalled one if necessary."""
        if len(streams) >= limit:
            idle = [stream for stream in streams.values() if not stream.reading and stream.waiting_request is None]
            most_stalled = min(idle, key=lambda stream: stream.progressed_at, default=None)
            if most_stalled is not None and most_stalled.progressed_at <= self._clock() - STALL_SECONDS:
                self._fail(most_stalled, TOO_MANY_REQUESTS)
        return len(streams) < limit

    def _start(self, stream: Stream, request: rpc_pb2.RangeRequest) -> None:
        """Gives a stream a slot, authorizes its request, and starts to read the applied state."""
        self._served[stream.call_id], store = stream, self._store
        stream.waiting_request, stream.started_at = None, self._clock()
        try:
            if store.follows and store.following.loading:
                raise REPLICA_LOADING.fresh()
            if store.accounts.enabled:
                authorize_read(store.accounts, store.leases, self._user_of(stream), request)
            stream.pieces = store.open_range(request, answer=self.method == Method.RANGE)
        except EtcdError as error:
            self._fail(stream, error)
        else:
            self._read_next_chunk(stream, stream.pieces)

    def _chunk_bytes(self) -> int:
        """Returns the maximum size of the next chunk, which depends on the number of streams that are served."""
        share = max(MIN_CHUNK_BYTES, TOTAL_CHUNK_BYTES // len(self._served))
        return min(self._max_request_bytes, share, self._memory.chunk_bytes // len(self._served))

    def _read_next_chunk(self, stream: Stream, pieces: RangePieces) -> None:
        """Submits a worker job that reads the next chunk and passes it to the engine."""
        try:
            chunk = self._store.start_piece(pieces, self._chunk_bytes())
        except EtcdError as error:
            self._fail(stream, error)
            return

        def fail(error: EtcdError) -> None:
            chunk.close()
            self._on_event_loop(partial(self._fail, stream, error))

        def job() -> None:
            with fault_guard(self.method, fail, stream.user):
                queued_bytes = self._send_chunk(stream, pieces, chunk.run())
                self._on_event_loop(partial(self._guarded, self._chunk_sent, stream, pieces, queued_bytes))

        stream.reading, stream.drained, stream.progressed_at = chunk, False, self._clock()
        self._jobs.submit(stream.client, job, stream.call_ids, fail=fail)

    def _chunk_sent(self, stream: Stream, pieces: RangePieces, queued_bytes: int) -> None:
        """Continues or finishes a stream after the engine has accepted a chunk."""
        stream.reading, stream.has_sent = None, True
        if queued_bytes == CALL_ENDED or stream.call_id not in self._streams:
            self.closed(stream.call_id)  # No event follows if the client cancelled before the stream was registered.
            return
        if self.method == Method.RANGE_STREAM:
            self._jobs.clients.metrics.method(self.method).sent += 1
        if pieces.finished:
            self.end(stream.call_id)
            self.advance()
        elif queued_bytes < STREAM_QUEUE_HIGH_BYTES or stream.drained:
            self._read_next_chunk(stream, pieces)

    def drained(self, call_id: int) -> None:
        """Requests the next chunk after the engine has sent most of the stream's queue."""
        stream = self._streams.get(call_id)
        if stream is None:
            return
        if stream.reading:
            stream.drained = True
        elif stream.pieces is not None:
            self._read_next_chunk(stream, stream.pieces)

    def _caller(self, stream: Stream) -> tuple[int, str]:
        return int(self.method), stream.user

    def _ended_by_server(self, call_id: int, stream: Stream, error: EtcdError | None) -> None:
        send_status(self._transport, call_id, error)

    def _fail(self, stream: Stream, error: EtcdError) -> None:
        self.end(stream.call_id, error)

    def _unregister(self, call_id: int) -> Stream | None:
        self._served.pop(call_id, None)
        stream = super()._unregister(call_id)
        if stream is not None:
            stream.waiting_request = None
            if stream.reading is not None:
                stream.reading.cancel()
            if stream.pieces is not None:
                stream.pieces.unpin()
        return stream

    def _user_of(self, stream: Stream) -> str:
        raise NotImplementedError

    def _send_chunk(self, stream: Stream, pieces: RangePieces, message: bytes) -> int:
        """Passes a chunk to the engine on a worker thread. Returns the number of bytes queued for the call."""
        raise NotImplementedError


class RangeStreams(RangeSender):
    """The open RangeStream calls, by call ID."""

    method, queue_name, slots = Method.RANGE_STREAM, "reads", MAX_RANGE_STREAMS

    def __init__(
        self,
        store: Store,
        transport: ChunkTransport,
        workers: Workers,
        jobs: ClientJobs,
        memory: MemoryBudget,
        max_request_bytes: int,
        clock: Callable[[], float],
        reads: Reads,
        limit_rate: LimitRate,
    ) -> None:
        super().__init__(store, transport, workers, jobs, memory, max_request_bytes, clock)
        self._reads = reads
        self._limit_rate = limit_rate

    def open(self, call_id: int, needs_leader: bool, token: bytes = b"") -> None:
        """Registers a stream that a client has opened, unless there are too many. The request arrives later."""
        accounts, clients = self._store.accounts, self._jobs.clients
        client = clients.of(call_id, accounts.sessions.user_of(token) if accounts.enabled else "")
        if not self._evict_if_full(self._streams, MAX_OPEN_STREAMS):
            own = sum(other.client == client for other in self._streams.values())
            if not clients.admits(client, 1, own, len(self._streams), MAX_OPEN_STREAMS):
                send_status(self._transport, call_id, TOO_MANY_REQUESTS)
                return
        self._register(call_id, Stream(call_id, client, self._clock(), token), needs_leader)

    def receive(self, call_id: int, message: bytes, now: float) -> None:
        """Handles the client's request. Any further messages on the stream are ignored."""
        stream = self._streams.get(call_id)
        if stream is None or stream.has_request:
            return
        stream.has_request = True
        self._jobs.clients.metrics.method(Method.RANGE_STREAM).received += 1
        try:
            if self._limit_rate(stream.user, Method.RANGE_STREAM, call_id, message):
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
            self._enqueue(stream, request, None)
        else:
            self._reads.add(partial(self._guarded, self._enqueue, stream, request), now, len(message), stream.client)

    def half_closed(self, call_id: int) -> None:
        """Handles a half-close by the client, which is an error if it has not sent a request."""
        stream = self._streams.get(call_id)
        if stream is not None and not stream.has_request:
            self.end(call_id, MALFORMED_REQUEST)

    def _user_of(self, stream: Stream) -> str:
        return user_for_key_access(self._store.accounts, stream.token)

    def _send_chunk(self, stream: Stream, pieces: RangePieces, message: bytes) -> int:
        return self._transport.stream_send([(stream.call_id, message)])[0]
