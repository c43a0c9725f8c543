"""A log whose buffer is on a local disk: ring mode's drain, with disk mode's asynchronous appends.

`append` queues a batch and returns. The sync thread makes all queued batches durable in the buffer and reports that
through `on_durable` (D4). That thread never accesses the data volume, so a stalled drain does not delay it.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from raftkv_node._engine import RingFull
from raftkv_node.adr.local_disk_ring import LocalDiskRing
from raftkv_node.adr.log import ALARM_STALLED, now
from raftkv_node.adr.open_state import OpenState
from raftkv_node.adr.records import Record
from raftkv_node.adr.ring_file import RingHeader
from raftkv_node.adr.ring_log import DrainedLog
from raftkv_node.util.threads import Wakeup


class LocalDiskLog(DrainedLog[LocalDiskRing]):
    """A `Log` with a buffer on a local disk. One background thread syncs the buffer, and another drains it."""

    def __init__(self, opened: OpenState, ring: LocalDiskRing, header: RingHeader, path: Path) -> None:
        super().__init__(opened, ring, header, path)
        self._wake_sync = Wakeup()
        #: Start of the sync that is in progress, or None.
        self._syncing_since: float | None = None

    def begin(self) -> None:
        """Writes and syncs the generation's first records, which puts the generation into use."""
        ring = self._ring
        self._segment_start = ring.end_lsn
        with ring.lock:
            ring.enqueue(self._preamble(), self._index)
        ring.sync()

    def run(self) -> None:
        """Starts the drain thread and the sync thread."""
        super().run()
        self._start_thread("adr-sync", self._sync_loop)

    # --- appending ---

    def append(self, batch: Sequence[Record]) -> int:
        self._check_usable()
        ring = self._ring
        # The lock keeps a sync from padding between a boundary and its preamble, which must be drained together (D5).
        with ring.lock:
            start = ring.end_lsn
            boundary = start - self._segment_start >= self._segment_bytes
            try:
                end = ring.enqueue([*self._preamble(), *batch] if boundary else batch, self._index)
            except RingFull:
                self._counts["ring_full"] += 1
                self._wake.set()
                raise
            if boundary:
                self._boundaries.append(start)
                self._segment_start = start
        self._appended(len(batch), end - start, ring.used_bytes, self._data_bytes)
        self._wake_sync.set()
        return end

    def pressure(self) -> float:
        return self._ring.used_bytes / self._data_bytes

    def headroom(self) -> int:
        return self._data_bytes - self._ring.used_bytes

    @property
    def _behind(self) -> bool:
        return self._drained != self._ring.end_lsn

    # --- syncing ---

    def _sync_loop(self) -> None:
        while self.failed is None:
            self._wake_sync.wait()
            if self._closing:
                return
            try:
                self.sync()
            except Exception as error:
                self._fail(error)

    def sync(self) -> None:
        """Makes all queued batches durable in the buffer. Raises `LogFailed` if the buffer cannot be written."""
        started_at = self._syncing_since = now()
        try:
            if not self._ring.sync():
                return
        finally:
            self._syncing_since = None
        durable = self._ring.durable_lsn
        self.buffer_sync_durations.add(now() - started_at)
        if durable - self._drained >= self._drain_at_bytes:
            self._wake.set()
        # This comes last, because the event loop that it wakes has to wait until this thread releases the GIL.
        if self.on_durable is not None:
            self.on_durable(durable)

    # --- closing ---

    def _wake_threads(self) -> None:
        super()._wake_threads()
        self._wake_sync.set()

    def _mark_clean(self) -> None:
        self.sync()
        super()._mark_clean()

    # --- statistics ---

    def alarms(self) -> dict[str, str]:
        found = super().alarms()
        since = self._syncing_since
        if since is not None and now() - since > self._options.stalled_after_seconds:
            found[ALARM_STALLED] = (
                f"a sync of the log buffer {self._path} has not completed for {now() - since:.0f} s: this member "
                "acknowledges no writes until its local disk responds"
            )
        return found
