"""Keeps the interpreter's garbage collector from ever having much to look at.

Reference counts free nearly everything; a full collection would only walk the index, in one long pause. So what has
lived for a while is put out of the collector's sight.

Left to itself it begins when more objects were made than freed. One that takes the place of another in a table
counts as none: such gather unseen, and the next collection takes a second for a million of them. So the young ones are
collected by the clock.
"""

from __future__ import annotations

import gc
from typing import Final

YOUNG_SECONDS: Final = 0.02
FREEZE_SECONDS: Final = 30.0


class Collecting:
    """For the thread that takes turns. All that there is when this is made is taken to stay."""

    def __init__(self, now: float) -> None:
        gc.collect()
        gc.freeze()
        gc.set_threshold(10_000, 20, 1_000_000)
        self._collected_at = self._frozen_at = now

    def look(self, now: float) -> None:
        """Between two turns: collects, if it is time."""
        if now - self._collected_at < YOUNG_SECONDS:
            return
        self._collected_at = now
        if now - self._frozen_at < FREEZE_SECONDS:
            gc.collect(0)
        else:
            self._frozen_at = now
            gc.collect(1)
            gc.freeze()
