"""The log's interface, and the code that ring mode and disk mode share.

A `Log` is opened once per process with `Log.open`. One thread appends to it, and any thread may read it. With a log
buffer in memory, a batch is durable when `append` returns. With a buffer on a local disk, and in disk mode, a batch is
durable once `durable_lsn` has reached the LSN (log sequence number, a byte position) that `append` returned. A
background thread reports that through `on_durable`. Records, segments, recovery and errors are always the same.
"""

from __future__ import annotations

import contextlib
import errno
import os
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import ClassVar, Final

from raftkv_node._engine import LogCorrupt, LogIndex, RingFull
from raftkv_node.adr import records
from raftkv_node.adr.directory_guard import DirectoryGone, DirectoryGuard, require_directory
from raftkv_node.adr.environment import Medium
from raftkv_node.adr.errors import LogFailed
from raftkv_node.adr.files import SyncFailed, may_retry
from raftkv_node.adr.held_files import HeldDirectory, name_taken
from raftkv_node.adr.level import Level
from raftkv_node.adr.manifest import MANIFEST_FILE, Manifest, ManifestInvalid, read_manifest, write_manifest
from raftkv_node.adr.open_state import OpenState, Recovered
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.records import Record, StoredEntry
from raftkv_node.adr.ring_directories import RingDirectory, lock, wipe
from raftkv_node.adr.ring_file import LSN_LIMIT
from raftkv_node.adr.segments import Generation, Segments
from raftkv_node.util.histogram import ETCD_BUCKETS, Histogram
from raftkv_node.util.threads import Wakeup, daemon, run_or_report

#: Fill ratio of the log buffer at which the member starts to propose smaller entries (D6).
PRESSURE_SHRINK: Final = 0.75
#: Fill ratio of the log buffer at which proposals have to wait (D6).
PRESSURE_FULL: Final = 0.9
#: Names of alarms (`Log.alarms`).
ALARM_STALLED: Final = "ADR_DRAIN_STALLED"
ALARM_NO_SPACE: Final = "ADR_DRAIN_NO_SPACE"
ALARM_FAILING: Final = "ADR_DRAIN_FAILING"
ALARM_FULL: Final = "ADR_RING_FULL"
#: Maximum delay before the background thread retries a failed operation.
RETRY_SECONDS: Final = 0.1


def preamble(index: LogIndex) -> list[Record]:
    """Returns the records that start every segment and every generation (D5).

    They are the hard state, the configuration, the position mark and the caller's own marks, in that order.
    """
    term, vote, commit = index.hard_state
    membership = index.configuration or (0, 0, b"")
    last_index, last_term = index.last
    return [
        records.hard_state(term, vote, commit),
        records.configuration(*membership),
        records.mark(records.MARK_POSITION, last_term, last_index),
        *(records.mark(*found) for found in index.marks_from(records.MARK_USER)),
    ]


