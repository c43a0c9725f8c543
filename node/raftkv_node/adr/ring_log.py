"""Ring mode: a batch is durable as soon as it is in the log buffer, and a background thread drains it to segments.

The drain follows the order of rule D6. It syncs the segment, makes the manifest's `drained_lsn` durable, and persists
`reclaimed_lsn` in the buffer's header. Only then may the drained bytes be overwritten. A stalled or full disk does not
block appends until the buffer is full, and the drain resumes automatically.

After a failed write or sync, the segment file is not used again (D15). The buffer still holds all undrained records, so
the segment is rebuilt from the old file and the buffer. After `DRAIN_TRIES` consecutive failures the log fails, and the
next start recovers all records from the buffer. An unreadable buffer or a failed directory sync makes the log fail
immediately.
"""

from __future__ import annotations

import dataclasses
import threading
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Generic, TypeVar

from raftkv_node._engine import LogCorrupt, LogIndex, Ring, RingFull, log_extract
from raftkv_node.adr.directory_guard import leads_to
from raftkv_node.adr.errors import LogFailed, Unusable
from raftkv_node.adr.files import DirectorySyncFailed
from raftkv_node.adr.local_disk_ring import BLOCK_BYTES, LocalDiskRing
from raftkv_node.adr.log import Log, now, preamble
from raftkv_node.adr.manifest import State
from raftkv_node.adr.open_state import OpenState
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.records import RECORD_ALIGN_BYTES, Record, StoredEntry, record_bytes
from raftkv_node.adr.ring_file import DATA_OFFSET_BYTES, HEADER_COPIES, RingHeader, zero_records
from raftkv_node.util.threads import lower_priority

#: Kept small, because the drain holds the GIL while it copies a chunk, which blocks the event loop's thread.
DRAIN_CHUNK_BYTES = 256 << 10
#: Number of consecutive drain failures, without progress in between, at which the log fails. Out-of-space errors are
#: not counted.
DRAIN_TRIES = 3

_RingT = TypeVar("_RingT", bound=Ring | LocalDiskRing)


def ring_size_bytes(options: LogOptions) -> int:
    """Returns the size of the log buffer's file: the configured size, rounded down to the medium's write unit."""
    unit_bytes = BLOCK_BYTES if options.on_local_disk else RECORD_ALIGN_BYTES
    return options.adr_size_bytes // unit_bytes * unit_bytes


def check_ring_size(index: LogIndex, options: LogOptions) -> None:
    """Raises `Unusable` if the configured log buffer is too small for the records that start a generation."""
    sizes = [record_bytes(len(payload)) for *_, payload in preamble(index)]
    size_bytes, data_bytes = options.adr_size_bytes, ring_size_bytes(options) - DATA_OFFSET_BYTES
    # A record can take at most half of the data area. Records never wrap around, so the largest may leave a gap of its
    # own size.
    needed = max(2 * max(sizes), sum(sizes) + max(sizes))
    if options.on_local_disk:
        needed = 2 * sum(sizes) + BLOCK_BYTES  # the whole batch must not wrap around, and its last block is padded
    if needed > data_bytes:
        raise Unusable(
            f"a log buffer of {size_bytes} bytes is too small: this log's membership and metadata records need "
            f"{needed + DATA_OFFSET_BYTES} bytes; increase its size (nothing was changed)"
        )


