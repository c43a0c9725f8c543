"""Revisions that are too large to buffer for a watcher, for example a deletion of 100,000 keys with their values.

Only the record ids (24 bytes per event) and the piece boundaries are kept in memory. Each piece is read once the client
has received the previous one. Records are immutable, so the pieces add up to exactly the announced message length. If
compaction removes a record in the meantime, `HistoryCompacted` is raised.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv_node.store.encoding import RECORD_ID_BYTES, is_tombstone
from raftkv_node.store.mvcc.state import Event
from raftkv_node.store.watch.codec import Variant, encode_event

if TYPE_CHECKING:
    from raftkv_node.store.backend.database import Backend


class HistoryCompacted(Exception):
    """A record that was about to be read has been removed by compaction."""


class LargeRevision:
    """The events of one large revision for watchers with the same range and options, held as record ids in pieces."""

    __slots__ = ("_ends", "_ids", "_last", "_limit", "_open_bytes", "_variant", "events", "revision", "size_bytes")

    def __init__(self, revision: int, variant: Variant, piece_bytes: int) -> None:
        """Each piece holds at most `piece_bytes` of encoded events, or a single larger event."""
        self.revision = revision
        self.events = 0
        self.size_bytes = 0
        """The total encoded size of all events."""
        self._variant = variant
        self._limit = piece_bytes
        self._ids = bytearray()
        """Two ids per event: its record and the previous record. Its own id is repeated if no previous record is
        sent."""
        self._ends: list[int] = []
        """The cumulative event count at the end of each piece except the last."""
        self._open_bytes = 0
        self._last: tuple[int, list[bytes]] = -1, []
        """The most recently read piece. Other watchers of the same range often need the same piece next."""

    def add(self, rid: bytes, event: Event, before: bytes | None) -> None:
        """Appends an event unless the watchers' filters exclude it. `before` is the id of the previous record."""
        variant = self._variant
        if variant.no_delete if event.deleted else variant.no_put:
            return
        size = len(encode_event(event, variant.prev))
        if self._open_bytes and self._open_bytes + size > self._limit:
            self._ends.append(self.events)
            self._open_bytes = 0
        self._open_bytes += size
        self.size_bytes += size
        self.events += 1
        self._ids += rid
        self._ids += before if variant.prev and before is not None else rid

    @property
    def pieces(self) -> int:
        """The number of pieces."""
        return len(self._ends) + 1

    def piece(self, number: int, backend: Backend) -> list[bytes]:
        """Returns the encoded events of piece `number`, counted from 0. Safe on any thread."""
        last, data = self._last
        if last != number:
            data = self._read(number, backend)
            self._last = number, data
        return data

    def _read(self, number: int, backend: Backend) -> list[bytes]:
        bounds = [0, *self._ends, self.events]
        first, end = (2 * RECORD_ID_BYTES * i for i in bounds[number : number + 2])
        ids = [bytes(self._ids[i : i + RECORD_ID_BYTES]) for i in range(first, end, RECORD_ID_BYTES)]
        pairs = zip(ids, backend.reader.read_many(ids), strict=True)
        encoded = []
        for (rid, record), (before_id, before) in zip(pairs, pairs, strict=True):
            if record is None or before is None:
                raise HistoryCompacted
            prev = before if before_id != rid else None
            encoded.append(encode_event(Event(b"", record, is_tombstone(rid), False, prev), self._variant.prev))
        return encoded


class PieceJob:
    """A worker job that reads one piece of a large revision for one watcher."""

    def __init__(self, large: LargeRevision, number: int, prefix: bytes, fragment: bool, backend: Backend) -> None:
        """`prefix` is the encoded response header and watch id. With `fragment`, each piece is a separate response."""
        self._long = large
        self._number = number
        self._prefix = prefix
        self._fragment = fragment
        self._backend = backend

    def run(self) -> tuple[int, bytes]:
        """Returns (length of the response that starts with this piece, bytes of the piece).

        The length is 0 if the piece continues a response. Raises `HistoryCompacted` if a record was compacted.
        """
        large, number = self._long, self._number
        events = large.piece(number, self._backend)
        if self._fragment:
            more = b"\x38\x01" if number + 1 < large.pieces else b""
            response = b"".join((self._prefix, more, *events))
            return len(response), response
        if number:
            return 0, b"".join(events)
        return len(self._prefix) + large.size_bytes, b"".join((self._prefix, *events))
