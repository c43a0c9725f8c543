"""The multi-version state machine: current revision, index, value cache, and the chunk that is being filled.

`Mvcc` knows how one key changes; what a request means (checks, responses, transactions) is told in `apply` and
`txn`. One revision is open at a time: `begin` names it, each change takes the next sub-revision, `end` closes it
and hands its events to whoever watches.  A revision without a change is not consumed.
"""

from __future__ import annotations

import threading
from typing import Final, final

from mypy_extensions import mypyc_attr

from .accounts import Accounts
from .backend import Backend
from .cache import ValueCache
from .chunk import Chunk
from .encoding import (
    MAX_SUB_REVISION,
    RECORD_ID,
    RECORD_ID_BYTES,
    is_tombstone,
    record,
    record_key,
    record_lease,
    record_numbers,
    tombstone_record,
    varint,
)
from .entry import Entry
from .errors import StoreError
from .freeing import Lifetime, free_after
from .index import Index
from .keyorder import MERGE_THRESHOLD_KEYS
from .leases import Leases
from .totals import Totals

_pack_id: Final = RECORD_ID.pack


@final
@mypyc_attr(acyclic=True)
class Event:
    """One change of one key, as watchers need it."""

    __slots__ = ("created", "deleted", "key", "prev", "record")

    def __init__(self, key: bytes, record: bytes, deleted: bool, created: bool, prev: bytes | None) -> None:
        self.key: Final = key
        self.record: Final = record
        """The encoded `mvccpb.KeyValue`; of a deletion: key and revision only."""
        self.deleted: Final = deleted
        self.created: Final = created
        self.prev: Final = prev
        """The record before the change; `None` when there was none or nobody asked (see `Mvcc.collect_prev`)."""

    def _said(self) -> tuple[object, ...]:
        return self.key, self.record, self.deleted, self.created, self.prev

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Event) and self._said() == other._said()

    def __hash__(self) -> int:
        return hash(self.record)


RevisionEvents = tuple[int, list[Event]]


SLOWLY_FREED_KEYS = 20_000
"""A state of so many keys is not freed at once."""


