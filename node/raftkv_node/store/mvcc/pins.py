"""Revision pins, which keep compaction from removing records that a running read needs.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable


class Pins:
    """Reference counts of the revisions that running reads need. Only `release` is safe outside the apply thread."""

    __slots__ = ("_counts", "_released")

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        self._released: deque[int] = deque()

    def add(self, revision: int) -> None:
        """Pins `revision`, so that compaction keeps the records that it needs until a matching `release`."""
        self._take_released()  # Otherwise releases would accumulate until the next compaction.
        self._counts[revision] = self._counts.get(revision, 0) + 1

    def release(self, revision: int) -> None:
        """Releases one pin of `revision`. It takes no lock, so a finalizer can call it on any thread."""
        self._released.append(revision)

    def hold(self, revision: int) -> Callable[[], None]:
        """Pins `revision` until the first call of the returned function."""
        self.add(revision)
        pending = [revision]

        def release() -> None:
            if pending:
                self.release(pending.pop())

        return release

    def lowest(self) -> int | None:
        """Returns the lowest pinned revision, or None if nothing is pinned."""
        self._take_released()
        return min(self._counts, default=None)

    def _take_released(self) -> None:
        while self._released:
            revision = self._released.popleft()
            remaining = self._counts[revision] - 1
            if remaining:
                self._counts[revision] = remaining
            else:
                del self._counts[revision]

    def __len__(self) -> int:
        return sum(self._counts.values()) - len(self._released)
