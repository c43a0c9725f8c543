"""Encodes a range of any size in pieces, at one revision: for RangeStream, and for a response that is sent in parts.

A worker reads each piece. Between pieces no transaction is open, however slowly the client reads. If a stream's
revision is compacted in the meantime, the next piece fails with the compaction error, as in etcd.

A piece exceeds its size by at most one record. As in etcd, the first piece has at most ten keys, so that the client can
start early. `more` and `count` are in the last piece, and so is a stream's header. A response in parts begins with its
header, because the JSON gateway requires adjacent records.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from copy import copy

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.encoding import varint
from raftkv_node.store.mvcc.cursor import Cursor, View
from raftkv_node.store.mvcc.pins import Pins
from raftkv_node.store.ranges import UNLIMITED, ResponseBuilder, interval_end

FIRST_KEYS = 10
READ_PER_PIECE = 8
"""A piece also ends after this multiple of its size has been read. This bounds `keys_only` reads of large records."""


class RangePieces:
    """A range that is read in pieces. Created by `Store.open_range`, and used by one thread at a time."""

    def __init__(
        self,
        request: rpc_pb2.RangeRequest,
        header: bytes,
        revision: int,
        total: int | None,
        drops_total: int,
        pins: Pins | None,
    ) -> None:
        """With `pins`, the pieces concatenate to one RangeResponse, which a compaction must not interrupt."""
        self._request = request
        self._header = header
        self._is_stream = pins is None
        end = interval_end(request.range_end, request.key)
        self._cursor = Cursor(request.key, end, revision, max(request.limit, 0), total, values=not request.keys_only)
        self.drops_total = drops_total
        self.response_bytes = 0
        """If the pieces form one RangeResponse, its length. Reading the first piece reads all to compute it."""
        self.revision = revision
        self.finished = False
        """Whether the last piece was read."""
        self.pins = pins
        """The pins that protect `revision` between pieces, if any. Only the event loop thread uses this."""
        if pins is not None:
            pins.add(revision)

    def unpin(self) -> None:
        """Lets compaction remove the revision. May be called more than once."""
        if self.pins is not None:
            self.pins.release(self.revision)
            self.pins = None

    def read(self, view: View, piece_bytes: int) -> bytes:
        """Returns the next encoded piece. `revision` must be pinned (`Store.start_piece`)."""
        parts, self.finished = self._next_parts(self._cursor, view, piece_bytes)
        size_bytes = sum(map(len, parts))
        if self._is_stream:
            return b"".join((b"\x0a", varint(size_bytes), *parts))
        if not self.response_bytes:
            parts.insert(0, self._header)
            self.response_bytes, trial, is_last = len(self._header) + size_bytes, copy(self._cursor), self.finished
            while not is_last:
                later, is_last = self._next_parts(trial, view, piece_bytes)
                self.response_bytes += sum(map(len, later))
        return b"".join(parts)

    def _next_parts(self, cursor: Cursor, view: View, piece_bytes: int) -> tuple[list[bytes], bool]:
        """Returns the parts of the cursor's next piece, and whether it is the last."""
        piece = ResponseBuilder(self._request, in_key_order=True)
        if not self._request.count_only:
            rounds, max_keys = (READ_PER_PIECE, UNLIMITED) if cursor.keys_read else (1, FIRST_KEYS)
            for _ in range(rounds):
                cursor.read(view, piece.add, piece_bytes - piece.record_bytes, max_keys)
            if not cursor.finished:
                return piece.parts, False
        return piece.finish(self._header if self._is_stream else b"", cursor.count(view)), True
