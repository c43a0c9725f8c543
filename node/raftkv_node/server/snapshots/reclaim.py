"""Determines which data can be deleted when a member starts on a disk that its own data has filled."""

from __future__ import annotations

import shutil
from pathlib import Path

from raftkv_node.adr.files import Files, sync_file
from raftkv_node.store.backend import defragment, install
from raftkv_node.store.recovery import read_last_commit


def committed_index(data_dir: Path) -> int:
    """Returns the index up to which the backend durably holds all entries (D14), or 0 if that is not known yet.

    A partially received snapshot and a defragmentation's copy are deleted immediately, because nothing depends on them.
    The log may depend on a complete snapshot. Until that snapshot has replaced the backend or been discarded, the
    result is 0, so that nothing else is deleted.
    """
    shutil.rmtree(data_dir / install.PARTIAL, ignore_errors=True)
    defragment.recover(data_dir / install.BACKEND)
    if (data_dir / install.COMPLETE).exists():
        return 0
    backend = data_dir / install.BACKEND
    state = read_last_commit(backend)
    if state is None:
        return 0
    # A killed process may have left the commit in the page cache.
    sync_file(Files(), backend / "data.mdb")
    return state.applied_index
