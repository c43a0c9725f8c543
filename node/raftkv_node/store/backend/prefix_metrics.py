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
from typing import Final

from raftkv_node.store.backend.prefix_matcher import PrefixMatcher

Record = tuple[bytes, bytes]
BATCH_RECORDS: Final = 256
BATCH_BYTES: Final = 1 << 20
"""Limits on the stored records that are counted together. A batch ends with the record that reaches either limit."""


@dataclass(slots=True)
class PrefixStats:
    """The metrics of one prefix. Its records include current values, old values and tombstones, as stored."""

    keys: int = 0
    bytes: int = 0
    """The total size of the prefix's records."""
    writes: int = 0
    """The number of records committed since the process started. `written_bytes` is their total size."""
    written_bytes: int = 0
    watches: int = 0
    """The number of watches whose start key has the prefix."""


class MonitoredPrefixes:
    """The monitored prefixes, with the counters that last for the whole process even if the backend is replaced."""

    def __init__(self, prefixes: Iterable[bytes]) -> None:
        self.prefixes: Final = PrefixMatcher(prefixes)
        count = len(self.prefixes.all)
        self.lock: Final = threading.Lock()
        """Protects the counters, because an old backend may still be running when its replacement starts."""
        self.writes: Final = [0] * count
        self.written_bytes: Final = [0] * count
        self._watches: Final = [0] * count

    def count_watch(self, key: bytes, change: int) -> None:
        """Adds `change` to the watch count of the longest prefix of `key`. Called on the event loop thread."""
        i = self.prefixes.longest(key)
        if i >= 0:
            self._watches[i] += change

    def stats(self, prefix_usage: PrefixUsage) -> dict[bytes, PrefixStats]:
        """Returns the metrics of every prefix, except `keys`. Each includes the longer prefixes under it."""
        prefixes = self.prefixes
        with self.lock:
            counters = list(zip(prefix_usage.bytes, self.writes, self.written_bytes, self._watches, strict=True))
        found = [PrefixStats(0, *batch) for batch in counters]
        for i in reversed(range(len(found))):
            if (parent := prefixes.parent[i]) >= 0:
                found[parent].bytes += found[i].bytes
                found[parent].writes += found[i].writes
                found[parent].written_bytes += found[i].written_bytes
                found[parent].watches += found[i].watches
        return dict(zip(prefixes.all, found, strict=True))


class PrefixUsage:
    """The stored bytes per monitored prefix in one backend."""

    def __init__(self, listed: MonitoredPrefixes) -> None:
        self._listed: Final = listed
        self._prefixes: Final = listed.prefixes
        self.bytes: Final = [0] * len(listed.prefixes.all)

    def loaded(self, records: Iterator[Record]) -> Iterator[Record]:
        """Yields the existing records unchanged, and counts them as they are read."""
        for batch in _batches(records):
            self._change(self._prefixes.sizes(batch)[1], 1)
            yield from batch

    def added(self, records: list[Record]) -> None:
        """Counts records that were written to the backend."""
        listed, (counts, sizes) = self._listed, self._prefixes.sizes(records)
        with listed.lock:
            self._change(sizes, 1)
            for i in range(len(self.bytes)):
                listed.writes[i] += counts[i]
                listed.written_bytes[i] += sizes[i]

    def dropped(self, records: Iterable[Record]) -> None:
        """Subtracts records that compaction deleted from the backend."""
        for batch in _batches(records):
            sizes = self._prefixes.sizes(batch)[1]
            with self._listed.lock:
                self._change(sizes, -1)

    def _change(self, sizes: list[int], sign: int) -> None:
        for i in range(len(self.bytes)):
            self.bytes[i] += sign * sizes[i]


def _batches(records: Iterable[Record]) -> Iterator[list[Record]]:
    batch: list[Record] = []
    size_bytes = 0
    for record in records:
        batch.append(record)
        size_bytes += len(record[1])
        if size_bytes >= BATCH_BYTES or len(batch) >= BATCH_RECORDS:
            yield batch
            batch, size_bytes = [], 0
    if batch:
        yield batch


def prefix_end(prefix: bytes) -> bytes | None:
    """Returns the smallest key that is greater than all keys with `prefix`, or None if there is no such key."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes((kept[-1] + 1,)) if kept else None
