"""Chooses the playground's directories, and adapts the clusters' default durability to this host's storage."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Any

SHARED_MEMORY = Path("/dev/shm")
MIN_SHARED_MEMORY_BYTES = 1 << 30
"""Free space for a dozen log buffers of the default size. A default Docker container has space for none."""
_LARGE_TEMPORARY_FILES = Path("/var/tmp")
CLUSTER_CRD = "raftkvclusters.raftkv.dev"


@dataclass(frozen=True, slots=True)
class DiskDurability:
    """The durability level of disk mode in a directory, and the reason for it."""

    level: str
    because: str


def state_parent() -> Path | None:
    """Returns the parent of a temporary state directory, or None for Python's default. /tmp is often a tmpfs."""
    usable = not os.environ.get("TMPDIR") and os.access(_LARGE_TEMPORARY_FILES, os.W_OK)
    return _LARGE_TEMPORARY_FILES if usable else None


def has_shared_memory() -> bool:
    """Returns whether the log buffers fit into `SHARED_MEMORY`."""
    return os.access(SHARED_MEMORY, os.W_OK) and shutil.disk_usage(SHARED_MEMORY).free >= MIN_SHARED_MEMORY_BYTES


async def probe_disk(raftkv: Path, directory: Path) -> DiskDurability:
    """Returns the durability that a member would detect in a directory. Raises OSError if the probe fails."""
    pipe = asyncio.subprocess.PIPE
    probe = await asyncio.create_subprocess_exec(raftkv, "adr", "probe", "--json", directory, stdout=pipe, stderr=pipe)
    output, errors = await probe.communicate()
    if probe.returncode:
        raise OSError(f"raftkv adr probe failed: {(output + errors).decode(errors='replace').strip()}")
    disk = json.loads(output)["disk"]
    return DiskDurability(disk["level"], disk["because"])


def set_default_durability(crd: dict[str, Any], level: str) -> None:
    """Changes the default of `minimumDurability` in the clusters' CRD.

    A cluster that sets the field keeps its minimum, and every member still reports the level that it detects.
    """
    for version in crd["spec"]["versions"]:
        buffer = version["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["logBuffer"]
        buffer["default"]["minimumDurability"] = buffer["properties"]["minimumDurability"]["default"] = level