class DrainedLog(Log, Generic[_RingT]):
    """A `Log` with a log buffer, which a background thread drains to segments on disk. Subclasses append to it."""

    def __init__(self, opened: OpenState, ring: _RingT, header: RingHeader, path: Path) -> None:
        super().__init__(opened)
        self._ring: _RingT = ring
        self._header = header
        self._path = path
        self._file = path.stat()
        #: Creates an empty file for this generation's buffer, and opens it at an LSN. Set when the log is opened.
        self.create_ring: Callable[[int], _RingT]
        self._drained = ring.durable_lsn
        self._data_bytes = ring.data_bytes
        #: Undrained size that triggers a drain. It is at most half of the buffer, regardless of `drain_size_bytes`.
        self._drain_size_bytes = min(opened.options.drain_size_bytes, self._data_bytes // 2)
        #: The trigger in effect, which is 0 while the drain is eager.
        self._drain_at_bytes = self._drain_size_bytes
        #: Start LSNs of segments that are not yet created. `append` chooses them, and the drain creates the files.
        self._boundaries: deque[int] = deque()
        self._new_segment = True
        self._draining = threading.Lock()
        self._failures = 0

    def run(self) -> None:
        """Starts the drain thread."""
        self._start_thread("adr-drain", self._drain_loop)

    @property
    def durable_lsn(self) -> int:
        return self._ring.durable_lsn

    # --- reading ---

    def _read_undrained(self, run: list[tuple[int, int, int]]) -> list[StoredEntry] | None:
        # The drain may reclaim these bytes and an append may overwrite them at any time. The LSN and checksum of each
        # record detect that.
        lo, hi = run[0][1], run[-1][1] + run[-1][2]
        generation = self._generation
        try:
            if hi - lo > self._ring.data_bytes:
                # Such a range is never entirely undrained. Its start has left the buffer, and the segment that holds it
                # may have been released too.
                raise LogCorrupt(f"LSN {lo} to {hi} is larger than the log buffer")
            data = self._ring.read_raw(lo, hi)
            found = log_extract(data, lo, generation.number, generation.seed, [place[1] for place in run])
        except LogCorrupt as error:
            if self._segments.segment_at(lo) is not None:
                return None
            if run[0][0] < self.first_index:
                return []
            raise LogFailed(f"the log buffer is damaged: {error}") from error
        return [StoredEntry(*item) for item in found]

    # --- draining ---

    def drain_eagerly(self, eager: bool) -> None:
        self._drain_at_bytes = 0 if eager else self._drain_size_bytes
        if eager and self._behind:
            self._wake.set()

    def _drain_loop(self) -> None:
        lower_priority()
        while not self._closing:
            self._wake.wait(self._options.drain_interval_seconds)
            if self._closing:
                return
            error = self.background_pass()
            if self.failed is not None:
                return
            if error is not None:
                self._pause()

    def background_pass(self) -> Exception | None:
        """Runs one iteration of the drain thread: drains the buffer, then deletes released segments.

        Returns the error that occurred, or None. An error that cannot be retried is also stored in `failed`.
        """
        try:
            self._write_and_release(self.drain)
        except OSError as error:
            self._drain_error(error)
            self._failures += not self._may_retry(error)
            if self._failures >= DRAIN_TRIES or isinstance(error, DirectorySyncFailed):
                self._fail(error)
            return error
        except Exception as error:
            self._fail(error)
            return error
        self._failures = 0
        return None

    def drain(self) -> None:
        """Copies all durable records to segments and reclaims their buffer space, in the order that D6 requires."""
        with self._draining:
            self._track_pressure()
            started_at = now()
            start, end = self._drained, self._ring.durable_lsn
            if start == end:
                return
            waiting_since = self._lag_since
            while self._drained < end:
                self._drain_segment(end)
            if self._lag_since == waiting_since:
                self._lag_since = started_at if self._behind else None
            self._drained_to_disk()
            self.drain_durations.add(now() - started_at)
            self._counts["drains"] += 1
            self._counts["drained_bytes"] += end - start

    def _drain_segment(self, end: int) -> None:
        """Drains up to `end` or the next segment boundary, whichever comes first."""
        start = self._drained
        if self._boundaries and self._boundaries[0] == start:
            self._new_segment = True
        if self._new_segment:
            self._segments.start(self._generation, start)
            self._new_segment = False
            if self._boundaries and self._boundaries[0] == start:
                self._boundaries.popleft()
        if self._boundaries:
            end = min(end, self._boundaries[0])
        assert end <= self._ring.durable_lsn, "only fenced records are drained (D6)"
        lsn = start
        while lsn < end:
            data = self._copy_out(lsn, end)
            self._segments.write(data, lsn, self._index.last[0])
            lsn += len(data)
        self._segments.sync(end)
        self._write_manifest(self._manifest.replace(drained_lsn=end))
        self._write_next_header(reclaimed_lsn=end)
        self._ring.set_reclaimed(end)
        self._drained = end
        self._failures = 0  # this segment was synced, so the count of consecutive failures restarts
        self._track_pressure()

    def _copy_out(self, lsn: int, end: int) -> bytes:
        try:
            return self._ring.copy_out(lsn, end, DRAIN_CHUNK_BYTES)
        except OSError as error:
            # The error comes from the log buffer rather than the disk, so a new segment file would not help.
            raise LogFailed(f"the log buffer {self._path} cannot be read at LSN {lsn}: {error.strerror}") from error

    def _write_next_header(self, *, reclaimed_lsn: int, clean: bool = False) -> None:
        """Overwrites the older of the two header copies, using the next sequence number (D7)."""
        assert reclaimed_lsn <= self._manifest.drained_lsn, "the manifest comes before the ring's header (D6)"
        header = dataclasses.replace(
            self._header, sequence=self._header.sequence + 1, reclaimed_lsn=reclaimed_lsn, clean=clean
        )
        self._ring.store_header(header.sequence % HEADER_COPIES, header.encode())
        self._header = header

    # --- deleted files (D32) ---

    def _directory_paths(self) -> list[Path]:
        return [*super()._directory_paths(), self._path.parent]

    @property
    def _lacks_ring(self) -> bool:
        return self._manifest.state == State.CLEAN or not leads_to(self._path, self._file)

    def dispensable_files(self) -> set[Path]:
        return {self._path, self._path.parent} if self._manifest.state == State.CLEAN else set()

    def _find_missing(self) -> list[Path]:
        return super()._find_missing() + ([self._path] if self._lacks_ring else [])

    def _save_missing(self, below_index: int) -> None:
        """Drains a deleted buffer and replaces it. The log is clean in between, so a crash there loses nothing."""
        super()._save_missing(below_index)
        if not (self._lacks_ring or self._directories[-1].is_missing):
            return
        self.drain()
        if self._behind:
            return  # A local disk is still syncing its last batch.
        self._write_manifest(self._manifest.replace(state=State.CLEAN))
        self._save_directory(self._directories[-1], "log buffer")
        deleted, self._ring = self._ring, self.create_ring(self._drained)
        deleted.close()
        self._file = self._path.stat()
        for _ in range(HEADER_COPIES):
            self._write_next_header(reclaimed_lsn=self._drained)
        self._options.environment.deep_flush(self._path.parent)
        self._write_manifest(self._manifest.replace(state=State.DIRTY))

    # --- closing ---

    def _mark_clean(self) -> None:
        self.drain()
        self._write_next_header(reclaimed_lsn=self._drained, clean=True)
        self._write_manifest(self._manifest.replace(state=State.CLEAN, drained_lsn=self._drained))
        if not self.keeps_buffered_records:
            self._zero_records()

    def _zero_records(self) -> None:
        """Removes the values from the buffer, which can outlive the data volume. The log is clean either way (D9)."""
        try:
            if leads_to(self._path, self._file):
                zero_records(self._files, self._path, self._header.size_bytes, self._header.start_lsn, self._drained)
        except OSError as error:
            self.zeroing_error = f"{self._path}: {error.strerror}"

    def _close_files(self) -> None:
        super()._close_files()
        self._ring.close()

    # --- statistics ---

    def stats(self) -> dict[str, int]:
        ring = self._ring
        return {
            **super().stats(),
            "fences": ring.fences,
            "ring_size_bytes": ring.data_bytes,
            "ring_used_bytes": self._data_bytes - self.headroom(),
            "ring_wraps": ring.durable_lsn // ring.data_bytes - self._header.start_lsn // ring.data_bytes,
        }


class RingLog(DrainedLog[Ring]):
    """A `Log` whose buffer is mapped memory. A batch is durable when `append` returns."""

    def begin(self) -> None:
        """Appends the generation's first records, which puts the generation into use."""
        self._segment_start = self._ring.durable_lsn
        self._ring.append(self._preamble(), self._index)

    def append(self, batch: Sequence[Record]) -> int:
        self._check_usable()
        ring = self._ring
        before = ring.durable_lsn
        boundary = before - self._segment_start >= self._segment_bytes
        if boundary:
            # Queue the boundary first. The drain may see the batch before this thread continues, and must not copy past
            # the start of the next segment.
            self._boundaries.append(before)
        try:
            start, end = ring.append([*self._preamble(), *batch] if boundary else batch, self._index)
        except BaseException as error:
            if boundary:
                self._boundaries.pop()  # no record follows this boundary, so it is still the last in the queue
            if isinstance(error, RingFull):
                self._counts["ring_full"] += 1
                self._wake.set()
            raise
        if boundary:
            self._segment_start = start
        held = end - ring.reclaimed_lsn
        self._appended(len(batch), end - start, held, self._data_bytes)
        if end - self._drained >= self._drain_at_bytes:
            self._wake.set()
        return end

    def pressure(self) -> float:
        return (self._ring.durable_lsn - self._ring.reclaimed_lsn) / self._data_bytes

    def headroom(self) -> int:
        return self._data_bytes - (self._ring.durable_lsn - self._ring.reclaimed_lsn)

    @property
    def _behind(self) -> bool:
        return self._drained != self._ring.durable_lsn
