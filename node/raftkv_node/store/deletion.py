"""Deleting keys: worked out a slice at a time while none of it shows, and then shown at once.

A deletion of very many keys is one revision, and what is applied behind it has to wait.  Nothing else has: while its
entry is the next one to be applied, it is worked out between other work, and readers see the revision before.  What is
left for its own turn are some numbers in each entry, and operations on whole tables.

That may be so because nothing else changes the key space meanwhile: entries are applied in order, and a compaction's
sweep waits (`Store.background`).  Only puts of the same entry may come first.  They are known; should it all the same
not be the revision that was expected, the deletion is worked out anew on the spot.
"""

from __future__ import annotations

from typing import Final, final

from google.protobuf.message import DecodeError

from raftkv_node.pb import rpc_pb2

from . import commands
from .encoding import MAX_SUB_REVISION, RECORD_ID, RECORD_ID_BYTES, TOMBSTONE, simple_put, tombstone_records
from .entry import Entry, History, longer
from .errors import CommandError, StoreError
from .mvcc import Event, Mvcc
from .permissions import decode_caller, may_delete
from .ranges import interval_end

PREPARED_KEYS: Final = 2000
"""A deletion of fewer is not worked out beforehand."""
SLICE_KEYS: Final = 250
"""What is worked out in one go: some tenths of a millisecond."""
COPIED_HISTORY_BYTES: Final = 100 * RECORD_ID_BYTES


@final
class Deletion:
    """Of all keys that live in an interval, at revision `main` from sub-revision `sub` on."""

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
        """Those that are worked out."""
        self.prev: Final[list[bytes]] = []
        """The records that the keys had, if they are wanted."""
        self._mvcc = mvcc
        self._main = main
        self._collects = (mvcc.collect_events, mvcc.collect_prev)
        self._sub = sub
        self._want_prev = want_prev
        self._next: bytes | None = span[0]
        """Where the next slice begins; `None`: all is worked out."""
        self._end = span[1]
        self._entries: list[Entry] = []
        self._histories: list[History] = []
        """What theirs will be; `None` for long ones, which are not copied but grow where they are."""
        self._leased: list[bytes] = []
        """Keys that live by leases."""
        self._records: dict[bytes, bytes] = {}
        self._record_bytes = 0
        self._events: list[Event] = []

    @property
    def is_current(self) -> bool:
        """Whether watchers still want to know what was looked for."""
        return self._collects == (self._mvcc.collect_events, self._mvcc.collect_prev)

    def fits(self, want_prev: bool) -> bool:
        """Whether it can be shown in the revision that is open."""
        mvcc = self._mvcc
        return (
            self._next is None
            and (mvcc.main, mvcc.sub) == (self._main, self._sub)
            and self.is_current
            and (self._want_prev or not want_prev)
        )

    def work(self) -> bool:
        """Works out a slice; whether all is.  Needs the lock: what is to go leaves the cache already, and whoever reads
        it meanwhile gets it from the backend.
        """
        mvcc, main = self._mvcc, self._main
        first = self._sub + len(self.keys)
        keys = self._next_keys()
        records = tombstone_records(keys, main)
        ids = [RECORD_ID.pack(main, at << 1 | TOMBSTONE) for at in range(first, first + len(keys))]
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
            mvcc.index.await_compaction(entry)  # too early by a moment, in which nobody asks
            mvcc.cache.forget(entry)
        self._entries += entries
        return self._next is None

    def _next_keys(self) -> list[bytes]:
        """They are looked for a slice at a time, too: the index may have to sort them first."""
        if self._next is None:
            return []
        keys = self._mvcc.index.live.slice(self._next, self._end, SLICE_KEYS + 1)
        self._next = keys.pop() if len(keys) > SLICE_KEYS else None
        self.keys.extend(keys)
        if self._sub + len(self.keys) > MAX_SUB_REVISION:
            raise StoreError("more changes in one revision than the format can number")
        return keys

    def show(self) -> None:
        """The deletion takes place, in the open revision."""
        mvcc, index = self._mvcc, self._mvcc.index
        if not self.fits(self._want_prev):
            raise StoreError(f"a deletion that was worked out for revision {self._main} does not fit")
        if not self.keys:
            return
        mvcc.sub += len(self.keys)
        mvcc.deletes_total += len(self.keys)
        for at, entry in enumerate(self._entries):
            history = self._histories[at]
            entry.history = longer(entry.history, entry.rid) if history is None else history
            entry.main, entry.sub, entry.create, entry.version = self._main, self._sub + at, 0, 0
            mvcc.cache.forget(entry)  # a read may have brought its record back since it was worked on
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
    """With the record that is the newest now; `None` if that is long."""
    history = entry.history
    if history is None:
        return entry.rid
    return longer(bytes(history), entry.rid) if len(history) <= COPIED_HISTORY_BYTES else None


def foreseen(mvcc: Mvcc, data: bytes, want_results: bool) -> Deletion | None:
    """The first deletion in the entry that is applied next, if it is one of very many keys and it is known at which
    revision it will be: only plain puts of other keys come before it.
    """
    try:
        batch = commands.decode_batch(data)
        at = batch.kinds.find(commands.DELETE_RANGE)
        request = rpc_pb2.DeleteRangeRequest.FromString(batch.payloads[at]) if at >= 0 else None
    except (CommandError, DecodeError):
        return None  # applying it says so
    if request is None or not request.range_end:
        return None
    key, end = request.key, interval_end(request.range_end, request.key)
    if mvcc.index.live.count(key, end) < PREPARED_KEYS:
        return None
    caller, puts = None, 0
    for payload, kind in zip(batch.payloads[:at], batch.kinds, strict=False):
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
