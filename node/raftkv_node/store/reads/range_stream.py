"""RangeStream: reads a range of any size in pieces, at one revision.

A worker reads each piece, like any uncached read. Between pieces no revision is pinned and no transaction is open,
however slowly the client reads. If the stream's revision is compacted in the meantime, the next piece fails with the
compaction error, as in etcd. A Range must not fail that way, so its cursor keeps a pin (`RangeCursor.pins`).

A piece ends once its records reach `piece_bytes`, so it exceeds that size by at most one record. As in etcd, the first
piece has at most ten keys, so that the client can start early. The merged pieces equal the RangeResponse that Range
would return. The header, `more` and `count` are in the last piece.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from itertools import accumulate
from typing import TYPE_CHECKING

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.ranges import interval_end, range_piece, stream_piece, without_value
from raftkv_node.store.reads.views import SLICE_KEYS, PinnedView, look_up, read_uncached

if TYPE_CHECKING:
    from raftkv_node.store.mvcc.pins import Pins
    from raftkv_node.store.mvcc.state import Mvcc

FIRST_KEYS = 10
READ_PER_PIECE = 8
"""A piece also ends after this multiple of its size has been read. This bounds `keys_only` reads of large records."""


class RangeCursor:
    """The position of a piecewise read in its range. Created by `Store.open_range`, and used by one thread at a
    time."""

    __slots__ = (
        "_count_only",
        "_end",
        "_header",
        "_keys_only",
        "_limit",
        "_next",
        "_piece",
        "_sent",
        "_slice_keys",
        "_start",
        "_total",
        "finished",
        "pins",
        "revision",
    )

    def __init__(
        self,
        request: rpc_pb2.RangeRequest,
        revision: int,
        header: bytes,
        total: int | None,
        single_response: bool = False,
    ) -> None:
        """With `single_response`, the pieces concatenate to one RangeResponse instead of being stream messages."""
        self._piece = range_piece if single_response else stream_piece
        self._start: bytes = request.key
        self._next = self._start
        self._end = interval_end(request.range_end, request.key)
        self._limit = max(0, int(request.limit))
        self._keys_only = bool(request.keys_only)
        self._count_only = bool(request.count_only)
        self._header = header
        self._total = total
        self._slice_keys = FIRST_KEYS
        self._sent = 0
        self.revision = revision
        """The revision at which all pieces are read."""
        self.finished = False
        """Whether the last piece was read."""
        self.pins: Pins | None = None
        """The pins that protect `revision` between pieces, if any. Only the event loop thread uses this."""

    def unpin(self) -> None:
        """Lets compaction remove the cursor's revision. May be called more than once."""
        if self.pins is not None:
            self.pins.release(self.revision)
            self.pins = None

    def measure(self, mvcc: Mvcc, piece_bytes: int) -> int:
        """Reads all pieces to return their total size, then resets the cursor. `revision` must be pinned."""
        size = 0
        while not self.finished:
            size += len(self.read(mvcc, piece_bytes))
        self._next, self._sent, self._slice_keys, self.finished = self._start, 0, FIRST_KEYS, False
        return size

    def read(self, mvcc: Mvcc, piece_bytes: int) -> bytes:
        """Returns the next encoded piece. `revision` must be pinned (`Store.start_piece`)."""
        if self._count_only:
            return self._last(mvcc, [], exhausted=False)
        records: list[bytes] = []
        size_bytes = read_bytes = 0
        first = not self._sent
        while True:
            max_keys = FIRST_KEYS if first else 0
            taken, taken_bytes, exhausted = self._slice(mvcc, max_keys, piece_bytes - size_bytes)
            read_bytes += taken_bytes
            if self._keys_only:
                taken = list(map(without_value, taken))
                taken_bytes = sum(map(len, taken))
            records += taken
            size_bytes += taken_bytes
            self._sent += len(taken)
            if exhausted or self._sent in (self._limit or -1, self._total):
                return self._last(mvcc, records, exhausted=exhausted)
            if size_bytes >= piece_bytes or read_bytes >= READ_PER_PIECE * piece_bytes or (first and records):
                return self._piece(b"", records, more=False, total=0)
            time.sleep(0)  # Yield the GIL to other threads.

    def _slice(self, mvcc: Mvcc, max_keys: int, limit_bytes: int) -> tuple[list[bytes], int, bool]:
        """Reads the records of the next keys, up to `max_keys` (0 means no limit) and until they reach `limit_bytes`.

        One record is always allowed. Returns the records, their total size, and whether the range is exhausted.
        """
        requested = self._slice_keys
        with mvcc.lock:
            rows = look_up(mvcc, self._next, self._end, self.revision, requested)
        if self._limit:
            max_keys = min(max_keys or self._limit, self._limit - self._sent)
        if max_keys:
            rows = rows.cut(max_keys)
        records = rows.filled(read_uncached(mvcc, rows.missing, limit_bytes))
        ends = list(accumulate(map(len, records)))
        kept = min(bisect_left(ends, limit_bytes) + 1, len(records))
        del records[kept:]
        kept_all = kept == len(rows.keys)
        self._slice_keys = min(2 * requested, SLICE_KEYS) if kept_all else max(FIRST_KEYS, min(requested, kept))
        reached = rows.last if kept_all else rows.keys[kept - 1]
        if reached is not None:
            self._next = reached + b"\0"
        return records, ends[kept - 1] if kept else 0, reached is None

    def _last(self, mvcc: Mvcc, records: list[bytes], *, exhausted: bool) -> bytes:
        """Encodes the last piece, which carries the header and the key count of the whole range."""
        self.finished = True
        total = self._total
        if total is None:
            total = self._sent
            if not exhausted:
                total += PinnedView(mvcc, self.revision).count(self._next, self._end, self.revision)
        if 0 < self._sent < total:
            mvcc.totals.put(self._next, self._end, self.revision, total - self._sent)
        return self._piece(self._header, records, more=not self._count_only and self._sent < total, total=total)
