"""A block device that can stop completing writes. It requires root.

The device is a loop device whose file is on a second scratch file system. Freezing that file system stalls the device.
The file system on the device keeps accepting writes into the page cache, as it does on a stalled cloud volume.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

_VOLUME_BYTES = 4 << 30
# The shell thaws when its input closes or its time is over, so a killed test leaves nothing frozen.
_FREEZE = "trap '' HUP INT TERM PIPE; fsfreeze --freeze . || exit; echo frozen; read -t $0; fsfreeze --unfreeze ."


def can_stall_disks() -> bool:
    has_tools = all(map(shutil.which, ("mkfs.ext4", "fsfreeze")))
    return has_tools and os.geteuid() == 0 and os.access("/dev/loop-control", os.W_OK)


@contextmanager
def loop_file_system(image: Path, size_bytes: int, mount: Path) -> Iterator[None]:
    """Creates an ext4 file system in a new sparse file, and mounts it for the duration of the block."""
    with image.open("xb") as file:
        file.truncate(size_bytes)
    mount.mkdir()
    subprocess.run(["mkfs.ext4", "-q", image], check=True)
    subprocess.run(["mount", "-o", "loop,noinit_itable", image, mount], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", mount], check=True)  # A loop device releases its file asynchronously.
        image.unlink()


@dataclass(frozen=True)
class StallingDisk:
    """A mounted volume, and the file system that stores it."""

    volume: Path
    backing: Path

    @contextmanager
    def stalled(self, max_seconds: int) -> Iterator[None]:
        """Stalls the device until the block exits or the time is over."""
        if not self.backing.is_mount():  # fsfreeze would freeze the file system that contains the directory.
            raise RuntimeError(f"the scratch file system {self.backing} is not mounted")
        command, pipe = ["bash", "-c", _FREEZE, str(max_seconds)], subprocess.PIPE
        with subprocess.Popen(command, cwd=self.backing, stdin=pipe, stdout=pipe, start_new_session=True) as shell:
            assert shell.stdout is not None and shell.stdout.readline() == b"frozen\n"
            yield
        assert shell.returncode == 0, f"{self.backing} is still frozen; run fsfreeze --unfreeze on it"


@contextmanager
def stalling_disk(directory: Path) -> Iterator[StallingDisk]:
    """Creates both file systems as sparse files in a directory, and deletes them afterwards."""
    disk = StallingDisk(directory / "volume", directory / "backing")
    with (
        loop_file_system(directory / "backing.img", 2 * _VOLUME_BYTES, disk.backing),
        loop_file_system(disk.backing / "volume.img", _VOLUME_BYTES, disk.volume),
    ):
        yield disk
