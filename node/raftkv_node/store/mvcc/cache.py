"""The value cache, which keeps the newest records of keys in memory and evicts in insertion order.

Cached records are stored in their keys' index entries. The cache starts small and grows with each miss, up to its
limit. A member thus keeps values that are read or rewritten, and does not fill its memory with values that are written
only once. Small records grow it further without a miss, because a miss costs the same CPU time for any size, while a
small record takes about as much memory as its index entry.

A full cache admits a record on its second miss within a window. A list that reads each key once therefore evicts none
of the records that upcoming writes need.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import mypyc_attr

from raftkv_node.store.encoding import record_key
from raftkv_node.store.mvcc.entry import Entry

RECORD_OVERHEAD_BYTES: Final = 50
"""Memory cost of a cached record beyond its data: the object header, alignment, and its queue slot."""
INITIAL_CAPACITY_BYTES: Final = 8 << 20
"""The initial capacity, before any miss has grown the cache."""
SMALL_RECORD_BYTES: Final = 512
SMALL_RECORDS_CAPACITY_BYTES: Final = 48 << 20
"""The capacity up to which new records of at most `SMALL_RECORD_BYTES` grow a full cache."""
MISS_WINDOW_KEYS: Final = 1 << 16
"""Maximum keys whose first miss is remembered. The window also ends once their records would fill half of the cache."""
CARRIED_SHARE: Final = 4
"""One in this many misses is carried into the next window. Keys that are read in a longer cycle would otherwise never
be admitted."""
MAX_OFFERED_RECORDS: Final = 256
"""A full cache ignores the further misses of one slice, which would slow down a long list."""
MAX_EXCESS_BYTES: Final = 1 << 20
"""Reads add no record while the cache exceeds its limit by this much. The event loop must evict first."""
PAST_SHARE: Final = 128
"""Each of the two generations of past records may hold one part in this many of the cache's limit."""
PAST_OVERHEAD_BYTES: Final = 150
"""Memory cost of a past record beyond its data, including its id."""
_SPARE_SLOTS: Final = 1024
_SCANNED_PER_NEW: Final = 4


