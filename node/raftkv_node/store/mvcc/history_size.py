"""Estimates how much database space a compaction would free, depending on its revision.

A record becomes history at the revision that overwrites or deletes its key, and a compaction at that revision removes
it. The index reports each such record, also while it is rebuilt at a start. This module keeps the running total of
their sizes, and marks the revision each time that the total has grown by a thousandth of the quota.

The actual gain can differ, because the database frees only whole pages.
"""

from __future__ import annotations

from collections import deque
from typing import Final, final

MARKS_PER_QUOTA: Final = 1024
MIN_MARK_BYTES: Final = 4096
"""Minimum distance between marks. It bounds their number if the quota is far below the size of the database."""
RECORD_OVERHEAD_BYTES: Final = 48
"""Typical size of a record's id, its revisions, its node in the tree and its checksum."""
PAGE_BYTES: Final = 4096


@final
class HistorySize:
    """The size of the history that is not compacted yet. Only the thread that owns the index uses it."""

    def __init__(self, quota_bytes: int) -> None:
        self.is_enabled = False
        """Whether the index reports its records. That adds work to every overwrite, so it is off unless needed."""
        self._mark_bytes = max(quota_bytes // MARKS_PER_QUOTA, MIN_MARK_BYTES)
        self._marks: deque[tuple[int, int]] = deque()
        """Pairs of a revision above the compact revision and `_total_bytes` at that revision, oldest first."""
        self._total_bytes = 0
        self._marked_bytes = 0
        """The total at the newest mark."""
        self._compacted_bytes = 0
        """The total at the newest mark that is compacted."""

    @property
    def size_bytes(self) -> int:
        """The space that a compaction at the newest mark would free."""
        return self._marked_bytes - self._compacted_bytes

    def add(self, revision: int, content_bytes: int) -> None:
        """Counts a record that became history at `revision`. `content_bytes` is the length of its key and value."""
        size_bytes = content_bytes + RECORD_OVERHEAD_BYTES
        if size_bytes > PAGE_BYTES // 2:  # LMDB stores such a record in pages of its own.
            size_bytes = (size_bytes + PAGE_BYTES - 1) // PAGE_BYTES * PAGE_BYTES
        self._total_bytes += size_bytes
        if self._total_bytes - self._marked_bytes >= self._mark_bytes:
            self._marked_bytes = self._total_bytes
            self._marks.append((revision, self._total_bytes))

    def compacted(self, revision: int) -> None:
        """Forgets the history that a compaction at `revision` removes."""
        while self._marks and self._marks[0][0] <= revision:
            self._compacted_bytes = self._marks.popleft()[1]

    def revision_that_frees(self, size_bytes: int) -> int:
        """Returns the oldest marked revision that frees `size_bytes`, or else the newest. Returns 0 without history."""
        for revision, total_bytes in self._marks:
            if total_bytes - self._compacted_bytes >= size_bytes:
                return revision
        return self._marks[-1][0] if self._marks else 0
