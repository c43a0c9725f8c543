"""Sends large revisions to watchers one piece at a time, at the rate at which each client reads.

A stream's next piece is read when the transport has sent most of the previous one. Nothing else is sent on the stream
until the revision is complete, because clients reassemble consecutive pieces.
"""

from __future__ import annotations

from raftkv_node.store.store import Store
from raftkv_node.store.watch.large_revision import LongRevision, PieceJob
from raftkv_node.store.watch.watchers import Output, Parcel, Watcher, WatchStream


class Parcels:
    """Schedules the piecewise delivery of large revisions on all watch streams."""

    def __init__(self, store: Store, common: Output) -> None:
        self._store = store
        self._common = common

    def add(self, watcher: Watcher, long: LongRevision) -> None:
        """Queues a large revision for a watcher that has received all earlier revisions."""
        self._common.ready.pop(watcher, None)
        self._common.sending[watcher.stream] = None
        watcher.stream.parcels.append(Parcel(watcher, long))
        watcher.stream.set_queued(watcher.stream.transport_bytes)

    def start(self) -> list[tuple[WatchStream, PieceJob]]:
        """Returns the jobs for the pieces that can be read now.

        Run each job on a worker, then call `sent` or `lost` for its stream.
        """
        jobs: list[tuple[WatchStream, PieceJob]] = []
        for stream in list(self._common.sending):
            if stream.reading or stream.transport_bytes or (stream.output and not stream.sending):
                continue
            while stream.parcels and not stream.sending and not _wanted(stream.parcels[0]):
                self._next(stream)
            if stream.parcels:
                stream.reading = stream.sending = True
                stream.drained = False
                jobs.append((stream, self._job(stream.parcels[0])))
        return jobs

    def _job(self, parcel: Parcel) -> PieceJob:
        watcher, long = parcel.watcher, parcel.long
        front = self._store.header(long.revision) + watcher.head
        return PieceJob(long, parcel.next_piece, front, watcher.variant.fragment, self._store.backend)

    def sent(self, stream: WatchStream, queued_bytes: int) -> None:
        """Records that a piece was passed to the transport, which now holds `queued_bytes` for this stream."""
        stream.reading = False
        if stream.closed:
            return
        parcel = stream.parcels[0]
        parcel.next_piece += 1
        if parcel.next_piece == parcel.long.pieces:
            watcher = parcel.watcher
            watcher.quiet = False
            watcher.next_revision = parcel.long.revision + 1
            self._common.events_total += parcel.long.events
            self._next(stream)
        stream.set_queued(0 if stream.drained else queued_bytes)

    def lost(self, stream: WatchStream) -> bool:
        """Handles a piece whose records were compacted.

        Returns True if the stream must be closed, because its client has already received part of the revision.
        """
        stream.reading = False
        if stream.closed:
            return False
        if stream.parcels[0].next_piece:
            return True
        self._next(stream)
        return False

    def _next(self, stream: WatchStream) -> None:
        """Removes the stream's first large revision, and lets its watcher continue catching up."""
        parcel = stream.parcels.popleft()
        stream.sending = False
        if _wanted(parcel):
            self._common.ready[parcel.watcher] = None
        if stream.output:
            self._common.speaking[stream] = None
        if not stream.parcels:
            del self._common.sending[stream]
            stream.set_queued(stream.transport_bytes)


def _wanted(parcel: Parcel) -> bool:
    """Returns whether the parcel's watcher is still active, that is, not cancelled."""
    watcher = parcel.watcher
    return watcher.stream.watchers.get(watcher.id) is watcher
