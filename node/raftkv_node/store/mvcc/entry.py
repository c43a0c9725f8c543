"""The index entry, which holds all in-memory state of one key.

With a million keys, every table lookup in a write is a CPU cache miss, and these misses dominate the write's cost.
There is therefore only one table, and its entries are modified in place. When compiled, an entry takes 80 bytes and is
not tracked by the garbage collector. One more field would make it 96 bytes.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i16, i32, mypyc_attr

from raftkv_node.store.encoding import (
    RECORD_ID,
    RECORD_ID_BYTES,
    TOMBSTONE,
    is_tombstone,
    main_of,
    record,
    record_id,
    sub_of,
)

History = bytes | bytearray | None
"""Concatenated record ids, oldest first: `bytes` for a single id and `bytearray` for more. Ids sort bytewise, so they
can be bisected."""

LARGE_VALUE_BYTES: Final = (1 << 15) - 1
"""The largest length that `Entry.value_bytes` can hold."""

_N: Final = RECORD_ID_BYTES
_pack: Final = RECORD_ID.pack


def visible(ids: bytes | bytearray, revision: int, changes: int = 0) -> int:
    """Returns how many of the concatenated, sorted `ids` are at most `changes` changes past `revision`."""
    bound = record_id(revision + 1, changes)
    low, high = 0, len(ids) // _N
    while low < high:
        middle = (low + high) // 2
        if ids[middle * _N : middle * _N + _N] < bound:
            low = middle + 1
        else:
            high = middle
    return low


def appended(history: History, old: bytes) -> bytes | bytearray:
    """Returns `history` with the id `old` appended. A bytearray is extended in place."""
    if history is None:
        return old
    if isinstance(history, bytes):
        history = bytearray(history)
    history += old
    return history


@final
@mypyc_attr(acyclic=True)
class Entry:
    """The in-memory state of one key: its newest revision, the ids of older records, and its cached record, if any.

    Entries are modified in place, so workers must hold `Mvcc.lock` while they access one.
    """

    __slots__ = ("create", "history", "key", "main", "queued", "record", "sub", "value_bytes", "version", "versioned")

    def __init__(self, key: bytes, main: int, sub: int, create: int, version: int) -> None:
        self.key: Final = key
        self.main = main
        self.create = create
        self.version = version
        """The key's version. 0 means that the key is deleted and its newest record is a tombstone."""
        self.history: History = None
        self.record: bytes | None = None
        """The newest record, if the key is live and the record is in the `ValueCache`."""
        self.sub: i32 = sub
        self.value_bytes: i16 = 0
        """The length of the newest value, capped at `LARGE_VALUE_BYTES` to fit the entry's last two spare bytes.
        `Index.live_bytes` has the exact size."""
        self.queued = False
        """Whether the entry is in the queue of the `ValueCache`."""
        self.versioned = False
        """Whether the entry is queued for compaction, either in `Index.versioned` or in a running sweep."""

    @property
    def rid(self) -> bytes:
        """The id of the newest record."""
        return _pack(self.main, int(self.sub) << 1 | (0 if self.version else TOMBSTONE))

    def is_newest(self, rid: bytes) -> bool:
        """Returns whether `rid` is the id of the newest record."""
        return self.main == main_of(rid) and self.sub == sub_of(rid)

    def newest_at(self, revision: int, changes: int = 0) -> bytes | None:
        """Returns the id of the last record at or before `revision`, which may be a tombstone, or None.

        The first `changes` of the next revision are included.
        """
        if self.main <= revision or (self.main == revision + 1 and int(self.sub) < changes):
            return self.rid
        history = self.history
        if history is None:
            return None
        position = visible(history, revision, changes)
        return bytes(history[(position - 1) * _N : position * _N]) if position else None

    def at(self, revision: int, changes: int = 0) -> bytes | None:
        """Returns the id of the key's record at `revision`, or None if the key did not exist then."""
        rid = self.newest_at(revision, changes)
        return None if rid is None or is_tombstone(rid) else rid

    def ids_between(self, first: int, last: int, limit: int) -> list[bytes]:
        """Returns the ids of the key's first `limit` records from revision `first` to `last`, inclusive."""
        ids: list[bytes] = []
        history = self.history
        if history is not None and self.main >= first:
            start = visible(history, first - 1)
            part = bytes(history[start * _N : min(visible(history, last), start + limit) * _N])
            ids = [part[at : at + _N] for at in range(0, len(part), _N)]
        if first <= self.main <= last and len(ids) < limit:
            ids.append(self.rid)
        return ids

    def without_value(self, lease_of: dict[bytes, int]) -> bytes:
        """Encodes the newest record of a live key with every field except the value, without reading it."""
        lease = lease_of.get(self.key, 0) if lease_of else 0
        return record(self.key, self.create, self.main, self.version, value=b"", lease=lease)

    def older_ids(self) -> bytes:
        """Returns the concatenated ids of all records except the newest."""
        history = self.history
        return b"" if history is None else bytes(history)
