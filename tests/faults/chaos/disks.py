"""A per-member disk that can be slow, stalled, full or failing: a `slowfs` mount over a directory.

This module builds, mounts, controls and stops `tests/support/slowfs`. If several faults are active on one disk, the
most severe value of each setting applies.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path

CRATE = Path(__file__).parents[2] / "support" / "slowfs"
RECENT_FAULT_SECONDS = 15.0
"""A member may exit up to this long after a disk fault is healed, because it retries several times first."""
MOUNT_SECONDS = 20.0


@dataclass(frozen=True)
class DiskFault:
    """A disk fault."""

    flush_ms: int = 0
    """Latency added to each flush."""
    stalled: bool = False
    """No flush returns."""
    fail_flushes: int = 0
    """Number of flushes that fail with EIO."""
    free_bytes: int | None = None
    """Bytes that can still be written before writes fail with ENOSPC."""
    write_ms: int = 0
    """Latency added to each write."""
    write_interval_us: int = 0
    """Minimum time between the starts of two writes."""
    permits_exit: bool = False
    """Whether a member may exit with a storage error, or refuse to start."""


def usable() -> str:
    """Returns the reason why this machine cannot mount `slowfs`, or an empty string if it can."""
    if not os.access("/dev/fuse", os.R_OK | os.W_OK):
        return "no access to /dev/fuse"
    if os.geteuid() != 0 and shutil.which("fusermount3") is None:
        return "neither root nor fusermount3"
    if shutil.which("cargo") is None:
        return "no cargo to build it with"
    return ""


@cache
def build() -> Path:
    """Builds `slowfs` if necessary, and returns the path of the binary."""
    subprocess.run(
        ["cargo", "build", "--quiet", "--release", "--locked", "--manifest-path", str(CRATE / "Cargo.toml")],
        check=True,
    )
    return CRATE / "target" / "release" / "slowfs"


class Disk:
    """A `slowfs` mount at `mount`, backed by a sibling directory."""

    def __init__(self, folder: Path) -> None:
        self.mount = folder / "disk"
        self._backing = folder / "backing"
        self._control = folder / "disk-control"
        self._lock = threading.Lock()
        self._active_faults: list[DiskFault] = []
        self._healed_at = float("-inf")
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        self.mount.mkdir(parents=True)
        self._backing.mkdir()
        self._control.write_text("")
        self._process = subprocess.Popen(
            [str(build()), str(self._backing), str(self.mount), str(self._control)], stdin=subprocess.DEVNULL
        )
        end = time.monotonic() + MOUNT_SECONDS
        while not os.path.ismount(self.mount):
            assert self._process.poll() is None, f"slowfs ended with {self._process.returncode}"
            assert time.monotonic() < end, "slowfs does not mount"
            time.sleep(0.02)

    def stop(self) -> None:
        """Unmounts the disk. Operations on its open files then fail."""
        if self._process is None:
            return
        self._process.kill()
        self._process.wait()
        subprocess.run(["umount", "--lazy", str(self.mount)], check=False, stderr=subprocess.DEVNULL)
        self._process = None

    def backing_of(self, path: Path) -> Path:
        """Returns the file that plays the device for a file under `mount`."""
        return self._backing / path.relative_to(self.mount)

    def had_recent_fault(self) -> bool:
        """Whether an active or recent disk fault can explain an exit of the member's process."""
        with self._lock:
            is_troubled = any(trouble.permits_exit for trouble in self._active_faults)
            return is_troubled or time.monotonic() - self._healed_at < RECENT_FAULT_SECONDS

    @contextmanager
    def inject(self, trouble: DiskFault) -> Iterator[None]:
        """Applies a fault for the duration of the block."""
        with self._lock:
            self._active_faults.append(trouble)
            self._write_control_file()
        try:
            yield
        finally:
            with self._lock:
                self._active_faults.remove(trouble)
                if trouble.permits_exit:
                    self._healed_at = time.monotonic()
                self._write_control_file()

    def _write_control_file(self) -> None:
        """Rewrites the control file, which `slowfs` polls many times per second."""
        rooms = [one.free_bytes for one in self._active_faults if one.free_bytes is not None]
        lines = [
            f"flush_ms {max((one.flush_ms for one in self._active_faults), default=0)}",
            f"stalled {int(any(one.stalled for one in self._active_faults))}",
            f"fail_flushes {max((one.fail_flushes for one in self._active_faults), default=0)}",
            f"room_bytes {min(rooms, default=-1)}",
            f"write_ms {max((one.write_ms for one in self._active_faults), default=0)}",
            f"write_interval_us {max((one.write_interval_us for one in self._active_faults), default=0)}",
        ]
        fresh = self._control.with_suffix(".new")
        fresh.write_text("\n".join(lines) + "\n")
        fresh.replace(self._control)
