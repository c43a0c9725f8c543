"""Cleans up after an unfinished restore in a data directory (`backup/restore.py`).

The operator first lets a node format its disk, and then restores a cluster onto that same disk (M1). During the
restore, the waiting node's identity file is kept in `restoring/`. If the restore fails or is no longer requested, the
node can thus wait again with the disk UUID that it has already reported.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv_node.adr.files import Files
from raftkv_node.adr.ring_directories import lock
from raftkv_node.server.datadir.identity import FILE_NAME, RESTORING

HARMLESS: Final = "lost+found"


def clear(folder: Path) -> None:
    """Deletes the files that a restore has created. Keeps the `restoring` directory and the saved identity file."""
    for path in [*folder.iterdir(), *(folder / RESTORING).iterdir()]:
        if path.name not in (RESTORING, HARMLESS) and path != folder / RESTORING / FILE_NAME:
            shutil.rmtree(path) if path.is_dir() else path.unlink()


def set_aside(folder: Path) -> None:
    """Moves the identity file into `restoring`, so that the directory no longer belongs to a waiting node."""
    if (folder / FILE_NAME).exists():
        Files().rename(folder / FILE_NAME, folder / RESTORING / FILE_NAME)


def put_back(folder: Path) -> None:
    """Undoes a restore, and moves the saved identity file back so that the node waits again.

    If no identity was saved, the `restoring` directory stays, and prevents a member from starting there.
    """
    if (folder / RESTORING / FILE_NAME).exists():
        clear(folder)
        Files().rename(folder / RESTORING / FILE_NAME, folder / FILE_NAME)
        Files().sync_folder(folder)
        (folder / RESTORING).rmdir()


def give_up(folder: Path) -> None:
    """Abandons an unfinished restore before a node starts. Raises `Owned` if another process is still running it."""
    work = folder / RESTORING
    if not work.is_dir():
        return
    if not (folder / FILE_NAME).exists():
        held = lock(work, "folder")
        try:
            put_back(folder)
        finally:
            os.close(held)
        return
    (work / FILE_NAME).unlink(missing_ok=True)
    with suppress(OSError):  # It is empty once the member exists. If it holds an unknown file, it stays.
        work.rmdir()
