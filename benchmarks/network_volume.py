"""A model of a cloud's network volume: ext4 on a block device whose every write takes a fixed time. It requires root.

The device is a loop device with direct I/O, whose file is on the slow file system and is stored in memory. Writes
overlap, and a completed write is durable, so a device flush costs nothing more. Reads are not delayed. A delay per
fsync would not be faithful, because an fsync that also commits ext4's journal waits for several writes in a row.
"""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from benchmarks.slow_disk import NoSlowDisk, SlowDisk
from tests.interop.control_plane.stalling_disk import can_stall_disks, loop_file_system

_MEMORY = Path("/dev/shm")
_VOLUME_BYTES = 4 << 30
_BLOCK = bytes(4096)
_PROBES = 50


@dataclass(frozen=True)
class Model:
    """The speed of a network volume."""

    write_ms: int
    max_writes_per_second: int | None = None
    """The cap on the volume's operations. It allows no burst."""

    @property
    def flush_seconds(self) -> float:
        """The expected time of each of many consecutive flushes of one block."""
        return max(self.write_ms / 1000, 1 / self.max_writes_per_second if self.max_writes_per_second else 0)


@dataclass(frozen=True)
class NetworkVolume:
    """A mounted volume. It has no delay outside `slowed`."""

    directory: Path
    _disk: SlowDisk

    @contextmanager
    def slowed(self, model: Model) -> Iterator[None]:
        """Applies a model within the block. Earlier writes are flushed first, so that they do not use up the cap."""
        subprocess.run(["sync", "--file-system", self.directory], check=True)
        with self._disk.writes_take(model.write_ms, model.max_writes_per_second):
            yield

    def flush_seconds(self) -> float:
        """Measures the mean time to overwrite one block and to call fdatasync."""
        with (self.directory / "probe").open("wb", buffering=0) as file:
            file.write(_BLOCK)
            os.fsync(file.fileno())
            began = time.monotonic()
            for _ in range(_PROBES):
                os.pwrite(file.fileno(), _BLOCK, 0)
                os.fdatasync(file.fileno())
            return (time.monotonic() - began) / _PROBES


@contextmanager
def network_volume() -> Iterator[NetworkVolume]:
    """Mounts a new volume, and deletes it afterwards.

    Raises:
        NoSlowDisk: if this machine cannot mount it.
    """
    if not can_stall_disks():
        raise NoSlowDisk("a network volume requires root, loop devices and mkfs.ext4")
    with SlowDisk(_MEMORY) as disk:
        mount = disk.directory.with_name("volume")
        with loop_file_system(disk.directory / "volume.img", _VOLUME_BYTES, mount):
            device = subprocess.check_output(["findmnt", "--noheadings", "--output=SOURCE", mount], text=True).strip()
            # Through the page cache, the device's writes would complete at once.
            subprocess.run(["losetup", "--direct-io=on", device], check=True)
            yield NetworkVolume(mount, disk)
