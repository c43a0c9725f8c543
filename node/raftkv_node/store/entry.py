"""All that memory holds of one key: which record is its newest, the ids of older ones, and the newest itself if cached.

With a million keys each table that a write looks into is a miss of the processor's caches, and those are most of its
time. So there is one table, and what it holds is changed in place. Compiled, an entry takes 80 bytes and the garbage
collector does not know it; a further field would make that 96.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i32, mypyc_attr

from .encoding import RECORD_ID, RECORD_ID_BYTES, TOMBSTONE, is_tombstone, main_of, record_id, sub_of

History = bytes | bytearray | None
"""Record ids, oldest first: one as it is, more in a byte array.  They order bytewise, so that they can be bisected."""

_N: Final = RECORD_ID_BYTES
_pack: Final = RECORD_ID.pack


def visible(ids: bytes | bytearray, revision: int) -> int:
    """How many of the ids have a main revision of at most `revision`."""
    bound = record_id(revision + 1)
    low, high = 0, len(ids) // _N
    while low < high:
        middle = (low + high) // 2
        if ids[middle * _N : middle * _N + _N] < bound:
            low = middle + 1
        else:
            high = middle
    return low


def longer(history: History, old: bytes) -> bytes | bytearray:
    """The history with one more id."""
    if history is None:
        return old
    if isinstance(history, bytes):
        history = bytearray(history)
    history += old
    return history


@final
@mypyc_attr(acyclic=True)
class Entry:
    """See the module's text.  Workers touch one only while they hold `Mvcc.lock`: else it changes under them."""

    __slots__ = ("create", "history", "key", "main", "queued", "record", "sub", "version", "versioned")

    def __init__(self, key: bytes, main: int, sub: int, create: int, version: int) -> None:
        self.key: Final = key
        self.main = main
        self.create = create
        self.version = version
        """0: the key is deleted, and its newest record is a tombstone."""
        self.history: History = None
        self.record: bytes | None = None
        """The newest one, while the key lives and `ValueCache` keeps it."""
        self.sub: i32 = sub
        self.queued = False
        """Whether it has a place in the queue of `ValueCache`."""
        self.versioned = False
        """Whether it waits for a compaction: in `Index.versioned`, or in a sweep that has taken that over."""

    @property
    def rid(self) -> bytes:
        """The id of the newest record."""
        return _pack(self.main, int(self.sub) << 1 | (0 if self.version else TOMBSTONE))

    def is_newest(self, rid: bytes) -> bool:
        """Whether that is the id of the newest record."""
        return self.main == main_of(rid) and self.sub == sub_of(rid)

    def newest_at(self, revision: int) -> bytes | None:
        """The id of the last record of at most that revision, which may be a tombstone."""
        if self.main <= revision:
            return self.rid
        history = self.history
        if history is None:
            return None
        position = visible(history, revision)
        return bytes(history[(position - 1) * _N : position * _N]) if position else None

    def at(self, revision: int) -> bytes | None:
        """The id of the record that the key has at a revision, or `None` when it is absent there."""
        rid = self.newest_at(revision)
        return None if rid is None or is_tombstone(rid) else rid

    def older_ids(self) -> bytes:
        """The history, one id behind the other."""
        history = self.history
        return b"" if history is None else bytes(history)
