"""Stores log entries as segments, and merges runs of small segments.

A versioned bucket keeps every object that was ever written. Each entry is therefore written at most twice: once in the
segment of its step, and once in a merged segment.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from time import monotonic
from typing import Final

from raftkv_node.backup.storage.storage import Storage

from .anchors import Position, encode_segment
from .catalogue import Segment
from .segments import ENTRY, Entry

MERGE_BYTES: Final = 1 << 20
MERGE_SEGMENTS: Final = 100
"""A run of small segments is merged when it reaches either limit."""
MAX_AMPLIFICATION: Final = 3
"""A run of tiny segments is left unmerged if merging would store this many times its entries."""
REPLACED_GRACE_SECONDS: Final = 3600.0
"""Merged segments are deleted after this delay, because a running restore may already have listed them."""
_DELETES_PER_STEP: Final = 10


class SegmentWriter:
    """Appends to the log of one archive."""

    def __init__(self, storage: Storage, cluster_id: int) -> None:
        self._storage, self._cluster_id = storage, cluster_id
        self._run_start = Position(0, 0, None)
        self._run_entries: list[Entry] = []
        self._run_names: list[str] = []
        self._run_stored_bytes = self._run_log_bytes = 0
        self._replaced: deque[tuple[float, str, str]] = deque()
        """Due time, name of a small segment, and name of the merged segment. Retention deletes any left at exit."""

    def append(self, start: Position, entries: Sequence[Entry], revision: int, milliseconds: int) -> Segment:
        """Stores the entries that follow `start`, and returns the segment that holds them."""
        if not self._run_entries or self._run_start.after(self._run_entries) != start:
            self.begin_run(start)
        log_bytes = self._run_log_bytes + sum(ENTRY.size + len(entry.data) for entry in entries)
        if log_bytes < MERGE_BYTES and len(self._run_names) + 1 < MERGE_SEGMENTS:
            segment, size = self._put(start, entries, revision, milliseconds)
            self._run_entries += entries
            self._run_names.append(segment.name)
            self._run_stored_bytes += size
            self._run_log_bytes = log_bytes
            return segment
        if self._run_stored_bytes + log_bytes >= MAX_AMPLIFICATION * log_bytes:
            self.begin_run(start)
        segment, _ = self._put(self._run_start, [*self._run_entries, *entries], revision, milliseconds)
        due = monotonic() + REPLACED_GRACE_SECONDS
        self._replaced += [(due, name, segment.name) for name in self._run_names]
        self.begin_run(start.after(entries))
        return segment

    def delete_replaced(self) -> None:
        """Deletes a few of the merged segments whose grace period has ended."""
        for _ in range(_DELETES_PER_STEP):
            if not self._replaced or self._replaced[0][0] > monotonic():
                return
            _, name, merged = self._replaced.popleft()
            if self._storage.find(merged) is not None:
                self._storage.delete(name)

    def begin_run(self, start: Position) -> None:
        """Excludes the segments so far from later merges."""
        self._run_start, self._run_entries, self._run_names = start, [], []
        self._run_stored_bytes = self._run_log_bytes = 0

    def _put(self, start: Position, entries: Sequence[Entry], revision: int, milliseconds: int) -> tuple[Segment, int]:
        last = entries[-1]
        segment = Segment(start.index + 1, last.index, start.term, last.term, revision, milliseconds)
        data = encode_segment(self._cluster_id, start, entries)
        self._storage.put_bytes(segment.name, data)
        return segment, len(data)
