"""Finds the member's memory limit, and derives the sizes of its caches and queues from it.

The index of keys is not covered. Its size depends on the data, and docs/planning.md explains how to allow for it.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Final

from raftkv_node.server.runtime.heap import KEPT_FREE_BYTES
from raftkv_node.store.store import DEFAULT_BUFFER_LIMIT_BYTES, DEFAULT_VALUE_CACHE_BYTES

BASE_BYTES: Final = 128 << 20
"""Memory that an empty member needs. The budgets are fractions of the remainder."""
MIN_SPARE_BYTES: Final = 32 << 20
"""The remainder that is assumed under an even lower limit, so that the member still makes progress."""
_UNLIMITED_BYTES: Final = 1 << 60
"""cgroup v1 reports the absence of a limit as a number above this one."""
_PROC: Final = Path("/proc/self")


@dataclass(frozen=True, slots=True)
class MemoryBudget:
    """Size limits of a member's caches and queues. The defaults apply without a memory limit."""

    limit_bytes: int = 0
    """The memory limit, or 0 if there is none."""
    value_cache_bytes: int = DEFAULT_VALUE_CACHE_BYTES
    backend_buffer_bytes: int = DEFAULT_BUFFER_LIMIT_BYTES
    """Applied changes that are not committed to the backend yet."""
    waiting_write_bytes: int = 128 << 20
    inbox_bytes: int = 128 << 20
    """Requests that the engine has received and the event loop has not taken yet."""
    connection_bytes: int = 64 << 20
    """The engine's limit for the requests and for the unsent responses of one connection."""
    stream_bytes: int = 256 << 20
    """Unsent messages of all streams."""
    chunk_bytes: int = 64 << 20
    """The chunks of all ranges that are read in parts."""
    unread_response_bytes: int = 256 << 20
    """Unsent responses, above which further large responses are sent in parts or wait."""
    read_bytes: int = 0
    """Memory of all reads that workers are building responses for. 0 means unlimited."""
    kept_free_bytes: int = KEPT_FREE_BYTES
    """Free memory that the allocator keeps for each thread."""

    @staticmethod
    def for_limit(limit_bytes: int | None) -> MemoryBudget:
        """Returns the budget for a memory limit, if there is one. A limit never raises a size above its default."""
        default = DEFAULT_BUDGET
        if not limit_bytes:
            return default
        spare = max(limit_bytes - BASE_BYTES, MIN_SPARE_BYTES)
        return MemoryBudget(
            limit_bytes=limit_bytes,
            value_cache_bytes=min(spare // 8, default.value_cache_bytes),
            backend_buffer_bytes=min(spare // 16, default.backend_buffer_bytes),
            waiting_write_bytes=min(spare // 8, default.waiting_write_bytes),
            inbox_bytes=min(spare // 16, default.inbox_bytes),
            # The engine signals a full stream with this value, so it must exceed the watch hub's limit per stream.
            connection_bytes=min(max(spare // 8, 16 << 20), default.connection_bytes),
            stream_bytes=min(spare // 8, default.stream_bytes),
            chunk_bytes=min(spare // 16, default.chunk_bytes),
            unread_response_bytes=min(spare // 8, default.unread_response_bytes),
            read_bytes=spare // 4,
            kept_free_bytes=min(spare // 32, default.kept_free_bytes),
        )


DEFAULT_BUDGET: Final = MemoryBudget()


def cgroup_memory_limit(proc: Path = _PROC) -> int:
    """Returns the lowest memory limit of this process's cgroup and its visible ancestors, or 0 if there is none.

    Both cgroup v1 and v2 are read, because a host may mount both. Files that cannot be read impose no limit.
    """
    limits = [
        int(text)
        for file in _limit_files(_read(proc / "cgroup"), _read(proc / "mountinfo"))
        if (text := _read(file).strip()).isdecimal()  # cgroup v2 writes "max" for no limit
    ]
    return min((limit for limit in limits if 0 < limit < _UNLIMITED_BYTES), default=0)


def _limit_files(cgroups: str, mounts: str) -> list[Path]:
    """Returns the files that may hold a limit, given the texts that cgroups(7) and proc_pid_mountinfo(5) describe."""
    paths: dict[str, str] = {}
    for controllers, path in re.findall(r"^\d+:([^:\n]*):(.+)$", cgroups, re.MULTILINE):
        paths.update(dict.fromkeys(controllers.split(","), path))
    files: list[Path] = []
    for root, mount_point, kind, options in re.findall(
        r"^\S+ \S+ \S+ (\S+) (\S+) .* - (cgroup2?) \S+ (\S+)$", mounts, re.MULTILINE
    ):
        controller, name = ("", "memory.max") if kind == "cgroup2" else ("memory", "memory.limit_in_bytes")
        if controller not in paths or (controller and controller not in options.split(",")):
            continue
        own, mounted = PurePosixPath(paths[controller]), _unescape(root)
        if own.is_relative_to(mounted) and ".." not in own.parts:
            below = own.relative_to(mounted)
            files += [Path(_unescape(mount_point), directory, name) for directory in (below, *below.parents)]
    return files


def _unescape(field: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), field)


def resident_bytes(proc: Path = _PROC) -> int:
    """Returns this process's resident memory without mapped files, which the kernel can reclaim. 0 if unknown."""
    sizes = re.findall(r"^Rss(?:Anon|Shmem):\s+(\d+) kB$", _read(proc / "status"), re.MULTILINE)
    return sum(map(int, sizes)) << 10


def _read(file: Path) -> str:
    try:
        return file.read_text(errors="surrogateescape")
    except OSError:
        return ""
