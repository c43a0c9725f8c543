"""The value cache, which keeps the newest records of keys in memory and evicts in insertion order.

Cached records are stored in their keys' index entries. The cache starts small and grows with each miss, up to its
limit. A member thus keeps values that are read or rewritten, and does not fill its memory with values that are written
only once.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import mypyc_attr

from raftkv_node.store.mvcc.entry import Entry

RECORD_OVERHEAD_BYTES: Final = 50
"""Memory cost of a cached record beyond its data: the object header, alignment, and its queue slot."""
INITIAL_CAPACITY_BYTES: Final = 8 << 20
"""The initial capacity, before any miss has grown the cache."""
_SPARE_SLOTS: Final = 1024
_SCANNED_PER_NEW: Final = 4


@final
@mypyc_attr(acyclic=True)
class ValueCache:
    """A FIFO cache of each key's newest record. Callers must hold `Mvcc.lock`. Only the apply thread removes
    records."""

    __slots__ = ("_first", "_new", "capacity_bytes", "evicted", "limit_bytes", "queue", "records", "used_bytes")

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.capacity_bytes = min(INITIAL_CAPACITY_BYTES, limit_bytes)
        """The current capacity, which grows towards `limit_bytes`."""
        self.used_bytes = 0
        self.records = 0
        self.evicted = False
        """Whether a record was ever evicted. Until then, the newest record of every live key is cached."""
        self.queue: Final[list[Entry]] = []
        """Entries in insertion order from `_first` on, without duplicates. An entry whose record was removed keeps its
        slot for a while."""
        self._first = 0
        self._new = 0
        """The number of entries queued since the last `evict`."""

    def keep(self, entry: Entry, record: bytes) -> None:
        """Caches `record` as the newest record of the entry's key."""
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
        """Caches a newly written record, and grows the cache if the key's previous record was not cached.

        Such an overwrite counts as a miss. Watchers need the previous value, and the key would otherwise enter and
        leave the cache on every write.
        """
        if entry.record is None and entry.version > 1:
            self._grow(record)
        self.keep(entry, record)

    def _grow(self, record: bytes) -> None:
        self.capacity_bytes = min(self.capacity_bytes + len(record) + RECORD_OVERHEAD_BYTES, self.limit_bytes)

    def has_space(self, record: bytes) -> bool:
        """Returns whether `record` can be added without exceeding `limit_bytes`."""
        return self.used_bytes + len(record) + RECORD_OVERHEAD_BYTES <= self.limit_bytes

    def refill(self, entry: Entry, record: bytes) -> None:
        """Handles a read miss on a live key: grows the cache and adds the record if it fits within the limit.

        The record never displaces another, because one large list request would otherwise evict all the records that
        upcoming writes need.
        """
        if entry.record is None:
            self._grow(record)
            if self.has_space(record):
                self.keep(entry, record)

    def forget(self, entry: Entry) -> None:
        """Removes the entry's record from the cache, if it is cached."""
        old = entry.record
        if old is not None:
            entry.record = None
            self.records -= 1
            self.used_bytes -= len(old) + RECORD_OVERHEAD_BYTES

    def evict(self) -> None:
        """Evicts the oldest records until the cache fits its current capacity, and trims the queue."""
        queue = self.queue
        while self.used_bytes > self.capacity_bytes:
            self.evicted = True
            entry = queue[self._first]
            self._first += 1
            entry.queued = False
            self.forget(entry)
        if len(queue) - self._first > 2 * self.records + _SPARE_SLOTS:
            self._drop_forgotten(_SPARE_SLOTS + _SCANNED_PER_NEW * self._new)
        self._new = 0
        if self._first > len(queue) // 16 + _SPARE_SLOTS:
            # Trim often and in small steps, because releasing each entry causes a CPU cache miss.
            del queue[: self._first]
            self._first = 0

    def _drop_forgotten(self, slots: int) -> None:
        """Drops entries without a cached record from the first `slots` queue slots, and requeues the others.

        Without this, the queue would keep the entries of all deleted keys alive.
        """
        queue = self.queue
        for _ in range(min(slots, len(queue) - self._first)):
            entry = queue[self._first]
            self._first += 1
            if entry.record is None:
                entry.queued = False
            else:
                queue.append(entry)
