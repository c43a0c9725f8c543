"""Replaces the backend with a snapshot, so that a crash at any point leaves one of the two intact.

    snapshot.partial/   a snapshot that is being received         nothing depends on it
    snapshot/           a complete and durable snapshot           its marker may be written to the log
    backend/            the store's current backend

The order of steps is essential. First `complete` syncs and renames the snapshot and syncs the data directory. Then the
snapshot marker (term, index) is made durable in the log. Then `swap` replaces the backend.

At the next start, `recover_interrupted` examines the marker that the log recovered:

- If the marker names `snapshot`, the log has been replaced and depends on that snapshot (D15). The swap is finished
  regardless of the contents of `backend`.
- If `backend` is missing, a swap had started, so the marker was durable. The swap is finished regardless of what
  remains of the log.
- Otherwise the log still has everything that `backend` needs, and the snapshot is deleted.

A `backend` that came from a snapshot never coexists with a `snapshot` that has the same marker, because a member
accepts only snapshots above its commit index.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import lmdb

from raftkv_node.adr.directory_guard import require_directory
from raftkv_node.adr.files import Files
from raftkv_node.store.backend import defragment
from raftkv_node.store.backend.environment import open_error, read_commit
from raftkv_node.store.backend.schema import APPLIED, META_TABLE, SNAPSHOT_KEY
from raftkv_node.store.errors import StoreCorrupt, StoreUnusable

BACKEND = "backend"
PARTIAL = "snapshot.partial"
COMPLETE = "snapshot"
REPLACED = "backend.old"


def complete(files: Files, data_dir: Path) -> Path:
    """Durably renames the fully received `snapshot.partial` directory to `snapshot`, and returns the new path."""
    discard(files, data_dir)
    files.sync_folder(data_dir / PARTIAL)
    files.rename(data_dir / PARTIAL, data_dir / COMPLETE)
    files.sync_folder(data_dir)
    return data_dir / COMPLETE


def swap(files: Files, data_dir: Path) -> None:
    """Replaces `backend` with `snapshot`. Requires a durable marker in the log. Can be retried if interrupted."""
    require_directory(data_dir)
    shutil.rmtree(data_dir / REPLACED, ignore_errors=True)
    if (data_dir / BACKEND).is_dir():
        files.rename(data_dir / BACKEND, data_dir / REPLACED)
    files.rename(data_dir / COMPLETE, data_dir / BACKEND)
    files.sync_folder(data_dir)
    shutil.rmtree(data_dir / REPLACED, ignore_errors=True)


def finish_interrupted_swap(files: Files, data_dir: Path) -> bool:
    """Finishes a swap that a crash interrupted between its two renames. Returns whether there was one.

    Only then does `snapshot` exist without `backend`, because a member that receives a snapshot always has a backend.
    """
    if (data_dir / BACKEND).is_dir() or not (data_dir / COMPLETE).is_dir():
        return False
    swap(files, data_dir)
    return True


def discard(files: Files, data_dir: Path) -> None:
    """Deletes a complete snapshot that has no marker in the log. `backend` must exist.

    The directory is renamed first, because a partly deleted snapshot would look corrupt at the next start.
    """
    if not (data_dir / COMPLETE).is_dir():
        return
    shutil.rmtree(data_dir / REPLACED, ignore_errors=True)
    files.rename(data_dir / COMPLETE, data_dir / REPLACED)
    files.sync_folder(data_dir)
    shutil.rmtree(data_dir / REPLACED, ignore_errors=True)


def recover_interrupted(files: Files, data_dir: Path, marker: tuple[int, int] | None) -> bool:
    """Finishes or discards an interrupted snapshot installation at startup, before the store is opened.

    `marker` is the (index, term) of the last snapshot that replaced the log, or None if the log has no such marker.
    Returns whether a swap was finished. The remains of an interrupted defragmentation are removed too.
    """
    defragment.recover(data_dir / BACKEND)
    shutil.rmtree(data_dir / PARTIAL, ignore_errors=True)
    finished = finish_interrupted_swap(files, data_dir)
    if (data_dir / COMPLETE).is_dir():
        if marker is not None and snapshot_of(data_dir / COMPLETE) == marker:
            swap(files, data_dir)
            finished = True
        else:
            discard(files, data_dir)
    if (data_dir / BACKEND).is_dir():
        shutil.rmtree(data_dir / REPLACED, ignore_errors=True)
    return finished


def snapshot_of(directory: Path) -> tuple[int, int] | None:
    """Returns the (index, term) of the snapshot that the backend in `directory` was created from, or None."""
    try:
        with read_commit(directory) as commit:
            found = dict(commit.read(META_TABLE)).get(SNAPSHOT_KEY)
    except (lmdb.Error, OSError) as error:
        failure = open_error(directory, error)
        if isinstance(failure, StoreUnusable):
            raise failure from error
        raise StoreCorrupt(f"the snapshot in {directory} cannot be opened: {error}") from error
    return None if found is None else APPLIED.unpack(found)
