"""The durations of one kind of disk operation of the log."""

from __future__ import annotations

import contextlib
from collections import deque

from raftkv_node.util.histogram import ETCD_BUCKETS, Histogram

MAX_RECENT_DURATIONS = 4096


class Durations:
    """Counts every duration in a histogram, and keeps the latest ones for the `take_*` methods of `Log`."""

    def __init__(self) -> None:
        self.histogram = Histogram(ETCD_BUCKETS)
        self._recent: deque[float] = deque(maxlen=MAX_RECENT_DURATIONS)

    def add(self, seconds: float) -> None:
        self.histogram.add(seconds)
        self._recent.append(seconds)

    def take_recent(self) -> list[float]:
        """Removes and returns the latest durations. Another thread may be adding more."""
        taken = []
        with contextlib.suppress(IndexError):
            while True:
                taken.append(self._recent.popleft())
        return taken
