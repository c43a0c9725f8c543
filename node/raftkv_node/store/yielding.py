"""Lets other threads run during long compiled loops.

Never compiled (`docs/internals/map.md`): compiled code holds the GIL until it blocks or calls interpreted code, such as
this module. A call costs a few tens of nanoseconds if no other thread is waiting.
"""

from typing import Final

YIELD_EVERY: Final = 128
"""Loop iterations, of a few microseconds each, between calls to `yield_gil`."""


def yield_gil() -> None:
    """Lets another thread acquire the GIL. The body is empty because entering interpreted code is enough."""
