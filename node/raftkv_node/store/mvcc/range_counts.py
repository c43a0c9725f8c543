"""A cache of the remaining key counts of paginated range reads.

Every RangeResponse reports the number of keys in its whole range. Pages after the first are read at a past revision if
there are concurrent writes, and counting there requires visiting every key. A paginated list would then take quadratic
time. However, the start of the next page and the number of remaining keys are known when a page is served, and never
change for that revision.

Never compiled (`docs/internals/map.md`): background threads also run this code.
"""

from __future__ import annotations

GENERATION_ENTRIES = 1024
"""Entries per cache generation. A full generation replaces the previous one. An evicted range is counted again."""
GENERATION_BYTES = 1 << 20
"""A generation is also full once its keys reach this size."""


class RangeCounts:
    """Cached key counts by range and revision. Safe on any thread: at worst, a race loses a recent count."""

    __slots__ = ("_new", "_new_bytes", "_old")

    def __init__(self) -> None:
        self._new: dict[tuple[bytes, bytes | None, int], int] = {}
        self._new_bytes = 0
        self._old: dict[tuple[bytes, bytes | None, int], int] = {}

    def put(self, key: bytes, end: bytes | None, revision: int, total: int) -> None:
        """Records that [key, end) has `total` keys at `revision`, which must be closed."""
        if len(self._new) >= GENERATION_ENTRIES or self._new_bytes >= GENERATION_BYTES:
            self._old, self._new, self._new_bytes = self._new, {}, 0
        self._new_bytes += len(key) + len(end or b"")
        self._new[key, end, revision] = total

    def get(self, key: bytes, end: bytes | None, revision: int) -> int | None:
        """Returns the cached number of keys in [key, end) at `revision`, or None if it is unknown."""
        cache_key = (key, end, revision)
        found = self._new.get(cache_key)
        return self._old.get(cache_key) if found is None else found

    def clear(self) -> None:
        self._old, self._new, self._new_bytes = {}, {}, 0
