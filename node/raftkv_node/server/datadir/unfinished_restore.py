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

from raftkv_node.adr.files import Files
from raftkv_node.adr.options import is_unrelated
from raftkv_node.adr.ring_directories import lock
from raftkv_node.server.datadir.etcd_guard import is_etcd_data
from raftkv_node.server.datadir.identity import FILE_NAME, RESTORING


def clear(data_dir: Path) -> None:
    """Deletes the files that a restore has created. Keeps the `restoring` directory and the saved identity file."""
    for path in [*data_dir.iterdir(), *(data_dir / RESTORING).iterdir()]:
        is_kept = (
            path.name == FILE_NAME if path.parent != data_dir else path.name == RESTORING or is_unrelated(path.name)
        )
        if not is_kept and not is_etcd_data(path):
            shutil.rmtree(path) if path.is_dir() else path.unlink()


def save_identity(data_dir: Path) -> None:
    """Moves the identity file into `restoring`, so that the directory no longer belongs to a waiting node."""
    if (data_dir / FILE_NAME).exists():
        Files().rename(data_dir / FILE_NAME, data_dir / RESTORING / FILE_NAME)


def undo(data_dir: Path) -> None:
    """Undoes a restore, and moves the saved identity file back so that the node waits again.

    If no identity was saved, the `restoring` directory stays, and prevents a member from starting there.
    """
    if (data_dir / RESTORING / FILE_NAME).exists():
        clear(data_dir)
        Files().rename(data_dir / RESTORING / FILE_NAME, data_dir / FILE_NAME)
        Files().sync_folder(data_dir)
        (data_dir / RESTORING).rmdir()


def abandon(data_dir: Path) -> None:
    """Abandons an unfinished restore before a node starts. Raises `Owned` if another process is still running it."""
    work_dir = data_dir / RESTORING
    if not work_dir.is_dir():
        return
    if not (data_dir / FILE_NAME).exists():
        lock_descriptor = lock(work_dir, "folder")
        try:
            undo(data_dir)
        finally:
            os.close(lock_descriptor)
        return
    (work_dir / FILE_NAME).unlink(missing_ok=True)
    with suppress(OSError):  # It is empty once the member exists. If it holds an unknown file, it stays.
        work_dir.rmdir()
