"""Removes compacted history in the background, without slowing down client requests.

The records that a compaction makes unreachable are found key by key. This happens on all members at the same time, on
the thread that serves clients. Doing it all at once is noticeable: with a million leases, the slowest renewals take
four times as long. The sweep therefore runs in slices and gets a share of the thread's time. The share is small, unless
clients create history so fast that the sweep would fall behind. One slice per turn would not be enough, because a
saturated member's turns are long and change more keys than one slice examines.

The share is large in two cases: while the member is idle, and while writes depend on the space that the sweep frees.
The backend thread then also deletes the records without pausing.
"""

from __future__ import annotations

import math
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
IDLE_PAUSE_RATIO: Final = 1.0
"""Ratio of pause to work on an idle member. The other half of the time is left to the thread that deletes records."""
IDLE_SECONDS: Final = 0.01
"""Time without a request or a message after which a member is idle. It is well below the interval of heartbeats."""
URGENT_PAUSE_RATIO: Final = 0.25
"""Ratio of pause to work while writes depend on the sweep. Reads and heartbeats are served in the pauses."""
MAX_WORK_SECONDS: Final = 0.004
"""Maximum time spent on the sweep in one turn."""


class HistoryPurge:
    """Schedules the slices of the sweep that removes compacted history."""

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self._clock = clock
        self.due_at: float | None = None
        """Time at which the next slice is due. None if there is no work, or if the rest waits for reads or for a
        commit."""
        self.is_urgent = False
        """Whether writes are rejected for lack of space, or soon will be."""
        self._inputs = 0
        self._idle_at = 0.0
        """Time from which the member is idle, unless more input arrives."""
        self._paused_at = 0.0
        self._slice_seconds = 0.0
        self._changes = 0
        """The store's total of puts and deletes at the end of the last slice."""

    def run(self, store: Store, inputs: int) -> None:
        """Runs one slice if it is due. At a faster pace, runs more slices in proportion to the preceding pause.

        `inputs` is a counter that increases whenever requests or messages arrive.
        """
        if not store.compacting:
            self.due_at = None
            store.backend.queue.unpaced_at = math.inf
            return
        until = now = self._clock()
        if inputs != self._inputs:
            self._inputs, self._idle_at = inputs, now + IDLE_SECONDS
        store.backend.queue.unpaced_at = now if self.is_urgent else self._idle_at
        changes = store.puts_total + store.deletes_total
        ratio = self._pause_ratio(now, changes - self._changes >= BUSY_CHANGES)
        if self.due_at is not None:
            if now < self._paused_at + ratio * self._slice_seconds:
                self._schedule(now)
                return
            if ratio < PAUSE_RATIO:
                until += min((now - self._paused_at) / ratio, MAX_WORK_SECONDS)
        while store.background():
            began, now = now, self._clock()
            if now + (now - began) > until:
                self._paused_at, self._slice_seconds, self._changes = now, now - began, changes
                self._schedule(now)
                return
        self.due_at = None

    def _pause_ratio(self, now: float, is_busy: bool) -> float:
        if self.is_urgent:
            return URGENT_PAUSE_RATIO
        if now >= self._idle_at:
            return IDLE_PAUSE_RATIO
        return BUSY_PAUSE_RATIO if is_busy else PAUSE_RATIO

    def _schedule(self, now: float) -> None:
        """Sets `due_at` for the case that no further input arrives."""
        paused_at, slice_seconds = self._paused_at, self._slice_seconds
        due_if_idle_at = max(self._idle_at, paused_at + IDLE_PAUSE_RATIO * slice_seconds)
        self.due_at = min(paused_at + self._pause_ratio(now, False) * slice_seconds, due_if_idle_at)
