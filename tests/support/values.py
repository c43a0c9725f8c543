"""Values for tests that must fill a log, a log buffer or a peer link."""

from __future__ import annotations

import random
from functools import cache


@cache
def incompressible(size_bytes: int) -> bytes:
    """Returns a value that keeps its size in the log. A repeated byte would be compressed to almost nothing."""
    return random.Random(size_bytes).randbytes(size_bytes)
