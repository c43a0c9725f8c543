"""Rate control for a background thread, which spreads a backlog over several seconds.

The thread works in passes. Each pass takes the data that has arrived since the previous pass, plus a fraction of the
older backlog: the elapsed time divided by `CATCH_UP_SECONDS`. The thread thus keeps up with new data while the backlog
shrinks, to about a third after `CATCH_UP_SECONDS`.

Processing the backlog of a disk stall at once would delay clients. All members' disks recover at the same moment, and
committing each record releases and reacquires the GIL, which slows the event loop (docs/internals/performance.md).

Data that arrived during an unusually long pass also counts as backlog. If passes stay long, that duration becomes the
norm, and each pass takes everything that arrived during the previous one. The normal duration at most doubles from one
pass to the next, and decays only slowly after short passes.
"""

from __future__ import annotations

CATCH_UP_SECONDS = 4.0
MIN_PASS_BYTES = 512 << 10
"""The minimum per pass. A small backlog is not worth splitting into several passes."""
NORMAL_PASS_SECONDS = 0.2
"""A pass of at most this duration is never treated as a stall."""
DECAY_PER_PASS = 0.95
"""The decay per pass of the normal pass duration. A fifth of it remains after 30 short passes."""


class Pacer:
    """The rate control state of one background thread."""

    def __init__(self, now_seconds: float) -> None:
        self._added_bytes = 0
        self._at_seconds = now_seconds
        self._step_seconds = NORMAL_PASS_SECONDS

    def take_bytes(self, added_bytes: int, done_bytes: int, now_seconds: float) -> int:
        """Returns the number of bytes that the pass starting now should process, which may exceed the pending bytes.

        `added_bytes` and `done_bytes` are cumulative totals. Their difference is pending.
        """
        elapsed = max(now_seconds - self._at_seconds, 1e-6)
        step = min(elapsed, max(2 * self._step_seconds, NORMAL_PASS_SECONDS))
        self._step_seconds = max(step, DECAY_PER_PASS * self._step_seconds)
        arrived = added_bytes - max(self._added_bytes, done_bytes)
        backlog = max(self._added_bytes - done_bytes, 0)
        self._added_bytes, self._at_seconds = added_bytes, now_seconds
        return max(int(arrived * step / elapsed + backlog * step / CATCH_UP_SECONDS), MIN_PASS_BYTES)
