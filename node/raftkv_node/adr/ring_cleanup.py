"""Cleans up log buffers that removed members left behind on this host.

When a member moves to another host with its disk, its log buffer stays behind. If the member returns, it deletes the
old buffer itself (`ring_directories`). A member whose removal from the cluster is committed never returns
(M10), and persistent memory is scarce. The next member of the same cluster that starts on the host therefore
deletes the buffer. It does so only if the buffer is marked clean, which means that all its records had reached
the disk (D9).

If the disk was damaged after that, the log buffer is evidence (D10). A member that detects the damage on this host
creates a marker file that keeps its buffers indefinitely. A member that detects it on another host cannot do that, so
every buffer is kept for `RETENTION_SECONDS` after its member's removal was first noticed here.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Collection
from pathlib import Path

from raftkv_node.adr.errors import Newer, Owned
from raftkv_node.adr.files import Files
from raftkv_node.adr.ring_directories import lock
from raftkv_node.adr.ring_file import KEEP_FILE, REMOVED_FILE, find_rings, ring_directory

RETENTION_SECONDS = 30 * 24 * 3600


def keep_rings(files: Files, adr_path: Path, member: tuple[int, int]) -> None:
    """Creates a marker file that prevents other members from deleting this member's log buffers.

    The marker stays until the member itself starts, which shows that its disk is readable. `member` is the cluster ID
    and the member number. Raises OSError if the marker cannot be created.
    """
    directory = ring_directory(adr_path, *member)
    with contextlib.suppress(FileExistsError, FileNotFoundError):  # already marked, or the member has no directory here
        files.close(files.create(directory / KEEP_FILE))
        files.sync_folder(directory)


def clean_up_removed_rings(
    files: Files, adr_path: Path, member: tuple[int, int], removed: Collection[int]
) -> list[Path]:
    """Deletes the log buffers of removed members, and returns the directories that were deleted.

    Files that cannot be read or deleted are left in place. `member` is the cluster ID and the number of the member that
    is starting. `removed` holds the IDs of the members whose removal is committed.
    """
    cluster_id, number = member
    own = ring_directory(adr_path, cluster_id, number)
    cleared = []
    with contextlib.suppress(OSError):
        files.unlink(own / KEEP_FILE)
    with contextlib.suppress(OSError):
        for directory in sorted(own.parent.iterdir()):
            if directory != own and directory.name.isdecimal() and _clear(files, directory, cluster_id, removed):
                cleared.append(directory)
    return cleared


def _clear(files: Files, directory: Path, cluster_id: int, removed: Collection[int]) -> bool:
    try:
        lock_fd = lock(directory, "log buffer")
    except (OSError, Owned):
        return False
    try:
        rings = find_rings(directory)
        known = [
            ring.path
            for ring in rings
            if ring.header.clean and ring.header.cluster_id == cluster_id and ring.header.member_id in removed
        ]
        marker = directory / REMOVED_FILE
        if not known or set(known) != set(directory.iterdir()) - {marker}:
            return False
        if not marker.exists():
            files.close(files.create(marker))
        if time.time() - marker.stat().st_mtime < RETENTION_SECONDS:
            return False
        for path in (marker, *known):
            files.unlink(path)
        directory.rmdir()
    except (OSError, Newer):
        return False
    finally:
        os.close(lock_fd)
    return True