class Log(ABC):
    """A member's write-ahead log, and the base class of `RingLog`, `LocalDiskLog` and `DiskLog`.

    One thread appends, and any thread may read.
    """

    opener: ClassVar[Callable[[LogOptions], tuple[Log, Recovered]]]
    """The function `open_log`. The package assigns it to avoid an import cycle through the subclasses."""

    def __init__(self, opened: OpenState) -> None:
        options = opened.options
        self._options = options
        self._files = options.files
        self._index: LogIndex = opened.index
        self._segments: Segments = opened.segments
        self._manifest: Manifest = opened.manifest
        self._generation: Generation = opened.generation
        self._locks: list[int] = opened.locks
        self._segment_start = 0
        self._segment_bytes = options.segment_size_bytes
        self._release_below = 0
        #: Entries below this index are in a synced commit of the database, so their segments need not stay open (D32).
        self.stored_below_index = 0
        self._closing = False
        #: Set by the appending thread while files are missing. Appends then raise `RingFull`, and nothing is drained.
        self.is_paused = False
        #: Held while a thread changes the segments or the manifest.
        self._writing = threading.Lock()
        self._directories: list[HeldDirectory] = []
        self._guard: DirectoryGuard | None = None
        self._wake = Wakeup()
        self._stopped = threading.Event()
        self._threads: list[threading.Thread] = []
        self._bad_sectors = opened.bad_sectors
        self.level: Level = opened.level
        self.medium: Medium = opened.medium
        self.failed: Exception | None = None
        #: Whether a clean close leaves the records in the log buffer, where a salvage can read them.
        self.keeps_buffered_records = False
        #: Why a clean close could not zero the records in the log buffer, or empty.
        self.zeroing_error = ""
        #: Called from the thread that syncs, with the new durable LSN. It is never called with a log buffer in memory,
        #: where a batch is durable when `append` returns.
        self.on_durable: Callable[[int], None] | None = None
        #: Called once when the log fails permanently, from the thread that encountered the error.
        self.on_failed: Callable[[Exception], None] | None = None
        self.drain_durations = Histogram(ETCD_BUCKETS)
        self.sync_durations = opened.segments.sync_durations
        self.buffer_sync_durations = Histogram(ETCD_BUCKETS)
        #: Time at which the oldest record that is not yet on disk was appended, or None if all records are on disk.
        self._lag_since: float | None = None
        #: Start of the current period in which proposals wait for buffer space, or None. `_backpressure_seconds` is the
        #: total of the earlier periods.
        self._full_since: float | None = None
        self._backpressure_seconds = 0.0
        #: The error that currently blocks the drain and is being retried, or None.
        self._drain_failure: OSError | None = None
        self._last_success_seconds = time.time()
        self._counts = {
            "appended_batches": 0,
            "appended_bytes": 0,
            "appended_records": 0,
            "drains": 0,
            "drained_bytes": 0,
            "drain_errors": 0,
            "drain_errors_space": 0,
            "drain_errors_sync": 0,
            "drain_errors_io": 0,
            "released_segments": 0,
            "ring_full": 0,
        }
        self._high_watermark_bytes = 0

    @staticmethod
    def open(options: LogOptions) -> tuple[Log, Recovered]:
        """Opens or creates a member's log: recovers it, makes it durable and starts a new generation (D3, D8).

        Raises `Refused`, `DurabilityTooLow`, `Owned` or `Unusable`, without changing the log. Each has a one-sentence
        message and an `exit_code`.
        """
        return Log.opener(options)

    # --- appending: one thread ---

    @abstractmethod
    def append(self, batch: Sequence[Record]) -> int:
        """Appends the records of one event loop iteration, and returns the LSN at which they end.

        The records are durable once `durable_lsn` has reached that LSN. Raises the engine's `RingFull` if there is no
        space until more is drained. Raises ValueError if an entry would leave a gap, or if the term or vote would
        regress. Nothing is appended in either case. Raises `LogFailed` if the log has failed or is closed, and the
        member must then stop.
        """

    @property
    @abstractmethod
    def durable_lsn(self) -> int:
        """The LSN below which all records are durable at the log's durability `level`."""

    @abstractmethod
    def pressure(self) -> float:
        """Returns the buffer's fill ratio, from 0 to 1. Batches shrink from 0.75, and proposals wait from 0.9 (D6)."""

    @abstractmethod
    def headroom(self) -> int:
        """Returns the number of free bytes in the buffer."""

    def _check_usable(self) -> None:
        if self.failed is not None:
            raise LogFailed(f"the log failed: {self.failed}") from self.failed
        if self._closing:
            raise LogFailed("the log is closed")
        if self.is_paused:
            raise RingFull("files of the log are missing")

    def _preamble(self) -> list[Record]:
        return preamble(self._index)

    def _appended(self, count: int, size_bytes: int, used_bytes: int, capacity_bytes: int) -> None:
        """Updates the statistics and the backpressure state after an append.

        `used_bytes` is the used part of the buffer's capacity `capacity_bytes`. A concurrent drain may already have
        reduced it.
        """
        counts = self._counts
        counts["appended_batches"] += 1
        counts["appended_records"] += count
        counts["appended_bytes"] += size_bytes
        self._high_watermark_bytes = max(self._high_watermark_bytes, used_bytes)
        if self._lag_since is None:
            self._lag_since = now()
        if used_bytes >= PRESSURE_FULL * capacity_bytes or self._full_since is not None:
            self._track_pressure()

    # --- reading: any thread ---

    @property
    def first_index(self) -> int:
        """The index of the first retained entry, or `last_index` + 1 if the log is empty."""
        return self._index.first_index

    @property
    def last_index(self) -> int:
        return self._index.last[0]

    def term(self, index: int) -> int | None:
        """Returns the term of the entry at `index`, or None if the index is outside the log.

        For the entry just before the first retained one, it returns the term if that is known, and 0 otherwise.
        """
        return self._index.term(index)

    def tail_index(self, max_bytes: int) -> int:
        """Returns the lowest index such that the entries from there to the end take at most `max_bytes` in the log."""
        return self._index.tail(max_bytes)

    def read_entries(self, lo: int, hi: int, max_bytes: int) -> list[StoredEntry]:
        """Reads and validates the durable entries in [lo, hi), up to about `max_bytes` but at least one entry.

        The result stops before the first entry that is not yet durable. It is empty if `lo` is released or does not
        exist. Raises `LogFailed` if the stored data is damaged.
        """
        found: list[StoredEntry] = []
        places = self._index.locate(lo, hi, max_bytes)
        durable = self.durable_lsn
        position = 0
        while position < len(places) and places[position][1] < durable:
            segment = self._segments.segment_at(places[position][1])
            end = position + 1
            limit = segment.end_lsn if segment is not None else durable
            while end < len(places) and places[end - 1][1] < places[end][1] < limit:
                end += 1
            run = places[position:end]
            if segment is None:
                read = self._read_undrained(run)
                if read is None:
                    continue  # drained concurrently, so the entries are now in a segment
            else:
                try:
                    read = self._segments.read(segment, run)
                except FileNotFoundError:
                    read = []
            if not read:
                break  # released concurrently, or not yet written
            found += read
            position = end
        return found

    @abstractmethod
    def _read_undrained(self, run: list[tuple[int, int, int]]) -> list[StoredEntry] | None:
        """Reads entries that were not yet in a synced segment. `run` lists each as (index, LSN, size in bytes).

        Returns None if the entries have reached a segment in the meantime. Returns an empty list if they were released
        or are not yet stored anywhere.
        """

    def verify_segment(self, lsn: int, on_read: Callable[[int], object]) -> int | None:
        """Reads all synced records of the first segment that ends after `lsn`. Safe on any thread.

        Returns the LSN at which they end, or None if there is no such segment. Calls `on_read` with the size of each
        chunk. Raises `Refused` if the segment is damaged, and OSError for a problem that an administrator can fix.
        """
        return self._segments.verify(lsn, on_read)

    # --- deleted files (D32) ---

    def hold_files(self, anchors: Sequence[Path] = ()) -> None:
        """Keeps the log's files open. The caller must then poll `missing_files`, because no deletion fails the log.

        The data directory counts as emptied once it has lost all `anchors`.
        """
        with self._writing:
            if self._guard is None:
                self._directories = [HeldDirectory(path) for path in self._directory_paths()]
                self._segments.hold_files()
                self._guard = DirectoryGuard(self._options.data_dir, self._options.segment_folder)
            if not self._guard.is_gone:
                self._guard.hold(anchors or [self._options.data_dir])

    def moved_directories(self) -> dict[Path, Path]:
        """Returns the new locations of the data directory and the segments' directory, if they were moved."""
        return {held.path: to for held in self._directories[:2] if (to := held.moved_to) is not None}

    def _directory_paths(self) -> list[Path]:
        return [self._options.data_dir, self._options.segment_folder]

    def missing_files(self) -> list[Path]:
        """Returns the files and directories that have lost their names. Safe on any thread, and raises OSError."""
        if not self._find_missing():
            return []
        with self._writing:  # The background thread may have been releasing or rebuilding a segment.
            return self._find_missing()

    def _find_missing(self) -> list[Path]:
        if self._guard is not None and self._guard.is_gone:
            return [self._options.data_dir]
        found = [directory.path for directory in self._directories if directory.is_missing]
        found += [segment.path for segment in self._segments.missing()]
        manifest = self._options.data_dir / MANIFEST_FILE
        return found if manifest.exists() else [*found, manifest]

    def lacks_closed_segment(self) -> bool:
        """Returns whether a segment is missing that `save_missing_files` cannot copy. Raises OSError."""
        with self._writing:
            return any(self._segments.held.descriptor(segment.path) is None for segment in self._segments.missing())

    def save_missing_files(self, below_index: int) -> None:
        """Writes the missing files again, on any thread. Requires `is_paused`. Raises OSError or `LogError`.

        `below_index` is as in `release`. It applies only if a deleted segment is not open, or if space is short.
        """
        assert self.is_paused
        with self._writing:
            self._save_missing(below_index)

    def _save_missing(self, below_index: int) -> None:
        data_directory, segment_directory, *_ = self._directories
        require_directory(data_directory.path)
        with contextlib.suppress(ManifestInvalid):
            if (found := read_manifest(data_directory.path)) is not None and found.nonce != self._manifest.nonce:
                raise name_taken(data_directory.path / MANIFEST_FILE)
        self._save_directory(segment_directory)
        self._segments.save_missing(below_index, self._index)
        self._write_manifest(self._manifest)

    def _save_directory(self, directory: HeldDirectory, lock_as: str = "") -> None:
        if directory.is_missing:
            directory.create_again(self._files)
            if lock_as:
                self._locks.append(lock(directory.path, lock_as))
            directory.reopen()

    def dispensable_files(self) -> set[Path]:
        """Returns the paths that a start would not need, although the running log does."""
        return set()

    def resume(self) -> None:
        """Ends `is_paused`. Requires that no file is missing."""
        self.is_paused, self._drain_failure = False, None
        self._wake.set()

    def _may_retry(self, error: OSError) -> bool:
        return may_retry(error) or (isinstance(error, (FileNotFoundError, DirectoryGone)) and bool(self._directories))

    # --- background ---

    def release(self, below_index: int) -> None:
        """Allows the background thread to delete segments that hold only entries below `below_index`.

        The caller must already have stored those entries in a synced commit (D14).
        """
        if below_index > self._release_below:
            self._release_below = below_index
            self._wake.set()

    def limit_segment_size(self, size_bytes: int) -> None:
        """Starts new segments at `size_bytes` if that is less than the configured size."""
        self._segment_bytes = min(size_bytes, self._options.segment_size_bytes)

    def drain_eagerly(self, eager: bool) -> None:  # noqa: B027  # disk mode has nothing to drain
        """Sets whether each batch is drained immediately, instead of after the drain interval or size."""

    def _write_and_release(self, write: Callable[[], None]) -> None:
        """Writes to the segments and deletes released ones, whose space a failed write may need for its retry."""
        with self._writing:
            if self.is_paused:
                return
            try:
                write()
            except OSError as error:
                if may_retry(error):
                    self._release_segments(self._manifest.drained_lsn)  # The manifest may lag behind the segments.
                raise
            self._release_segments()
            self._segments.close_stored(self.stored_below_index)

    def _release_segments(self, proven_lsn: int = LSN_LIMIT) -> None:
        if self._release_below:
            released = self._segments.release(self._release_below, self._index, proven_lsn=proven_lsn)
            self._counts["released_segments"] += released

    def _drained_to_disk(self) -> None:
        """Records a successful drain or flush."""
        self._drain_failure = None
        self._last_success_seconds = time.time()

    def _drain_error(self, error: OSError) -> None:
        """Counts a disk error of the drain by its kind, and keeps it for `alarms`."""
        counts = self._counts
        counts["drain_errors"] += 1
        sync = isinstance(error, SyncFailed)
        counts["drain_errors_sync" if sync else "drain_errors_space" if may_retry(error) else "drain_errors_io"] += 1
        self._drain_failure = error

    def _pause(self) -> None:
        """Sleeps before a retry, even if work is pending. Returns early if the log is closed."""
        self._stopped.wait(min(self._options.drain_interval_seconds, RETRY_SECONDS))

    def _track_pressure(self) -> None:
        """Tracks the time during which proposals wait for buffer space.

        Both the appending thread and the drain thread call it after they change the fill ratio.
        """
        full, since = self.pressure() >= PRESSURE_FULL, self._full_since
        if full and since is None:
            self._full_since = now()
        elif not full and since is not None:
            self._full_since = None
            self._backpressure_seconds += now() - since

    def _fail(self, error: Exception) -> None:
        """Records the first fatal error and calls `on_failed`. Nothing becomes durable afterwards, so the member must
        stop (D15)."""
        if self.failed is None:
            self.failed = error
            if self.on_failed is not None:
                self.on_failed(error)

    def _start_thread(self, name: str, target: Callable[[], None]) -> None:
        thread = daemon(name, lambda: run_or_report(target, self._fail))
        thread.start()
        self._threads.append(thread)

    def _wake_threads(self) -> None:
        self._wake.set()

    def _stop_thread(self) -> None:
        """Stops all background threads."""
        self._closing = True
        self._stopped.set()
        self._wake_threads()
        threads, self._threads = self._threads, []
        for thread in threads:
            if thread is not threading.current_thread():
                thread.join()

    def left_places(self, places: tuple[RingDirectory, ...]) -> None:
        """Records the former log buffer directories that could not be cleaned up, for the next manifest write."""
        self._manifest = self._manifest.replace(old_places=places)

    def _write_manifest(self, manifest: Manifest) -> None:
        path = self._options.data_dir / MANIFEST_FILE
        if self._directories and not (self.is_paused or self._closing or path.exists()):
            raise FileNotFoundError(errno.ENOENT, "its manifest was deleted")  # The directory may be being emptied.
        write_manifest(self._files, self._options.data_dir, manifest)
        self._manifest = manifest

    def close(self, clean: bool = True) -> None:
        """Closes the log.

        If `clean` is true, the log is drained and marked clean, and the records in its buffer are then zeroed (D9).
        Otherwise its files are left in the same state as after a crash. Raises `LogFailed` if the log could not be
        marked clean. It is then still closed, and left as after a crash.
        """
        if not self._locks:
            return
        self._stop_thread()
        try:
            if clean:
                self._close_clean()
        finally:
            self._close_files()
            self._unlock()

    def _close_clean(self) -> None:
        if self.failed is not None:
            raise LogFailed(f"the log failed and is not marked clean: {self.failed}") from self.failed
        try:
            if self._follow_directories():
                self._mark_clean()
        except (OSError, LogCorrupt) as error:
            self._fail(error)
            raise LogFailed(f"the log could not be written to disk and is not marked clean: {error}") from error

    def _follow_directories(self) -> bool:
        """Directs the last drain to the open directories if they were moved. Returns False if they were deleted."""
        if self._guard is None:
            return True
        data, segments = self._directories[:2]
        if not (self._guard.is_gone or segments.is_missing):
            return True
        self._options = replace(self._options, data_dir=data.open_path)
        return self._guard.recognizes(data.open_path) and self._segments.relocate(segments.open_path)

    @abstractmethod
    def _mark_clean(self) -> None:
        """Writes all records to disk and marks the log clean, the manifest last. Raises OSError or `LogCorrupt`."""

    def _close_files(self) -> None:
        self._segments.close()
        self._segments.held.close()
        if self._guard is not None:
            self._guard.close()
        while self._directories:
            self._directories.pop().close()

    def retire(self) -> None:
        """Closes the log and deletes its log buffers, its segments and finally its manifest.

        The caller must have checked that rule M10 permits this.
        """
        self._stop_thread()
        self._close_files()
        self._segments.forget()
        options, identity = self._options, self._options.identity
        wipe(
            self._files,
            options.data_dir,
            options.segment_folder,
            options.adr_path,
            (identity.cluster_id, identity.number),
            options.environment,
        )
        self._unlock()

    def _unlock(self) -> None:
        locks, self._locks = self._locks, []
        for fd in locks:
            os.close(fd)

    # --- statistics ---

    @property
    def stored_bytes(self) -> int:
        """The size of the records in the segments, whether synced or not."""
        return self._segments.total_bytes() + self._segments.unsynced_bytes()

    @property
    def unwritten_bytes(self) -> int:
        """The approximate size of the records that have yet to reach a segment."""
        return max(int(self.pressure() * self._options.adr_size_bytes) - self._segments.unsynced_bytes(), 0)

    @property
    def lacks_space(self) -> bool:
        """Whether the last write to the segments or the manifest ran out of space."""
        failure = self._drain_failure
        return failure is not None and may_retry(failure) and self._behind

    def lag_seconds(self) -> float:
        """Returns the age of the oldest record that is not yet on disk, or 0 if all records are on disk."""
        if not self._behind:
            return 0.0
        since = self._lag_since
        if since is None:  # lost in a race between an append and the end of a drain, so measure from now
            since = self._lag_since = now()
        return max(0.0, now() - since)

    @property
    @abstractmethod
    def _behind(self) -> bool:
        """Whether there are records that are not on disk yet."""

    def backpressure_seconds(self) -> float:
        """Returns the total time during which proposals had to wait for buffer space (D6)."""
        since = self._full_since
        return self._backpressure_seconds + (0.0 if since is None else max(0.0, now() - since))

    def alarms(self) -> dict[str, str]:
        """Returns the messages of the active alarms by name (docs/internals/durability-rules.md). Thread-safe.

        An alarm may clear by itself, and does not put acknowledged writes at risk.
        """
        found: dict[str, str] = {}
        lag, failure, limit = self.lag_seconds(), self._drain_failure, self._options.stalled_after_seconds
        if failure is not None:
            where, reason = self._options.segment_folder, failure.strerror or str(failure)
            if may_retry(failure):
                found[ALARM_NO_SPACE] = (
                    f"no space for the log in {where}: {reason}; free disk space, and writing resumes automatically"
                )
            else:
                found[ALARM_FAILING] = (
                    f"the log could not be written to {where}: {reason}; retrying with a new segment file"
                )
        if lag > limit + (self._options.drain_interval_seconds if self._options.adr_path is not None else 0.0):
            where = self._options.segment_folder
            found[ALARM_STALLED] = f"no log records were written to disk in {where} for {lag:.0f} s"
        since = self._full_since
        if since is not None and now() - since > limit:
            found[ALARM_FULL] = (
                f"the log buffer is {self.pressure():.0%} full: writes are blocked until more of it is drained to disk"
            )
        return found

    def stats(self) -> dict[str, int]:
        """Returns the log's counters and gauges. Each name includes its unit."""
        return {
            **self._counts,
            "durable_lsn": self.durable_lsn,
            "drained_lsn": self._segments.end_lsn,
            "segment_bytes": self._segments.total_bytes(),
            "segments": self._segments.count(),
            "entries": len(self._index),
            "high_watermark_bytes": self._high_watermark_bytes,
            "generation": self._generation.number,
            "unsafe_shutdowns": self._manifest.unsafe_shutdowns or 0,
            "bad_sectors": self._bad_sectors,
            "segment_rebuilds": self._segments.rebuilds,
            "backpressure_milliseconds": round(self.backpressure_seconds() * 1000),
            "drain_lag_milliseconds": round(self.lag_seconds() * 1000),
            "last_drain_unix_milliseconds": round(self._last_success_seconds * 1000),
        }

    @property
    def nonce(self) -> bytes:
        """The random nonce that was generated when the log was opened (M5)."""
        return bytes.fromhex(self._manifest.nonce)

    @property
    def generation(self) -> int:
        return self._generation.number


def now() -> float:
    return time.monotonic()
