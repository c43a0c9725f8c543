"""Range deletion, prepared invisibly in slices and then made visible at once.

A large deletion is a single revision, so later entries must wait for it, but other work need not. While its entry is
the next to be applied, the deletion is prepared between other work, and readers still see the previous revision.
Applying the entry then only updates a few numbers per index entry and runs bulk operations on the tables.

This is safe because nothing else changes the key space in the meantime. Entries are applied in order, and the
compaction sweep waits (`Store.background`). Only puts in the same entry can come first, and those are known in advance.
If the revision nevertheless differs from the expected one, the deletion is recomputed synchronously.
"""

from __future__ import annotations

from typing import Final, final

from google.protobuf.message import DecodeError

from raftkv_node.pb import rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.auth.checks import decode_caller, may_delete
from raftkv_node.store.encoding import (
    MAX_SUB_REVISION,
    RECORD_ID,
    RECORD_ID_BYTES,
    TOMBSTONE,
    simple_put,
    tombstone_records,
)
from raftkv_node.store.errors import CommandError, StoreError
from raftkv_node.store.mvcc.entry import Entry, History, appended
from raftkv_node.store.mvcc.state import Event, Mvcc
from raftkv_node.store.ranges import interval_end

PREPARED_KEYS: Final = 2000
"""Deletions of fewer keys than this are not prepared in advance."""
SLICE_KEYS: Final = 250
"""Keys prepared per slice, which takes a few tenths of a millisecond."""
COPIED_HISTORY_BYTES: Final = 100 * RECORD_ID_BYTES


@final
class Deletion:
    """The deletion of all live keys in a range, at revision `main` and starting at sub-revision `sub`."""

    __slots__ = (
        "_collects",
        "_end",
        "_entries",
        "_events",
        "_histories",
        "_leased",
        "_main",
        "_mvcc",
        "_next",
        "_record_bytes",
        "_records",
        "_sub",
        "_want_prev",
        "keys",
        "prev",
    )

    def __init__(self, mvcc: Mvcc, span: tuple[bytes, bytes | None], main: int, sub: int, want_prev: bool) -> None:
        self.keys: Final[list[bytes]] = []
        """The keys prepared so far."""
        self.prev: Final[list[bytes]] = []
        """The previous records of the keys, if they were requested."""
        self._mvcc = mvcc
        self._main = main
        self._collects = (mvcc.collect_events, mvcc.collect_prev)
        self._sub = sub
        self._want_prev = want_prev
        self._next: bytes | None = span[0]
        """The start key of the next slice, or None when preparation is complete."""
        self._end = span[1]
        self._entries: list[Entry] = []
        self._histories: list[History] = []
        """The new history of each entry. None marks a long history, which is extended in place instead of copied."""
        self._leased: list[bytes] = []
        """The keys that are attached to a lease."""
        self._records: dict[bytes, bytes] = {}
        self._record_bytes = 0
        self._events: list[Event] = []

    @property
    def is_current(self) -> bool:
        """Whether the store still collects the same watch data (events, previous records) as when this was created."""
        return self._collects == (self._mvcc.collect_events, self._mvcc.collect_prev)

    def is_applicable(self, want_prev: bool) -> bool:
        """Returns whether the deletion is fully prepared and can be applied as it is in the open revision."""
        mvcc = self._mvcc
        return (
            self._next is None
            and (mvcc.main, mvcc.sub) == (self._main, self._sub)
            and self.is_current
            and (self._want_prev or not want_prev)
        )

    def prepare_slice(self) -> bool:
        """Prepares one slice of keys. Returns whether preparation is complete.

        The caller must hold the store's lock. The records leave the cache at this point, so reads in the meantime get
        them from the backend.
        """
        mvcc, main = self._mvcc, self._main
        first = self._sub + len(self.keys)
        keys = self._next_keys()
        records = tombstone_records(keys, main)
        ids = [RECORD_ID.pack(main, i << 1 | TOMBSTONE) for i in range(first, first + len(keys))]
        self._records.update(zip(ids, records, strict=True))
        self._record_bytes += sum(map(len, records))
        collects, collects_prev = self._collects
        entries = [mvcc.index.entries[key] for key in keys]
        prev = [mvcc.record_of(entry) for entry in entries] if self._want_prev or (collects and collects_prev) else []
        if self._want_prev:
            self.prev.extend(prev)
        if collects:
            before = prev if collects_prev else [None] * len(keys)
            self._events += [
                Event(key, record, True, False, old) for key, record, old in zip(keys, records, before, strict=True)
            ]
        lease_of = mvcc.leases.lease_of
        if lease_of:
            self._leased += [key for key in keys if key in lease_of]
        for entry in entries:
            self._histories.append(_copied_history(entry))
            # Slightly early, but harmless: no sweep runs before the deletion is applied.
            mvcc.index.queue_for_compaction(entry)
            mvcc.cache.forget(entry)
        self._entries += entries
        return self._next is None

    def _next_keys(self) -> list[bytes]:
        """Returns the next slice of keys to delete. The lookup is sliced too, because the index may need sorting."""
        if self._next is None:
            return []
        keys = self._mvcc.index.live.slice(self._next, self._end, SLICE_KEYS + 1)
        self._next = keys.pop() if len(keys) > SLICE_KEYS else None
        self.keys.extend(keys)
        if self._sub + len(self.keys) > MAX_SUB_REVISION:
            raise StoreError(f"one revision cannot contain more than {MAX_SUB_REVISION} changes")
        return keys

    def apply(self) -> None:
        """Applies the prepared deletion in the open revision, which makes it visible."""
        mvcc, index = self._mvcc, self._mvcc.index
        if not self.is_applicable(self._want_prev):
            raise StoreError(f"internal error: the range deletion prepared for revision {self._main} is outdated")
        if not self.keys:
            return
        mvcc.sub += len(self.keys)
        mvcc.deletes_total += len(self.keys)
        for i, entry in enumerate(self._entries):
            history = self._histories[i]
            entry.history = appended(entry.history, entry.rid) if history is None else history
            entry.main, entry.sub, entry.create, entry.version = self._main, self._sub + i, 0, 0
            mvcc.cache.forget(entry)  # A read may have cached the record again since it was prepared.
        index.live.remove_run(self.keys)
        index.dead.add_run(self.keys)
        for key in self._leased:
            mvcc.leases.detach(key)
        chunk = mvcc.chunk
        if chunk.records:
            chunk.records.update(self._records)
        else:
            chunk.records = self._records
        chunk.record_bytes += self._record_bytes
        mvcc.add_events(self._events)


