"""Removes compacted history in the background, without slowing down client requests.

The records that a compaction makes unreachable are found key by key. This happens on all members at the same time, on
the thread that serves clients. Doing it all at once is noticeable: with a million leases, the slowest renewals take
four times as long. The sweep therefore runs in slices and gets a share of the thread's time. The share is small, unless
clients create history so fast that the sweep would fall behind. One slice per turn would not be enough, because a
saturated member's turns are long and change more keys than one slice examines.
"""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import Final

from raftkv_node.store.mvcc.compaction import SWEEP_KEYS
from raftkv_node.store.store import Store

PAUSE_RATIO: Final = 19.0
"""Ratio of pause to work. It gives the sweep a twentieth of the thread's time."""
BUSY_PAUSE_RATIO: Final = 4.0
"""Ratio of pause to work under heavy writes, which gives the sweep a fifth of the thread's time. Removing a record
takes less than a quarter of the time that creating it took."""
BUSY_CHANGES: Final = SWEEP_KEYS // 4
"""Number of changes since the last slice that ends the pause early."""
MAX_WORK_SECONDS: Final = 0.004
"""Maximum time spent on the sweep in one turn."""


class HistoryPurge:
    """Schedules the slices of the sweep that removes compacted history."""

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self._clock = clock
        self.due_at: float | None = None
        """Time at which the next slice is due. None if there is no work, or if the rest waits for reads or for a
        commit."""
        self._busy_due_at = 0.0
        self._paused_at = 0.0
        self._changes = 0
        """The store's total of puts and deletes at the end of the last slice."""

    def run(self, store: Store) -> None:
        """Runs one slice if it is due. Under heavy writes, runs more slices in proportion to the preceding pause."""
        if not store.compacting:
            self.due_at = None
            return
        until = now = self._clock()
        changes = store.puts_total + store.deletes_total
        if self.due_at is not None:
            if now >= self._busy_due_at and changes - self._changes >= BUSY_CHANGES:
                until += min((now - self._paused_at) / BUSY_PAUSE_RATIO, MAX_WORK_SECONDS)
            elif now < self.due_at:
                return
        while store.background():
            began, now = now, self._clock()
            took = now - began
            if now + took > until:
                self.due_at, self._busy_due_at = now + PAUSE_RATIO * took, now + BUSY_PAUSE_RATIO * took
                self._paused_at, self._changes = now, changes
                return
        self.due_at = None
