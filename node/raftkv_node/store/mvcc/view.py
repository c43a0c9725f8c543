"""The read interface that transactions and their comparisons use, and its implementation for the apply thread.

Never compiled (`docs/internals/map.md`): a range may cover every key, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from typing import Protocol

from raftkv_node.store.mvcc.state import Mvcc


class View(Protocol):
    """A readable view of the key space at one revision."""

    @property
    def read_revision(self) -> int:
        """The revision that is read by default and reported in response headers."""
        ...

    def rows(self, key: bytes, end: bytes | None, revision: int, limit: int) -> tuple[list[bytes], int]:
        """Returns up to `limit` records (0 means all) of [key, end) at `revision`, and the range's total key count."""
        ...

    def count(self, key: bytes, end: bytes | None, revision: int) -> int:
        """Returns the number of keys in [key, end) at `revision`."""
        ...

    def key_metadata(self, key: bytes) -> tuple[int, int, int] | None:
        """Returns (create revision, mod revision, version) of `key` at `read_revision`, or None if it is absent."""
        ...


def rows_at(
    mvcc: Mvcc, key: bytes, end: bytes | None, revision: int, limit: int
) -> tuple[list[tuple[bytes, bytes]], int]:
    """Returns up to `limit` (key, record id) pairs of [key, end) at `revision`, and the range's total key count.

    A limit of 0 means all. Workers must hold the store's lock.
    """
    index = mvcc.index
    if end == key + b"\0":
        rid = index.at(key, revision)
        return ([], 0) if rid is None else ([(key, rid)], 1)
    if revision >= mvcc.read_revision:
        entries = index.entries
        keys = index.live.slice(key, end, limit)
        total = index.live.count(key, end) if limit and len(keys) == limit else len(keys)
        return [(k, entries[k].rid) for k in keys], total
    found = index.select(index.candidates(key, end, 0), revision)
    return (found[:limit] if limit else found), len(found)


class ApplyView:
    """The apply thread's `View` of the state, including the open revision.

    Cache misses read from LMDB synchronously and are counted.
    """

    __slots__ = ("_mvcc",)

    def __init__(self, mvcc: Mvcc) -> None:
        self._mvcc = mvcc

    @property
    def read_revision(self) -> int:
        return self._mvcc.read_revision

    def rows(self, key: bytes, end: bytes | None, revision: int, limit: int) -> tuple[list[bytes], int]:
        mvcc = self._mvcc
        pairs, total = rows_at(mvcc, key, end, revision, limit)
        return [mvcc.cached_record(k, rid) or self._read_uncached(rid) for k, rid in pairs], total

    def _read_uncached(self, rid: bytes) -> bytes:
        record = self._mvcc.read(rid)
        self._mvcc.refill([rid], [record])
        return record

    def count(self, key: bytes, end: bytes | None, revision: int) -> int:
        if revision >= self._mvcc.read_revision:
            return self._mvcc.index.live.count(key, end)
        return rows_at(self._mvcc, key, end, revision, 0)[1]

    def key_metadata(self, key: bytes) -> tuple[int, int, int] | None:
        entry = self._mvcc.index.entries.get(key)
        if entry is None or not entry.version:
            return None
        return entry.create, entry.main, entry.version
