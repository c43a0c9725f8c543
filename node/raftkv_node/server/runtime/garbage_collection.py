"""Keeps the pauses of Python's garbage collector short.

Reference counting frees nearly everything. A full collection would only traverse the index, in one long pause. Objects
that have survived for a while are therefore frozen, which hides them from the collector.

By default a collection starts when allocations exceed deallocations by a threshold. An object that replaces another one
in a table does not raise that count. Such objects accumulate, and the next collection takes a second per million of
them. The young generation is therefore collected on a timer.
"""

from __future__ import annotations

import gc
from typing import Final

YOUNG_SECONDS: Final = 0.02
FREEZE_SECONDS: Final = 30.0


class GarbageCollection:
    """Schedules garbage collection on the event loop thread. All objects that exist at its creation are frozen."""

    def __init__(self, now: float) -> None:
        gc.collect()
        gc.freeze()
        gc.set_threshold(10_000, 20, 1_000_000)
        self._collected_at = self._frozen_at = now

    def tick(self, now: float) -> None:
        """Runs a collection if one is due. Called between turns."""
        if now - self._collected_at < YOUNG_SECONDS:
            return
        self._collected_at = now
        if now - self._frozen_at < FREEZE_SECONDS:
            gc.collect(0)
        else:
            self._frozen_at = now
            gc.collect(1)
            gc.freeze()
