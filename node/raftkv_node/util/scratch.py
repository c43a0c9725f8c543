"""Temporary directories for commands. A command deletes only directories that this module has created."""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from raftkv_node.util.boot import boot_id, is_same_boot

MARKER: Final = ".raftkv-scratch"
"""The file that identifies a scratch directory. It holds the host's boot ID, and is locked while in use."""
FOREIGN_AGE_SECONDS: Final = 86_400
"""Minimum age for deleting the directory of another host or boot. A shared volume may not show other hosts' locks."""
_own: Final[set[str]] = set()
"""The directories that this process has created and not yet deleted."""


@contextmanager
def scratch_directory(purpose: str, parent: Path | None = None) -> Iterator[Path]:
    """Yields a new private directory under `parent`, which defaults to `TMPDIR`, and deletes it on exit.

    The scratch directories that killed commands have left under `parent` are deleted first.
    """
    delete_abandoned(parent or Path(tempfile.gettempdir()))
    directory = tempfile.TemporaryDirectory(prefix=f"raftkv-{purpose}-", dir=parent, ignore_cleanup_errors=True)
    _own.add(directory.name)
    try:
        with Path(directory.name, MARKER).open("xb", buffering=0) as marker:
            with suppress(OSError):  # On a file system without locks, the directory never counts as abandoned.
                fcntl.flock(marker, fcntl.LOCK_EX | fcntl.LOCK_NB)
                marker.write(f"{boot_id()}\n".encode())
            yield Path(directory.name)
    finally:
        directory.cleanup()
        _own.discard(directory.name)


def falls_back_to_working_directory() -> bool:
    """Returns whether Python uses the working directory because no temporary directory is writable."""
    intended = (os.environ.get("TMPDIR") or "/tmp", "/tmp", "/var/tmp")
    try:
        return Path(tempfile.gettempdir()) == Path.cwd() and all(
            Path(name).resolve() != Path.cwd() for name in intended
        )
    except FileNotFoundError:
        return False


def delete_abandoned(parent: Path) -> None:
    """Deletes this user's scratch directories under `parent` that no process uses."""
    for directory in parent.glob("raftkv-*"):
        with suppress(OSError):
            if directory.lstat().st_uid == os.geteuid():
                with (directory / MARKER).open("r+b") as marker:
                    fcntl.flock(marker, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    is_local = is_same_boot(marker.read().decode(errors="replace").strip(), boot_id())
                if is_local or time.time() - directory.stat().st_mtime > FOREIGN_AGE_SECONDS:
                    shutil.rmtree(directory)


def delete_own() -> None:
    """Deletes this process's scratch directories, before it exits without unwinding its threads."""
    for name in _own.copy():
        shutil.rmtree(name, ignore_errors=True)
