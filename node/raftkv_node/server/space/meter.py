"""Measures a member's volumes and adjusts their ballast on a worker thread, because a volume may stall."""

from __future__ import annotations

import contextlib
from queue import Full
from typing import Final, NamedTuple

from raftkv_node.adr.free_space import Usage
from raftkv_node.adr.log import Log
from raftkv_node.adr.options import SEGMENT_DIRECTORY
from raftkv_node.adr.volume import BALLAST_UNITS, Volume
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.runtime.faults import contain
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.space.budget import Space
from raftkv_node.store.backend.environment import file_bytes
from raftkv_node.store.backend.install import BACKEND
from raftkv_node.store.backend.reservation import RECORD_OVERHEAD_BYTES
from raftkv_node.store.backend.schema import DATA_FILE
from raftkv_node.store.store import Store

INTERVAL_SECONDS: Final = 1.0
"""Interval between measurements while space is plentiful."""
BALLAST_DELAY_SECONDS: Final = 600.0
LOW_SPACE_BYTES: Final = 2 << 30
"""With more free space, the ballast waits for `BALLAST_DELAY_SECONDS` or for a database of its own size. Short-lived
members that share a disk therefore create none."""


def volumes_of(config: NodeConfig) -> list[Volume]:
    """Returns the volume of the data directory, and that of the segments if it is another one."""
    directories, segments = [config.data_dir], config.adr_drain_dir or config.data_dir / SEGMENT_DIRECTORY
    with contextlib.suppress(OSError):
        if segments.stat().st_dev != config.data_dir.stat().st_dev:
            directories.append(segments)
    return [Volume(directory, config.max_request_bytes) for directory in directories]


def release_ballast_for_start(config: NodeConfig) -> None:
    """Frees the ballast if the recovery of the log or a repair of the backend may need its space."""
    for volume in volumes_of(config):
        with contextlib.suppress(OSError):
            held_bytes = volume.ballast_bytes()
            needed_bytes = 2 * config.adr_size + held_bytes + file_bytes(config.data_dir / BACKEND / DATA_FILE)
            if held_bytes and volume.usage().free_bytes < needed_bytes:
                volume.release(held_bytes)


class Reading(NamedTuple):
    """One measurement of a volume."""

    volume: Volume
    usage: Usage
    ballast_bytes: int
    own_bytes: int
    """The size of the backend and the log at that time. Their later growth is known without a measurement."""


class Meter:
    """The latest measurements. The backend is on the first volume, and the log on the last."""

    def __init__(self, volumes: list[Volume], log: Log, store: Store, workers: Workers) -> None:
        self._volumes = volumes
        self._log = log
        self._store = store
        self._workers = workers
        self._started_at = self._measured_at = 0.0
        self._is_measuring = False
        self.readings: list[Reading] = []
        """A reading for each volume that reports its size."""
        self._measure()

    def tick(self, now: float, is_urgent: bool) -> None:
        """Starts a measurement if one is due."""
        self._started_at = self._started_at or now
        if self._volumes and not self._is_measuring and (is_urgent or now - self._measured_at >= INTERVAL_SECONDS):
            self._is_measuring, self._measured_at = True, now
            try:
                self._workers.submit(self._run)
            except Full:
                self._is_measuring = False

    def _run(self) -> None:
        try:
            self._measure()
        except Exception as error:  # The last readings stay in effect until the next measurement.
            contain(self._workers, "volume-meter", error)
        self._is_measuring = False

    def _measure(self) -> None:
        readings = []
        for volume in self._volumes:
            with contextlib.suppress(OSError):
                readings.append(self._read(volume))
        self.readings = [reading for reading in readings if reading.usage.total_bytes]

    def _read(self, volume: Volume) -> Reading:
        usage, has_log = volume.usage(), volume is self._volumes[-1]
        unit = volume.unit_bytes(usage)
        if has_log and self._log.lacks_space and usage.free_bytes > BALLAST_UNITS * unit:
            volume.release(unit // 4)  # A disk quota is not part of the reported free space.
        may_grow = (
            usage.free_bytes - usage.reserved_bytes <= LOW_SPACE_BYTES
            or self._store.db_size_bytes >= BALLAST_UNITS * unit
            or self._measured_at - self._started_at >= BALLAST_DELAY_SECONDS
        )
        volume.adjust_ballast(self._log.unwritten_bytes if has_log else 0, may_grow)
        own_bytes = self._own_bytes(volume)
        usage, ballast_bytes = volume.measure()
        return Reading(volume, usage, ballast_bytes, min(own_bytes, self._own_bytes(volume)))

    def _own_bytes(self, volume: Volume) -> int:
        backend = self._store.backend
        backend_bytes = max(backend.size_bytes, backend.reservation.end_bytes) if volume is self._volumes[0] else 0
        return backend_bytes + (self._log.stored_bytes if volume is self._volumes[-1] else 0)

    def space(self, reading: Reading, unapplied_bytes: int) -> Space:
        """Returns the current use of a volume. `unapplied_bytes` is the data in the entries that wait to be applied."""
        volume, usage, backend = reading.volume, reading.usage, self._store.backend
        available_bytes = usage.free_bytes + reading.ballast_bytes + reading.own_bytes - self._own_bytes(volume)
        space = Space(volume.unit_bytes(usage), available_bytes)
        if volume is self._volumes[-1]:
            space = space._replace(log_bytes=self._log.stored_bytes, unwritten_log_bytes=self._log.unwritten_bytes)
        if volume is self._volumes[0]:
            queued_bytes = backend.queue.buffered_bytes + RECORD_OVERHEAD_BYTES * backend.queue.queued_records
            reserved_bytes = max(backend.reservation.end_bytes - backend.size_bytes, 0)
            space = space._replace(
                free_page_bytes=backend.size_bytes - backend.size_in_use_bytes,
                uncommitted_bytes=unapplied_bytes + max(queued_bytes - reserved_bytes, 0),
            )
        return space
