"""Which newest records stay in memory: those that came last.  They stand in their keys' entries.

The cache begins small, and grows by what is missed in it, up to its limit.  So a member keeps what is read or written
again, and does not fill its memory with values that were written once.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import mypyc_attr

from .entry import Entry

RECORD_OVERHEAD_BYTES: Final = 50
"""What a cached record costs beside its bytes: the object's header, rounding, its place in the queue."""
FIRST_ROOM_BYTES: Final = 8 << 20
"""What is kept although nothing was ever missed."""
_SPARE_PLACES: Final = 1024
_TIDIED_PER_NEW: Final = 4


@final
@mypyc_attr(acyclic=True)
class ValueCache:
    """For whoever holds `Mvcc.lock`.  Only the thread that applies takes anything out."""

    __slots__ = ("_first", "_new", "evicted", "limit_bytes", "queue", "records", "room_bytes", "used_bytes")

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.room_bytes = min(FIRST_ROOM_BYTES, limit_bytes)
        """How much of the limit it has grown to."""
        self.used_bytes = 0
        self.records = 0
        self.evicted = False
        """Whether it has ever been too small: before, every newest record is in it."""
        self.queue: Final[list[Entry]] = []
        """From `_first` on in the order of their coming, each once.  Who was forgotten keeps its place for a while."""
        self._first = 0
        self._new = 0
        """Places that were taken since `evict`."""

    def keep(self, entry: Entry, record: bytes) -> None:
        """The key has a new record."""
        old = entry.record
        entry.record = record
        if old is not None:
            self.used_bytes += len(record) - len(old)
            return
        self.records += 1
        self.used_bytes += len(record) + RECORD_OVERHEAD_BYTES
        if not entry.queued:
            entry.queued = True
            self.queue.append(entry)
            self._new += 1

    def written(self, entry: Entry, record: bytes) -> None:
        """The same while the store serves.  A key that is written again has been missed, too: watchers want what
        it was before, and it would go in and out with every write."""
        if entry.record is None and entry.version > 1:
            self._grow(record)
        self.keep(entry, record)

    def _grow(self, record: bytes) -> None:
        self.room_bytes = min(self.room_bytes + len(record) + RECORD_OVERHEAD_BYTES, self.limit_bytes)

    def has_space(self, record: bytes) -> bool:
        """Whether the limit leaves space for it."""
        return self.used_bytes + len(record) + RECORD_OVERHEAD_BYTES <= self.limit_bytes

    def bring_back(self, entry: Entry, record: bytes) -> None:
        """The newest record of a live key was missed.  It never displaces another: one list of many keys would drive
        out all that writes are about to need."""
        if entry.record is None:
            self._grow(record)
            if self.has_space(record):
                self.keep(entry, record)

    def forget(self, entry: Entry) -> None:
        """Takes a key's record out, if it is in."""
        old = entry.record
        if old is not None:
            entry.record = None
            self.records -= 1
            self.used_bytes -= len(old) + RECORD_OVERHEAD_BYTES

    def evict(self) -> None:
        """Comes back into its room."""
        queue = self.queue
        while self.used_bytes > self.room_bytes:
            self.evicted = True
            entry = queue[self._first]
            self._first += 1
            entry.queued = False
            self.forget(entry)
        if len(queue) - self._first > 2 * self.records + _SPARE_PLACES:
            self._drop_forgotten(_SPARE_PLACES + _TIDIED_PER_NEW * self._new)
        self._new = 0
        if self._first > len(queue) // 16 + _SPARE_PLACES:
            # Often, and so a few at a time: each entry that is let go of is a miss of the processor's caches.
            del queue[: self._first]
            self._first = 0

    def _drop_forgotten(self, places: int) -> None:
        """Among so many of the first; the others go to the end.  Else the queue would hold on to the entries of all
        keys that ever came and went."""
        queue = self.queue
        for _ in range(min(places, len(queue) - self._first)):
            entry = queue[self._first]
            self._first += 1
            if entry.record is None:
                entry.queued = False
            else:
                queue.append(entry)
