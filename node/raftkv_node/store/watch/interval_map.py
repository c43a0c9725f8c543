"""Finds which of many key intervals contain a given key.

The interval bounds divide the key space into segments. If the intervals overlap little, as prefixes do, a
table lists the intervals that cover each segment, and a query is one binary search. If that table would be too large, a
sorted array is used as a balanced search tree ordered by start. Each node stores the greatest end in its subtree, so a
query visits only subtrees that can contain a match.

Either structure is rebuilt on the first query after a change, because watches change far less often than keys.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Hashable
from typing import Generic, TypeVar

V = TypeVar("V", bound=Hashable)

_End = tuple[bool, bytes]

SEGMENTS_PER_INTERVAL = 8
"""The segment table is abandoned if its size exceeds this many entries per interval and `MIN_SEGMENT_TABLE_SIZE`."""
MIN_SEGMENT_TABLE_SIZE = 1000


class IntervalMap(Generic[V]):
    """A map from half-open key intervals to distinct values. An end of `None` is unbounded."""

    __slots__ = ("_ends", "_items", "_max_ends", "_points", "_segments", "_starts", "_values")

    def __init__(self) -> None:
        self._items: dict[tuple[bytes, bytes | None], V] = {}
        self._starts: list[bytes] | None = None
        self._ends: list[_End] = []
        self._max_ends: list[_End] = []
        self._values: list[V] = []
        self._points: list[bytes] = []
        self._segments: list[tuple[V, ...]] | None = None
        """The values that cover the segment from each point to the next, or None if the tree is used."""

    def __len__(self) -> int:
        return len(self._items)

    def get(self, start: bytes, end: bytes | None) -> V | None:
        """Returns the value of exactly this interval, or None."""
        return self._items.get((start, end))

    def values(self) -> list[V]:
        """Returns all values."""
        return list(self._items.values())

    def set(self, start: bytes, end: bytes | None, value: V) -> None:
        """Sets the value of an interval."""
        self._items[start, end] = value
        self._starts = None

    def remove(self, start: bytes, end: bytes | None) -> None:
        """Removes an interval, which must exist."""
        del self._items[start, end]
        self._starts = None

    def containing(self, key: bytes) -> list[V]:
        """Returns the values of all intervals that contain `key`, in no particular order."""
        if self._starts is None:
            self._build()
        if self._segments is not None:
            i = bisect_right(self._points, key)
            return list(self._segments[i - 1]) if i else []
        starts = self._starts
        assert starts is not None
        ends, max_ends, values = self._ends, self._max_ends, self._values
        wanted = (False, key)
        found = []
        todo = [(0, len(starts))]
        while todo:
            low, high = todo.pop()
            if low >= high:
                continue
            middle = (low + high) // 2
            if max_ends[middle] <= wanted:
                continue
            todo.append((low, middle))
            if starts[middle] <= key:
                if ends[middle] > wanted:
                    found.append(values[middle])
                todo.append((middle + 1, high))
        return found

    def _build(self) -> None:
        ordered = sorted(self._items.items(), key=lambda item: item[0][0])
        self._starts = [interval[0] for interval, _ in ordered]
        self._ends = [(end is None, end or b"") for (_, end), _ in ordered]
        self._values = [value for _, value in ordered]
        self._segments = self._build_segments()
        if self._segments is not None:
            return
        self._max_ends = list(self._ends)
        self._compute_max_ends(0, len(ordered))

    def _build_segments(self) -> list[tuple[V, ...]] | None:
        """Builds the segment table, or returns None if it would be too large."""
        opening: dict[bytes, list[V]] = {}
        closing: dict[bytes, list[V]] = {}
        for (start, end), value in self._items.items():
            if end is None or start < end:
                opening.setdefault(start, []).append(value)
                if end is not None:
                    closing.setdefault(end, []).append(value)
        self._points = sorted(opening.keys() | closing.keys())
        max_size = max(MIN_SEGMENT_TABLE_SIZE, SEGMENTS_PER_INTERVAL * len(self._items))
        open_values: dict[V, None] = {}
        segments: list[tuple[V, ...]] = []
        total = 0
        for point in self._points:
            for value in closing.get(point, ()):
                del open_values[value]
            open_values.update(dict.fromkeys(opening.get(point, ())))
            total += len(open_values)
            if total > max_size:
                return None
            segments.append(tuple(open_values))
        return segments

    def _compute_max_ends(self, low: int, high: int) -> _End:
        """Computes the greatest end of each subtree in [low, high). The recursion depth is the height of the tree."""
        if low >= high:
            return (False, b"")
        middle = (low + high) // 2
        greatest = max(
            self._ends[middle], self._compute_max_ends(low, middle), self._compute_max_ends(middle + 1, high)
        )
        self._max_ends[middle] = greatest
        return greatest
