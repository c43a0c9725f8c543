"""Forgets compacted history beside everything else, and never at the expense of it.

What a compaction makes unreachable is looked for key by key, on every member at once and on the thread that serves
clients. Done in one go that is felt: the slowest renewals of a million leases take four times as long. So it gets a
share of the thread's time, in slices: a small one, unless clients make history so fast that it would fall behind. A
share and not a slice for each turn: the turns of a saturated member are long, and change more keys than one slice looks
at.
"""

from __future__ import annotations

from time import monotonic
from typing import Final

from raftkv_node.store.store import SWEEP_KEYS, Store

REST_PER_WORK: Final = 19.0
"""A twentieth of the thread's time."""
HURRIED_REST_PER_WORK: Final = 4.0
"""A fifth. To forget a record takes less than a quarter of what it took to make it."""
HURRY_CHANGES: Final = SWEEP_KEYS // 4
"""So many since the last slice end its rest early."""
MAX_WORK_SECONDS: Final = 0.004
"""In one turn."""


class Sweeping:
    """When the next slice is due."""

    def __init__(self) -> None:
        self.due_at: float | None = None
        """None: nothing is to be done, or what is left has to wait for reads or for a commit."""
        self._hurried_at = 0.0
        self._rests_since = 0.0
        self._changes = 0
        """That the store had made then."""

    def run(self, store: Store) -> None:
        """If it is time: does one slice, and in a hurry as many more as the rest before them has paid for."""
        if not store.compacting:
            self.due_at = None
            return
        until = now = monotonic()
        changes = store.puts_total + store.deletes_total
        if self.due_at is not None:
            if now >= self._hurried_at and changes - self._changes >= HURRY_CHANGES:
                until += min((now - self._rests_since) / HURRIED_REST_PER_WORK, MAX_WORK_SECONDS)
            elif now < self.due_at:
                return
        while store.background():
            began, now = now, monotonic()
            took = now - began
            if now + took > until:
                self.due_at, self._hurried_at = now + REST_PER_WORK * took, now + HURRIED_REST_PER_WORK * took
                self._rests_since, self._changes = now, changes
                return
        self.due_at = None