def _copied_history(entry: Entry) -> History:
    """Returns a copy of the entry's history with its newest record id appended, or None if the history is long."""
    history = entry.history
    if history is None:
        return entry.rid
    return appended(bytes(history), entry.rid) if len(history) <= COPIED_HISTORY_BYTES else None


def plan_deletion(mvcc: Mvcc, data: bytes, want_results: bool) -> Deletion | None:
    """Returns a `Deletion` to prepare for the first DeleteRange in the next entry, or None if it does not qualify.

    It qualifies if it covers at least `PREPARED_KEYS` keys and its revision is predictable. That is the case if it is
    preceded only by plain puts of keys outside its range.
    """
    try:
        batch = commands.decode_batch(data)
        i = batch.kinds.find(commands.DELETE_RANGE)
        request = rpc_pb2.DeleteRangeRequest.FromString(batch.payloads[i]) if i >= 0 else None
    except (CommandError, DecodeError):
        return None  # The error is reported when the entry is applied.
    if request is None or not request.range_end:
        return None
    key, end = request.key, interval_end(request.range_end, request.key)
    if mvcc.index.live.count(key, end) < PREPARED_KEYS:
        return None
    caller, puts = None, 0
    for payload, kind in zip(batch.payloads[:i], batch.kinds, strict=False):
        if kind == commands.CALLER:
            caller = decode_caller(payload)
            continue
        put_end = simple_put(payload) if kind == commands.PUT else 0
        if not put_end:
            return None
        put = payload[2:put_end]
        if put >= key and (end is None or put < end):
            return None
        puts += 1
    if mvcc.accounts.enabled and not may_delete(mvcc.accounts, caller, request):
        return None
    return Deletion(mvcc, (key, end), mvcc.revision + 1 + puts, 0, want_results and request.prev_kv)
