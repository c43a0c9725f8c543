"""Measures the space that this process may use on a file system, including blocks that are reserved for it (D25)."""

from __future__ import annotations

import os
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from raftkv_node.adr.disk_durability import Disks, Mount

RESERVING_FILE_SYSTEMS: Final = frozenset({"ext2", "ext3", "ext4", "overlay"})
"""An overlay reports the blocks of its upper layer. btrfs, for example, reports free blocks that no file can get."""
EXT4_INTERNAL_BYTES: Final = 16 << 20
"""ext4 counts up to this much, or 2% of its size, as free although not even root can use it."""
_CAP_SYS_RESOURCE: Final = 1 << 24
_INITIAL_USER_NAMESPACE: Final = ["0", "0", "4294967295"]


class Usage(NamedTuple):
    """The space of a file system. `total_bytes` is 0 if the file system does not report its size."""

    total_bytes: int
    free_bytes: int
    reserved_bytes: int = 0
    """The part of `free_bytes` that unprivileged processes cannot use."""


def usage_of(path: Path) -> Usage:
    """Measures the file system that holds `path`. Raises OSError."""
    found = os.statvfs(path)
    total_bytes = found.f_blocks * found.f_frsize
    reserved_bytes = (found.f_bfree - found.f_bavail) * found.f_frsize - min(total_bytes // 40, EXT4_INTERNAL_BYTES)
    if reserved_bytes <= 0 or not _is_privileged(path):
        reserved_bytes = 0
    return Usage(total_bytes, found.f_bavail * found.f_frsize + reserved_bytes, reserved_bytes)


@lru_cache(maxsize=16)
def _is_privileged(path: Path) -> bool:
    """The result is cached, because a host may have thousands of mounts."""
    try:
        return may_use_reserve(Disks().mount_of(path))
    except (OSError, LookupError, ValueError):
        return False


def may_use_reserve(mount: Mount, process: Path = Path("/proc/self")) -> bool:
    """Applies the rule of ext4. The root user of a rootless container has no privilege on the host's file systems."""
    ids = process / "uid_map"
    if mount.kind not in RESERVING_FILE_SYSTEMS or (
        ids.exists() and ids.read_text().split() != _INITIAL_USER_NAMESPACE
    ):
        return False
    status = {name: values for name, *values in map(str.split, (process / "status").read_text().splitlines())}
    return (
        status["Uid:"][-1] == (mount.option("resuid") or "0")
        or mount.option("resgid") in {status["Gid:"][-1], *status["Groups:"]} - {"0"}
        or bool(int(status["CapEff:"][0], 16) & _CAP_SYS_RESOURCE)
    )