class Mvcc:
    """See the module's text.  Changed by one thread; `lock` excludes workers, which read and bring records back."""

    def __init__(self, backend: Backend, value_cache_bytes: int) -> None:
        self.backend = backend
        self.index = Index()
        self.revision = 1
        self.compact_revision = -1
        self.lock = threading.Lock()
        self.cache = ValueCache(value_cache_bytes)
        self.no_chunk = Chunk(0, 0, 2)
        """Stands where no entry is being applied: empty for ever."""
        self.chunk = self.no_chunk
        self.main = 2
        self.sub = 0
        self.collect_events = False
        self.collect_prev = False
        self.events: list[RevisionEvents] = []
        self._open_events: list[Event] = []
        self.puts_total = 0
        self.deletes_total = 0
        self.delete_ranges_total = 0
        self.cache_misses_total = 0
        """Values that had to be read from LMDB by the thread that applies."""
        self.fetched: dict[bytes, bytes] = {}
        """Records by id that were read ahead for the entry being applied (see `ahead`)."""
        self.leases = Leases()
        self._lease_of = self.leases.lease_of
        self.accounts = Accounts()
        self.totals = Totals()
        self._lifetime = Lifetime()

    def retire(self, sweep: list[Entry]) -> None:
        """Another state takes this one's place; readers may go on in it. What was large in it is taken apart when the
        last of them has let go, by a thread of its own and in small steps: to free millions of keys at once would stop
        all threads for as long as that takes. `sweep`: what a compaction has yet to look at.
        """
        index = self.index
        if len(index.entries) >= SLOWLY_FREED_KEYS:
            tables = (index.entries, self._lease_of)
            free_after(self._lifetime, tables, (index.live, index.dead), (index.versioned, self.cache.queue, sweep))

    # One revision.

    def begin(self) -> None:
        """Opens the next revision."""
        self.main = self.revision + 1
        self.sub = 0

    def end(self) -> int:
        """Closes the open revision, consuming it if anything changed; returns the current revision."""
        if self.sub:
            self.sub = 0
            self.revision = self.main
            if self._open_events:
                self.events.append((self.main, self._open_events))
                self._open_events = []
        return self.revision

    @property
    def read_revision(self) -> int:
        """The revision that a read inside the open revision sees."""
        return self.main if self.sub else self.revision

    def _next_sub(self) -> int:
        sub = self.sub
        if sub > MAX_SUB_REVISION:
            raise StoreError("more changes in one revision than the format can number")
        self.sub = sub + 1
        return sub

    def put(self, key: bytes, value: bytes, lease: int) -> None:
        """Writes a key in the open revision."""
        entry = self.index.put(key, self.main, self._next_sub())
        data = record(key, entry.create, self.main, entry.version, value=value, lease=lease)
        self._show(entry, data)
        self._write(entry.rid, data)
        if lease:
            self.leases.attach(entry.key, lease)
        elif self._lease_of:
            self.leases.detach(key)
        self.puts_total += 1

    def put_alone(self, key: bytes, head: bytes, tail: bytes, lease: int = 0) -> bytes:
        """A whole revision for one put; returns the encoded revision.  `head` is the key as the first field of its
        record, `tail` the length and the value, which is not empty.

        The same as `begin`, `put`, `end`, without the detours: nearly every write goes this way.
        """
        main = self.revision + 1
        encoded = varint(main)
        entry = self.index.put(key, main, 0)
        if lease:
            tail += b"\x30" + varint(lease)
            self.leases.attach(entry.key, lease)
        elif self._lease_of:
            self.leases.detach(key)
        created = entry.version == 1
        if created:
            data = b"".join((head, b"\x10", encoded, b"\x18", encoded, b"\x20\x01\x2a", tail))
        else:
            create, version = varint(entry.create), varint(entry.version)
            data = b"".join((head, b"\x10", create, b"\x18", encoded, b"\x20", version, b"\x2a", tail))
        self.puts_total += 1
        if self.collect_events:
            self.events.append((main, [self._event(entry, data)]))
        self.cache.written(entry, data)
        self._write(_pack_id(main, 0), data)
        self.revision = main
        return encoded

    def _write(self, rid: bytes, data: bytes) -> None:
        chunk = self.chunk
        chunk.records[rid] = data
        chunk.record_bytes += len(data)

    def _show(self, entry: Entry, data: bytes) -> None:
        """A live record is the newest of its key."""
        if self.collect_events:
            self._open_events.append(self._event(entry, data))
        self.cache.written(entry, data)

    def _event(self, entry: Entry, data: bytes) -> Event:
        """Of a put that the index knows already, and the cache not yet."""
        created, prev, history = entry.version == 1, None, entry.history
        if self.collect_prev and not created:
            prev = entry.record
            if prev is None and history is not None:
                prev = self.read(bytes(history[-RECORD_ID_BYTES:]))
        return Event(entry.key, data, False, created, prev)

    def take(self, rid: bytes, data: bytes) -> int:
        """What another cluster has made of a key, in the open revision; the lease that it lives by from now on. A chunk
        has the record already.
        """
        self.sub += 1
        if is_tombstone(rid):
            key = record_key(data)
            if self.collect_events:
                prev = self.newest(key) if self.collect_prev else None
                self._open_events.append(Event(key, data, True, False, prev))
            self.cache.forget(self.index.take(key, rid, 0, 0))
            self.leases.detach(key)
            self.deletes_total += 1
            return 0
        key, create, _, version = record_numbers(data)
        self._show(self.index.take(key, rid, create, version), data)
        self.leases.detach(key)
        self.puts_total += 1
        return record_lease(data)

    def delete(self, key: bytes) -> None:
        """Deletes a live key in the open revision.  (Many at a time: see `deletion`.)"""
        entry, sub = self.index.entries[key], self._next_sub()
        data = tombstone_record(key, self.main)
        if self.collect_events:
            prev = self.record_of(entry) if self.collect_prev else None
            self._open_events.append(Event(key, data, True, False, prev))
        self.index.delete(entry, self.main, sub)
        self.cache.forget(entry)
        if self._lease_of:
            self.leases.detach(key)
        self._write(entry.rid, data)
        self.deletes_total += 1

    def drop(self, key: bytes) -> list[bytes]:
        """Forgets a key as if it had never been, if there is such a one; the ids of its records."""
        entry = self.index.entries.get(key)
        if entry is None:
            return []
        self.cache.forget(entry)
        self.leases.detach(key)
        return self.index.drop(entry)

    def add_events(self, events: list[Event]) -> None:
        """Changes of the open revision that watchers are to be told."""
        self._open_events += events

    def settle(self) -> None:
        """After a batch: the cache is brought back into its room, and many new keys into order."""
        self.cache.evict()
        for order in (self.index.live, self.index.dead):
            if len(order.fresh) >= MERGE_THRESHOLD_KEYS:
                order.merge()

    def restore(self, rid: bytes, data: bytes) -> Entry:
        """Takes in the next record while the store is opened.  `ValueError` or `IndexError` when it is none."""
        if is_tombstone(rid):
            entry = self.index.restore(record_key(data), rid, 0, 0)
            self.cache.forget(entry)
            return entry
        key, create, mod, version = record_numbers(data)
        entry = self.index.restore(key, rid, create, version)
        if mod != entry.main or not version:
            raise ValueError("revision and content differ")
        self.cache.keep(entry, data)
        self.cache.evict()
        return entry

    # Reading, by the thread that applies.

    def newest(self, key: bytes) -> bytes | None:
        """The current record of a key, or `None`."""
        entry = self.index.entries.get(key)
        if entry is None or not entry.version:
            return None
        found = self.record_of(entry)
        self.cache.bring_back(entry, found)
        return found

    def record_of(self, entry: Entry) -> bytes:
        """The current record of a live key."""
        found = entry.record
        return self.read(entry.rid) if found is None else found

    def read(self, rid: bytes) -> bytes:
        """A record by id: from the chunk being filled, what was fetched ahead, the queue or LMDB.

        `StoreError` when it is not there.
        """
        found = self.chunk.records.get(rid) or self.fetched.get(rid)
        if found is None:
            found = self.backend.read(rid)
            self.cache_misses_total += 1
            if found is None:
                raise StoreError(f"record {rid.hex()} stands in the index but not in the backend")
        return found

    def hot(self, key: bytes, rid: bytes) -> bytes | None:
        """A record if it is in memory and newest; needs `lock` in a worker."""
        entry = self.index.entries.get(key)
        return None if entry is None or entry.record is None or not entry.is_newest(rid) else entry.record

    def bring_back(self, rids: list[bytes], records: list[bytes]) -> None:
        """Records of keys that lived, read from the backend: those that are still the newest come into the cache.
        Needs `lock` in a worker."""
        cache, entries = self.cache, self.index.entries
        for at, data in enumerate(records):
            if not cache.has_space(data):
                return
            entry = entries.get(record_key(data))
            if entry is not None and entry.is_newest(rids[at]):
                cache.bring_back(entry, data)
