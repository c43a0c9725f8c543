"""A union of key intervals, for membership and coverage tests."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Final, final

Interval = tuple[bytes, bytes | None]


@final
class IntervalSet:
    """A union of half-open key intervals, stored merged and sorted. An end of `None` is unbounded."""

    __slots__ = ("_ends", "_starts")

    def __init__(self, intervals: Iterable[Interval]) -> None:
        """Merges `intervals`. Empty intervals, whose end is not after their start, are ignored."""
        self._starts: Final[list[bytes]] = []
        self._ends: Final[list[bytes | None]] = []
        for start, end in sorted(intervals, key=lambda interval: interval[0]):
            if end is not None and end <= start:
                continue
            last = self._ends[-1] if self._ends else b""
            if not self._ends or (last is not None and start > last):
                self._starts.append(start)
                self._ends.append(end)
            elif last is not None and (end is None or end > last):
                self._ends[-1] = end

    def __contains__(self, key: bytes) -> bool:
        i = bisect_right(self._starts, key) - 1
        if i < 0:
            return False
        end = self._ends[i]
        return end is None or key < end

    def covers(self, start: bytes, end: bytes | None) -> bool:
        """Returns whether the union contains every key in [start, end)."""
        i = bisect_right(self._starts, start) - 1
        if i < 0:
            return False
        last = self._ends[i]
        return last is None or (end is not None and start < last and end <= last)

    def within(self, start: bytes, end: bytes | None) -> list[Interval]:
        """Returns the parts of the union that are in [start, end), in order."""
        first = max(bisect_right(self._starts, start) - 1, 0)
        found: list[Interval] = []
        for i in range(first, len(self._starts) if end is None else bisect_left(self._starts, end)):
            low, high = max(self._starts[i], start), self._ends[i]
            if high is None or (end is not None and end < high):
                high = end
            if high is None or low < high:
                found.append((low, high))
        return found

    def gaps(self) -> list[Interval]:
        """Returns the intervals of all keys that are not in the union. The first one may be empty."""
        gaps: list[Interval] = []
        start = b""
        for covered_start, covered_end in zip(self._starts, self._ends, strict=True):
            gaps.append((start, covered_start))
            if covered_end is None:
                return gaps
            start = covered_end
        gaps.append((start, None))
        return gaps