@final
@mypyc_attr(acyclic=True)
class ValueCache:
    """A FIFO cache of each key's newest record, and of a few past records that were read recently.

    Callers that change it must hold `Mvcc.lock`. Only the apply thread removes a key's newest record.
    """

    __slots__ = (
        "_first",
        "_missed",
        "_missed_bytes",
        "_new",
        "_older_past",
        "_past",
        "_past_bytes",
        "capacity_bytes",
        "evicted",
        "is_suspect",
        "limit_bytes",
        "queue",
        "records",
        "used_bytes",
    )

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.capacity_bytes = min(INITIAL_CAPACITY_BYTES, limit_bytes)
        """The current capacity, which grows towards `limit_bytes`."""
        self.used_bytes = 0
        self.records = 0
        self.evicted = False
        """Whether a record was ever evicted. Until then, the newest record of every live key is cached."""
        self.is_suspect = False
        """Whether an exception has interrupted `offer`. The next `evict` then drops all records."""
        self.queue: Final[list[Entry]] = []
        """Entries in insertion order from `_first` on, without duplicates. An entry whose record was removed keeps its
        slot for a while."""
        self._first = 0
        self._new = 0
        """The number of entries queued since the last `evict`."""
        self._missed: dict[bytes, None] = {}
        """The keys that the full cache has declined in the current window."""
        self._missed_bytes = 0
        self._past: dict[bytes, bytes] = {}
        """Overwritten records by id. Once full, this generation replaces `_older_past`."""
        self._older_past: dict[bytes, bytes] = {}
        self._past_bytes = 0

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
        if entry.record is None and (entry.version > 1 or self._grows_for_new(record)):
            self._grow(record)
        self.keep(entry, record)

    def _grows_for_new(self, record: bytes) -> bool:
        return (
            self.capacity_bytes < SMALL_RECORDS_CAPACITY_BYTES
            and len(record) <= SMALL_RECORD_BYTES
            and self.used_bytes + len(record) + RECORD_OVERHEAD_BYTES > self.capacity_bytes
        )

    def _grow(self, record: bytes) -> None:
        self.capacity_bytes = min(self.capacity_bytes + len(record) + RECORD_OVERHEAD_BYTES, self.limit_bytes)

    def has_space(self, record: bytes) -> bool:
        """Returns whether `record` can be added without exceeding `limit_bytes`."""
        return self.used_bytes + len(record) + RECORD_OVERHEAD_BYTES <= self.limit_bytes

    def refill(self, entry: Entry, record: bytes) -> None:
        """Handles a read miss on a live key: grows the cache, and adds the record if it fits or was missed before."""
        if entry.record is None:
            self._grow(record)
            if self.has_space(record) or self._admits(entry.key, len(record) + RECORD_OVERHEAD_BYTES):
                self.keep(entry, record)

    def _admits(self, key: bytes, size_bytes: int) -> bool:
        """Records a miss of the full cache, and returns whether the record may displace others."""
        window_bytes = self.limit_bytes // 2
        if size_bytes > window_bytes:
            return False
        if key in self._missed:
            return self.used_bytes < self.limit_bytes + MAX_EXCESS_BYTES
        if self._missed_bytes + size_bytes > window_bytes or len(self._missed) >= MISS_WINDOW_KEYS:
            self._missed = dict.fromkeys(list(self._missed)[1::CARRIED_SHARE])
            self._missed_bytes //= CARRIED_SHARE
        self._missed[key] = None
        self._missed_bytes += size_bytes
        return False

    def offer(self, entries: dict[bytes, Entry], rids: list[bytes], records: list[bytes]) -> None:
        """Handles the misses of a read. The records must be verified (D19), and must not be tombstones."""
        try:
            self._offer(entries, rids, records)
        except Exception:
            self.is_suspect = True
            raise

    def _offer(self, entries: dict[bytes, Entry], rids: list[bytes], records: list[bytes]) -> None:
        for i, record in enumerate(records):
            if i >= MAX_OFFERED_RECORDS and not self.has_space(record):
                return
            entry = entries.get(record_key(record))
            if entry is not None and entry.is_newest(rids[i]):
                self.refill(entry, record)
            else:
                self._keep_past(rids[i], record)

    def _keep_past(self, rid: bytes, record: bytes) -> None:
        size_bytes, generation_bytes = len(record) + PAST_OVERHEAD_BYTES, self.limit_bytes // PAST_SHARE
        if size_bytes > generation_bytes or rid in self._past:
            return
        if self._past_bytes + size_bytes > generation_bytes:
            self._older_past, self._past, self._past_bytes = self._past, {}, 0
        self._past[rid] = record
        self._past_bytes += size_bytes

    def past(self, rid: bytes) -> bytes | None:
        """Returns an overwritten record if it is cached. It may have been compacted, so take `rid` from the index."""
        return self._past.get(rid) or self._older_past.get(rid)

    def forget(self, entry: Entry) -> None:
        """Removes the entry's record from the cache, if it is cached."""
        old = entry.record
        if old is not None:
            entry.record = None
            self.records -= 1
            self.used_bytes -= len(old) + RECORD_OVERHEAD_BYTES

    def evict(self) -> None:
        """Evicts the oldest records until the cache fits its current capacity, and trims the queue."""
        if self.is_suspect:
            self._drop_all()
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

    def _drop_all(self) -> None:
        for entry in self.queue:
            entry.record, entry.queued = None, False
        self.queue.clear()
        self._missed, self._past, self._older_past = {}, {}, {}
        self._first = self.records = self.used_bytes = self._missed_bytes = self._past_bytes = 0
        self.evicted, self.is_suspect = True, False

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
