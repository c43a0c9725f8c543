"""Forgets compacted history beside everything else, and never at the expense of it.

What a compaction makes unreachable is looked for key by key, on every member at once and on the thread that serves
clients. Done in one go that is felt: the slowest renewals of a million leases take four times as long. So it gets a
share of the thread's time, in slices. A share and not a slice for each turn: the turns of a saturated member are long,
and change more keys than one slice looks at.
"""

from __future__ import annotations

from time import monotonic
from typing import Final

from raftkv_node.store.store import Store

REST_PER_WORK: Final = 4.0
"""A fifth of the thread's time at most. To forget a record takes far less than a quarter of what it took to make it."""
MAX_WORK_SECONDS: Final = 0.004
"""In one turn."""


class Sweeping:
    """When the next slice is due."""

    def __init__(self) -> None:
        self.due_at: float | None = None
        """None: nothing is to be done, or what is left has to wait for reads or for a commit."""
        self._rests_since = 0.0

    def run(self, store: Store) -> None:
        """If it is time: does one slice, and as many more as the rest before them has paid for."""
        if not store.compacting:
            self.due_at = None
            return
        now = monotonic()
        if self.due_at is not None and now < self.due_at:
            return
        rested = 0.0 if self.due_at is None else now - self._rests_since
        until = now + min(rested / REST_PER_WORK, MAX_WORK_SECONDS)
        while store.background():
            began, now = now, monotonic()
            took = now - began
            if now + took > until:
                self._rests_since, self.due_at = now, now + REST_PER_WORK * took
                return
        self.due_at = None
