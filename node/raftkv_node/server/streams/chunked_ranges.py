"""Sends a Range response in parts, if it is too large to build in memory or too much response data is unread.

The response is still one message. Its length is computed first, and each part is read once the client has consumed the
previous one. Any number of clients can thus request any amount of data, at the cost of reading it twice.

A response pins its revision, so a compaction does not interrupt it. The pin delays the purge of the history, and is
therefore released if the client stalls or is very slow. The response then fails if its revision is compacted.
"""

from __future__ import annotations

from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.fairness.batch import CurrentUser
from raftkv_node.server.fairness.clients import MEMORY
from raftkv_node.server.streams.range_streams import STALL_SECONDS, RangeSender, Stream
from raftkv_node.server.streams.watches import MAX_MESSAGE_BYTES
from raftkv_node.store.errors import RESOURCE_EXHAUSTED, EtcdError
from raftkv_node.store.ranges import needs_all
from raftkv_node.store.reads.range_stream import RangePieces

MAX_CHUNKED_RESPONSES = 64
"""Number of responses that are sent in parts concurrently. Further ones wait, except that a client without a slot may
take one of the `RESERVED_STREAMS`."""
MAX_PIN_SECONDS = 300.0
"""Maximum time for which a response pins its revision, even if its client keeps reading."""
TOO_LARGE = EtcdError(RESOURCE_EXHAUSTED, "raftkv: the response exceeds the maximum gRPC message size; set a limit")


class ChunkedRanges(RangeSender):
    """The Range calls whose responses are sent in parts."""

    method, queue_name, slots = Method.RANGE, MEMORY, MAX_CHUNKED_RESPONSES

    def add(
        self, call_id: int, request: rpc_pb2.RangeRequest, user: str = "", current_user_of: CurrentUser = None
    ) -> bool:
        """Answers a call in parts, from the state at which it gets a slot. Returns False if that is impossible."""
        if call_id < 0 or needs_all(request):
            return False
        stream = Stream(call_id, self._jobs.clients.of(call_id, user), self._clock())
        stream.current_user_of = current_user_of
        self._register(call_id, stream, needs_leader=False)
        self._enqueue(stream, request, None)
        if call_id in self._served:  # Otherwise the queue counts it.
            self._jobs.clients.count_delayed(stream.client, MEMORY)
        return True

    def advance(self) -> None:
        """Also releases the pins of slow responses."""
        now = self._clock()
        for stream in self._served.values():
            is_stalled = not stream.reading and now - stream.progressed_at >= STALL_SECONDS
            if stream.pieces is not None and (is_stalled or now - stream.started_at >= MAX_PIN_SECONDS):
                stream.pieces.unpin()
        super().advance()

    def _user_of(self, stream: Stream) -> str:
        return "" if stream.current_user_of is None else stream.current_user_of(stream.call_id)

    def _send_chunk(self, stream: Stream, pieces: RangePieces, message: bytes) -> int:
        if stream.has_sent:
            return self._transport.stream_send_part(stream.call_id, 0, message)
        if pieces.response_bytes > MAX_MESSAGE_BYTES:
            raise TOO_LARGE.fresh()
        self._transport.reply_in_parts(stream.call_id)
        return self._transport.stream_send_part(stream.call_id, pieces.response_bytes, message)
