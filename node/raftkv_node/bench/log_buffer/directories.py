"""Checks that the directories are writable, are on the stated medium and have enough space."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from humanize import naturalsize

from raftkv_node.bench.log_buffer.options import MEMBERS, LogBuffer
from raftkv_node.bench.members import RAFTKV
from raftkv_node.util.scratch import scratch_directory

_PUT_BYTES: Final = 768
"""Space for one put in a member's log and database."""
_MEMBER_BYTES: Final = 128 << 20
"""Space for a member's preallocated files."""
_SPARE_BYTES: Final = 1 << 30
"""Space that stays free on the data volume, so that a running member there keeps accepting writes."""
_PROBE_SECONDS: Final = 120


class DirectoryError(Exception):
    """A directory cannot be used. The message includes the remedy."""


@contextmanager
def subdirectory(flag: str, parent: Path) -> Iterator[Path]:
    """Yields a new directory under `parent`, which is the value of `flag`, and deletes it on exit."""
    with ExitStack() as stack:
        try:
            created = stack.enter_context(scratch_directory("bench", parent))
        except FileNotFoundError:
            raise DirectoryError(f"{flag} {parent} does not exist; mount the volume and create the directory") from None
        except OSError as error:
            raise DirectoryError(
                f"{flag} {parent}: {error.strerror}; choose a directory that user {os.geteuid()} can write"
            ) from None
        yield created


def check_medium(buffer: LogBuffer) -> None:
    """Rejects a directory that is not on the stated medium, because the result would describe other hardware."""
    command = [*RAFTKV, "adr", "probe", "--json", str(buffer.path)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=_PROBE_SECONDS, check=False)
    if done.returncode:
        raise DirectoryError(f"--adr-path: {(done.stdout + done.stderr).strip()}; choose another directory")
    probe = json.loads(done.stdout)
    fitting = "memory" if probe["disk"]["level"] == "process" else "local-disk"
    if buffer.medium == fitting or (buffer.medium == "auto" and probe["log_buffer"]["medium"] == "pmem"):
        return
    problem = {
        "auto": f"is not on persistent memory ({probe['log_buffer']['because']})",
        "local-disk": f"is not on a disk ({probe['disk']['because']})",
        "memory": "is not on a tmpfs",
    }[buffer.medium]
    raise DirectoryError(f"--adr-path {buffer.path} {problem}; choose another directory, or set --adr-medium={fitting}")


def check_space(data_dir: Path, buffer: LogBuffer, puts: int) -> None:
    """Rejects directories that lack the space for one cluster and `puts` puts."""
    data_bytes = MEMBERS * (_MEMBER_BYTES + puts * _PUT_BYTES) + _SPARE_BYTES
    buffer_bytes = (MEMBERS + 1) * buffer.size_bytes  # A real member may create its buffer meanwhile.
    if data_dir.stat().st_dev == buffer.path.stat().st_dev:
        data_bytes += buffer_bytes
    for flag, path, required, setting in (
        ("--adr-path", buffer.path, buffer_bytes, "--adr-size"),
        ("--data-dir", data_dir, data_bytes, "--duration"),
    ):
        if (free := shutil.disk_usage(path).free) < required:
            raise DirectoryError(
                f"{flag} {path} has {naturalsize(free, binary=True)} free, "
                f"and the benchmark requires {naturalsize(required, binary=True)}; "
                f"use a larger volume, or lower {setting}"
            )
