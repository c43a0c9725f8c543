"""Disk mode: a log that consists of segment files only, without a log buffer.

`append` encodes a batch immediately and queues it. The flush thread writes all queued batches and makes them durable
with one fdatasync. One flush is in flight at a time, and the member's event loop keeps running meanwhile. A message
that depends on a batch may be sent only after `durable_lsn` has reached the end of that batch (D4). Records, segments
and recovery are the same as in ring mode.

If the disk is full, batches stay queued, and flushing resumes automatically once there is space. Any other failed write
or sync is fatal, because there is no log buffer from which to rebuild the segment (D15).
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import NamedTuple

from raftkv_node._engine import RingFull, log_encode
from raftkv_node.adr.log import Log, now
from raftkv_node.adr.manifest import State
from raftkv_node.adr.open_state import OpenState
from raftkv_node.adr.records import Record, StoredEntry


class _Queued(NamedTuple):
    start_lsn: int
    data: bytes
    #: Whether this batch starts a new segment.
    boundary: bool
    highest_index: int


class DiskLog(Log):
    """A `Log` without a log buffer. A background thread writes queued batches to segments and syncs them."""

    def __init__(self, opened: OpenState, start_lsn: int) -> None:
        super().__init__(opened)
        self._lsn = start_lsn
        self._durable = start_lsn
        self._segments.zero_ahead_bytes = self._options.zero_ahead_bytes
        self._queue: list[_Queued] = []
        self._lock = threading.Lock()

    def begin(self) -> None:
        """Writes and syncs the generation's first records. Must be called before the first append."""
        self._segment_start = self._lsn
        self._enqueue(self._preamble(), boundary=True)
        self.flush()

    def run(self) -> None:
        """Starts the flush thread."""
        self._start_thread("adr-flush", self._flush_loop)

    # --- appending ---

    def append(self, batch: Sequence[Record]) -> int:
        self._check_usable()
        held = self._lsn - self._durable
        if held and held >= self._options.adr_size_bytes:
            self._counts["ring_full"] += 1
            raise RingFull(f"{held} bytes are waiting to be written to disk")
        before = self._lsn
        boundary = before - self._segment_start >= self._segment_bytes
        self._enqueue([*self._preamble(), *batch] if boundary else batch, boundary)
        self._appended(len(batch), self._lsn - before, self._lsn - self._durable, self._options.adr_size_bytes)
        self._wake.set()
        return self._lsn

    def _enqueue(self, batch: Sequence[Record], boundary: bool) -> None:
        start, generation = self._lsn, self._generation
        data = log_encode(batch, start, self._durable, generation.number, generation.seed, self._index)
        if boundary:
            self._segment_start = start
        with self._lock:
            self._queue.append(_Queued(start, data, boundary, self._index.last[0]))
            self._lsn = start + len(data)

    @property
    def durable_lsn(self) -> int:
        return self._durable

    def pressure(self) -> float:
        return min(1.0, (self._lsn - self._durable) / self._options.adr_size_bytes)

    def headroom(self) -> int:
        return max(0, self._options.adr_size_bytes - (self._lsn - self._durable))

    @property
    def _behind(self) -> bool:
        return self._durable != self._lsn

    # --- reading ---

    def _read_undrained(self, run: list[tuple[int, int, int]]) -> list[StoredEntry] | None:
        # `durable_lsn` advances only after the segment's `end_lsn`, so a durable record is always in a segment by now,
        # unless that segment was released.
        return None if self._segments.segment_at(run[0][1]) is not None else []

    # --- flushing ---

    def _flush_loop(self) -> None:
        while True:
            self._wake.wait()
            if self._closing:
                return
            error = self.background_pass()
            if self.failed is not None:
                return
            if error is not None:
                # The batches are still queued and none was acknowledged, so the flush can be retried.
                self._pause()
                self._wake.set()

    def background_pass(self) -> Exception | None:
        """Runs one iteration of the flush thread: flushes the queue, then deletes released segments.

        Returns the error that occurred, or None. An error that cannot be retried is also stored in `failed`.
        """
        try:
            self._write_and_release(self.flush)
        except OSError as error:
            self._drain_error(error)
            if not self._may_retry(error):
                self._fail(error)
            return error
        except Exception as error:
            self._fail(error)
            return error
        return None

    def flush(self) -> None:
        """Writes all queued batches and makes them durable, with one fdatasync for each segment written to."""
        while True:
            with self._lock:
                taken, self._queue = self._queue, []
            if not taken:
                return
            started_at = now()
            try:
                self._flush_taken(taken)
            except OSError:
                with self._lock:
                    self._queue[:0] = [item for item in taken if item.start_lsn >= self._durable]
                raise
            self._lag_since = None if self._durable == self._lsn else started_at
            self._drained_to_disk()
            self._track_pressure()
            self.drain_durations.add(now() - started_at)
            self._counts["drains"] += 1

    def _flush_taken(self, taken: list[_Queued]) -> None:
        first = 0
        for position, item in enumerate(taken):
            if item.boundary:
                self._flush_run(taken[first:position])
                first = position
                self._begin_segment(item.start_lsn)
        self._flush_run(taken[first:])

    def _begin_segment(self, lsn: int) -> None:
        if self._segments.newest_lsn != lsn:  # on a retry after an error, the segment may already exist
            self._segments.start(self._generation, lsn)
        if self._manifest.drained_lsn < lsn:
            # All earlier segments are durable and must be intact from now on. The next start searches only the newest
            # segment for the end of the log.
            self._write_manifest(self._manifest.replace(drained_lsn=lsn))

    def _flush_run(self, run: list[_Queued]) -> None:
        if not run:
            return
        data = run[0].data if len(run) == 1 else b"".join(item.data for item in run)
        end = run[0].start_lsn + len(data)
        self._segments.write(data, run[0].start_lsn, max(item.highest_index for item in run))
        self._segments.sync(end)
        self._counts["drained_bytes"] += len(data)
        self._durable = end
        if self.on_durable is not None:
            self.on_durable(end)

    # --- closing ---

    def _mark_clean(self) -> None:
        self.flush()
        self._write_manifest(self._manifest.replace(state=State.CLEAN, drained_lsn=self._durable))
