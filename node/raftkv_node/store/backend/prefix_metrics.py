"""Per-prefix usage and write metrics for the key prefixes that an administrator has configured.

The backend thread counts records one slice at a time, so counting adds no cost to the event loop. Existing records are
counted during the scan that rebuilds the index. Each record is counted only for the longest configured prefix of its
key. The counts of longer prefixes are added to the enclosing prefixes when the metrics are read.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Final

from raftkv_node.store.backend.prefix_matcher import Prefixes

if TYPE_CHECKING:
    from raftkv_node.store.mvcc.state import Mvcc

Record = tuple[bytes, bytes]
LOADED_RECORDS: Final = 256
"""The number of records counted per batch while a store is opened."""


@dataclass(slots=True)
class Holding:
    """The metrics of one prefix. Its records include current values, old values and tombstones, as stored."""

    keys: int = 0
    bytes: int = 0
    """The total size of the prefix's records."""
    writes: int = 0
    """The number of records committed since the process started. `written_bytes` is their total size."""
    written_bytes: int = 0
    watches: int = 0
    """The number of watches whose start key has the prefix."""


class Listed:
    """The monitored prefixes, with the counters that last for the whole process even if the backend is replaced."""

    def __init__(self, prefixes: Iterable[bytes]) -> None:
        self.prefixes: Final = Prefixes(prefixes)
        number = len(self.prefixes.all)
        self.lock: Final = threading.Lock()
        """Protects the counters, because an old backend may still be running when its replacement starts."""
        self.writes: Final = [0] * number
        self.written_bytes: Final = [0] * number
        self._watches: Final = [0] * number

    def watched(self, key: bytes, change: int) -> None:
        """Adds `change` to the watch count of the longest prefix of `key`. Called on the event loop thread."""
        at = self.prefixes.longest(key)
        if at >= 0:
            self._watches[at] += change

    def holdings(self, mvcc: Mvcc) -> dict[bytes, Holding]:
        """Returns the metrics of every prefix, each including the longer prefixes under it. Safe on any thread."""
        room, prefixes = mvcc.backend.room, self.prefixes
        assert room is not None
        with self.lock:
            figures = list(zip(room.bytes, self.writes, self.written_bytes, self._watches, strict=True))
        found = [Holding(0, *some) for some in figures]
        for at in reversed(range(len(found))):
            if (wider := prefixes.wider[at]) >= 0:
                found[wider].bytes += found[at].bytes
                found[wider].writes += found[at].writes
                found[wider].written_bytes += found[at].written_bytes
                found[wider].watches += found[at].watches
        with mvcc.lock:
            for prefix, holding in zip(prefixes.all, found, strict=True):
                holding.keys = mvcc.index.live.count(prefix, behind(prefix))
        return dict(zip(prefixes.all, found, strict=True))


class Room:
    """The stored bytes per monitored prefix in one backend."""

    def __init__(self, listed: Listed) -> None:
        self._listed: Final = listed
        self._prefixes: Final = listed.prefixes
        self.bytes: Final = [0] * len(listed.prefixes.all)

    def loaded(self, records: Iterator[Record]) -> Iterator[Record]:
        """Yields the existing records unchanged, and counts them as they are read."""
        while some := list(islice(records, LOADED_RECORDS)):
            self._change(self._prefixes.sizes(some)[1], 1)
            yield from some

    def added(self, records: list[Record]) -> None:
        """Counts records that were written to the backend."""
        listed, (numbers, sizes) = self._listed, self._prefixes.sizes(records)
        with listed.lock:
            self._change(sizes, 1)
            for at in range(len(self.bytes)):
                listed.writes[at] += numbers[at]
                listed.written_bytes[at] += sizes[at]

    def dropped(self, records: list[Record]) -> None:
        """Subtracts records that compaction deleted from the backend."""
        sizes = self._prefixes.sizes(records)[1]
        with self._listed.lock:
            self._change(sizes, -1)

    def _change(self, sizes: list[int], sign: int) -> None:
        for at in range(len(self.bytes)):
            self.bytes[at] += sign * sizes[at]


def behind(prefix: bytes) -> bytes | None:
    """Returns the smallest key that is greater than all keys with `prefix`, or None if there is no such key."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes((kept[-1] + 1,)) if kept else None
