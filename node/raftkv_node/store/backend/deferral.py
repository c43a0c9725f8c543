"""Decides whether the backend thread skips a commit, so that light, steady writes share one transaction.

A commit rewrites a path through each tree and syncs twice, however little it stores. The log already makes the writes
durable, so a later commit only lengthens the replay after a crash. The thread still wakes in every commit interval.
A caller of `CommitQueue.expedite` therefore waits no longer than without deferral.

A pause in the writes also ends the deferral. The log records a commit index only with the next entry, so a restart
without a leader would not apply the last write.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from raftkv_node.store.backend.chunk import Chunk
from raftkv_node.store.backend.commit_queue import CommitQueue

MAX_INTERVALS = 20
"""Maximum number of commit intervals that share a commit."""
MAX_IDLE_INTERVALS = 2
"""Number of consecutive intervals without a new chunk that end a deferral."""
MAX_DEFERRED_BYTES = 256 << 10


def _may_wait(chunk: Chunk) -> bool:
    """Returns whether the chunk only writes keys and leases."""
    if chunk.deletes or chunk.configuration or chunk.members or chunk.accounts or chunk.following:
        return False
    return chunk.alarms is None and chunk.quotas is None


class Deferral:
    """Counts the skipped commits of one backend."""

    def __init__(self, queue: CommitQueue) -> None:
        self._queue = queue
        self._skipped = self._idle_intervals = self._seen_chunks = 0

    @property
    def is_active(self) -> bool:
        """Whether the queued chunks wait by choice, and not for the disk."""
        return self._skipped > 0

    def skips_commit(self, is_needed: bool) -> bool:
        """Returns whether to skip this interval's commit. `is_needed` is set if the backend itself requires it."""
        queue, chunks = self._queue, self._queue.chunks
        if chunks and not is_needed and queue.backlog_bytes < MAX_DEFERRED_BYTES:
            new = chunks[self._seen_chunks :]
            self._seen_chunks += len(new)
            self._idle_intervals = 0 if new else self._idle_intervals + 1
            is_due = self._skipped + 1 >= MAX_INTERVALS or self._idle_intervals >= MAX_IDLE_INTERVALS
            if not is_due and chunks[0].index > queue.awaited_index and all(map(_may_wait, new)):
                self._skipped += 1
                return True
        self._skipped = self._idle_intervals = self._seen_chunks = 0
        return False
