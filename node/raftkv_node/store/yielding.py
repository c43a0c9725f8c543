"""Lets other threads run during long compiled loops and long reads.

Never compiled (`docs/internals/map.md`): compiled code holds the GIL until it blocks or calls interpreted code, such as
this module. A call costs a few tens of nanoseconds if no other thread is waiting.
"""

from threading import Lock
from typing import Final

YIELD_EVERY: Final = 128
"""Loop iterations, of a few microseconds each, between calls to `yield_gil`."""


def yield_gil() -> None:
    """Lets another thread acquire the GIL. The body is empty because entering interpreted code is enough."""


class LongReads:
    """Limits the competition of workers for the GIL while writes must be served quickly.

    The interpreter passes the GIL to any waiting thread. With two busy workers, the event loop often loses it to the
    other worker, and waits for several slices of their work.
    """

    def __init__(self) -> None:
        self.must_yield = False
        """Whether long ranges are read in short slices, and only one slice at a time."""
        self.slice_lock: Final = Lock()
        """Held by the worker that reads a slice while `must_yield` is set."""


LONG_READS: Final = LongReads()
"""There is one instance, because the GIL is shared by the whole process."""
