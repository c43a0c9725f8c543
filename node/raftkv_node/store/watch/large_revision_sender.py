"""Sends large revisions to watchers one piece at a time, at the rate at which each client reads.

A stream's next piece is read when the transport has sent most of the previous one. Nothing else is sent on the stream
until the revision is complete, because clients reassemble consecutive pieces.
"""

from __future__ import annotations

from raftkv_node.store.store import Store
from raftkv_node.store.watch.large_revision import LargeRevision, PieceJob
from raftkv_node.store.watch.watchers import Output, PendingRevision, Watcher, WatchStream


class LargeRevisionSender:
    """Schedules the piecewise delivery of large revisions on all watch streams."""

    def __init__(self, store: Store, shared: Output) -> None:
        self._store = store
        self._shared = shared

    def add(self, watcher: Watcher, large: LargeRevision) -> None:
        """Queues a large revision for a watcher that has received all earlier revisions."""
        self._shared.ready.pop(watcher, None)
        self._shared.sending[watcher.stream] = None
        watcher.stream.large_revisions.append(PendingRevision(watcher, large))
        watcher.stream.set_queued(watcher.stream.transport_bytes)

    def start(self) -> list[tuple[WatchStream, PieceJob]]:
        """Returns the jobs for the pieces that can be read now.

        Run each job on a worker, then call `sent` or `lost` for its stream.
        """
        jobs: list[tuple[WatchStream, PieceJob]] = []
        for stream in list(self._shared.sending):
            if stream.reading or stream.transport_bytes or (stream.output and not stream.sending):
                continue
            while stream.large_revisions and not stream.sending and not _is_active(stream.large_revisions[0]):
                self._next(stream)
            if stream.large_revisions:
                stream.reading = stream.sending = True
                stream.drained = False
                jobs.append((stream, self._job(stream.large_revisions[0])))
        return jobs

    def _job(self, pending: PendingRevision) -> PieceJob:
        watcher, large = pending.watcher, pending.large
        prefix = self._store.header(large.revision) + watcher.head
        return PieceJob(large, pending.next_piece, prefix, watcher.variant.fragment, self._store.backend)

    def sent(self, stream: WatchStream, queued_bytes: int) -> None:
        """Records that a piece was passed to the transport, which now holds `queued_bytes` for this stream."""
        stream.reading = False
        if stream.closed:
            return
        pending = stream.large_revisions[0]
        pending.next_piece += 1
        if pending.next_piece == pending.large.pieces:
            watcher = pending.watcher
            watcher.quiet = False
            watcher.next_revision = pending.large.revision + 1
            self._shared.events_total += pending.large.events
            self._next(stream)
        stream.set_queued(0 if stream.drained else queued_bytes)

    def lost(self, stream: WatchStream) -> bool:
        """Handles a piece whose records were compacted.

        Returns True if the stream must be closed, because its client has already received part of the revision.
        """
        stream.reading = False
        if stream.closed:
            return False
        if stream.large_revisions[0].next_piece:
            return True
        self._next(stream)
        return False

    def _next(self, stream: WatchStream) -> None:
        """Removes the stream's first large revision, and lets its watcher continue catching up."""
        pending = stream.large_revisions.popleft()
        stream.sending = False
        if _is_active(pending):
            self._shared.ready[pending.watcher] = None
        if stream.output:
            self._shared.with_output[stream] = None
        if not stream.large_revisions:
            del self._shared.sending[stream]
            stream.set_queued(stream.transport_bytes)


def _is_active(pending: PendingRevision) -> bool:
    """Returns whether the pending revision's watcher is still active, that is, not cancelled."""
    watcher = pending.watcher
    return watcher.stream.watchers.get(watcher.id) is watcher
