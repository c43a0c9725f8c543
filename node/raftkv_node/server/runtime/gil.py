"""Sets how long the event loop waits for the GIL while another thread holds it."""

from __future__ import annotations

import sys
from typing import Final

from raftkv_node.store.yielding import LONG_READS

URGENT_SWITCH_SECONDS: Final = 0.0001
"""The switch interval while writes compete with the reads of workers. A write needs the GIL several times on each
member. The interval is not always this short, because every switch costs CPU time."""


class GilSwitching:
    """Shortens the interpreter's switch interval on request, and restores it afterwards."""

    def __init__(self) -> None:
        self._normal_seconds: float | None = None

    def set_urgent(self, urgent: bool) -> None:
        """Selects the short or the normal switch interval, and whether long reads yield."""
        LONG_READS.must_yield = urgent
        if urgent and self._normal_seconds is None:
            self._normal_seconds = sys.getswitchinterval()
            sys.setswitchinterval(URGENT_SWITCH_SECONDS)
        elif not urgent and self._normal_seconds is not None:
            # The interpreter truncates to whole microseconds, so a rounding error would shorten the interval each time.
            sys.setswitchinterval(self._normal_seconds + 0.5e-6)
            self._normal_seconds = None
