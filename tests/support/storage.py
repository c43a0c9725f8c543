"""The storage that this host offers to tests, which may be a tmpfs, a disk without barriers or a small /dev/shm."""

from __future__ import annotations

import os
import shutil
import tempfile
from pathlib import Path

from raftkv_node.adr.disk_durability import Disks
from raftkv_node.adr.level import Level

_SHARED_MEMORY = Path("/dev/shm")
_MIN_FREE_BYTES = 1 << 30


def fast_directory() -> Path:
    """Returns /dev/shm, or the temporary directory if /dev/shm is too small, as in a default Docker container."""
    if os.access(_SHARED_MEMORY, os.W_OK) and shutil.disk_usage(_SHARED_MEMORY).free >= _MIN_FREE_BYTES:
        return _SHARED_MEMORY
    return Path(tempfile.gettempdir())


def reports_deleted_files(directory: Path) -> bool:
    """Returns whether the link count of an open file becomes 0 when it is replaced. On fuse-overlayfs, it does not."""
    with tempfile.NamedTemporaryFile(dir=directory) as replaced:
        other = Path(f"{replaced.name}.new")
        other.touch()
        other.rename(replaced.name)
        replaced.truncate(1)  # The kernel then asks the file system for the count.
        return os.fstat(replaced.fileno()).st_nlink == 0


def disk_level(directory: Path) -> Level:
    """Returns the durability level of disk mode in an existing directory."""
    return Disks().durability(directory).level


def durability_variables(directory: Path) -> dict[str, str]:
    """Returns the variable that a member requires to accept `directory`. On a durable disk, the default is tested.

    A test's own ``--minimum-durability`` takes precedence.
    """
    level = disk_level(directory)
    return {} if level == Level.POWER else {"RAFTKV_MINIMUM_DURABILITY": level.value}
