"""Rings that members have left on a host when they moved on with their disks, and will not come back for.

A ring stays where it is when its member moves: the member may return, and takes it away then (``places``). One whose
removal from the cluster is committed never does (M10), and persistent memory is scarce. So whoever of the same cluster
starts on the host next clears its ring away, but only if it is marked clean: then the disk has had all that it held
(D9).

If the disk was damaged after that, the ring is evidence (D10). A member that finds the damage on this host leaves a
file that keeps its rings indefinitely. A member that finds it on another host cannot, so every ring is kept for
`RETENTION_SECONDS` after its member's removal was first noticed here.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Collection
from pathlib import Path

from raftkv_node.adr.errors import Newer, Owned
from raftkv_node.adr.files import Files
from raftkv_node.adr.places import lock
from raftkv_node.adr.ringfile import KEEP_FILE, REMOVED_FILE, find_rings, ring_folder

RETENTION_SECONDS = 30 * 24 * 3600


def keep_rings(files: Files, adr_path: Path, member: tuple[int, int]) -> None:
    """Keeps what a member has here, whoever starts next; until it starts itself, and so has read its disk.

    `member`: cluster id and number. OSError: it could not.
    """
    folder = ring_folder(adr_path, *member)
    with contextlib.suppress(FileExistsError, FileNotFoundError):  # known already; nothing here
        files.close(files.create(folder / KEEP_FILE))
        files.sync_folder(folder)


def clear_left_rings(files: Files, adr_path: Path, member: tuple[int, int], removed: Collection[int]) -> list[Path]:
    """Deletes the rings of removed members, and returns their folders. What cannot be read or deleted stays.

    `member`: cluster id and number of the one that starts. `removed`: ids of members whose removal is committed.
    """
    cluster_id, number = member
    own = ring_folder(adr_path, cluster_id, number)
    cleared = []
    with contextlib.suppress(OSError):
        files.unlink(own / KEEP_FILE)
    with contextlib.suppress(OSError):
        for folder in sorted(own.parent.iterdir()):
            if folder != own and folder.name.isdecimal() and _clear(files, folder, cluster_id, removed):
                cleared.append(folder)
    return cleared


def _clear(files: Files, folder: Path, cluster_id: int, removed: Collection[int]) -> bool:
    try:
        held = lock(folder, "log buffer")
    except (OSError, Owned):
        return False
    try:
        rings = find_rings(folder)
        known = [
            one.path
            for one in rings
            if one.header.clean and one.header.cluster_id == cluster_id and one.header.member_id in removed
        ]
        marker = folder / REMOVED_FILE
        if not known or set(known) != set(folder.iterdir()) - {marker}:
            return False
        if not marker.exists():
            files.close(files.create(marker))
        if time.time() - marker.stat().st_mtime < RETENTION_SECONDS:
            return False
        for path in (marker, *known):
            files.unlink(path)
        folder.rmdir()
    except (OSError, Newer):
        return False
    finally:
        os.close(held)
    return True
