"""Opens the databases that commands build, within the address space that the process has.

LMDB reserves address space for a database's maximum size, which a command does not know in advance. A 39-bit arm64
kernel provides only 512 GiB, and `ulimit -v` may allow less.
"""

from __future__ import annotations

import mmap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import lmdb

from raftkv_node.store.backend.database import UNLIMITED_QUOTA_BYTES
from raftkv_node.store.backend.defragment import LOCK_FILE
from raftkv_node.store.backend.schema import LMDB_LIB_VERSION
from raftkv_node.store.store import Store
from raftkv_node.util.scratch import scratch_directory

_MIN_MAP_MIB: Final = 64
_MAX_TABLES: Final = 8
_LOCK_FILE_BYTES: Final = 8192
_PROT_NONE: Final = 0


def map_bytes() -> int:
    """Returns the maximum size of a new database: at most half of the largest free range of addresses."""
    mebibytes = 2 * UNLIMITED_QUOTA_BYTES >> 20
    while mebibytes > _MIN_MAP_MIB:
        try:
            mmap.mmap(-1, 2 * mebibytes << 20, flags=mmap.MAP_PRIVATE, prot=_PROT_NONE).close()
            break
        except OSError:
            mebibytes -= mebibytes // 8
    return mebibytes << 20


def create_database(directory: Path) -> lmdb.Environment:
    """Creates a private database in an existing directory. Its transactions are not synced."""
    # LMDB would map a sparse lock file, and writing to that on a full disk raises SIGBUS.
    (directory / LOCK_FILE).touch(0o600)
    (directory / LOCK_FILE).write_bytes(bytes(_LOCK_FILE_BYTES))
    return lmdb.open(
        str(directory),
        map_size=map_bytes(),
        max_dbs=_MAX_TABLES,
        mode=0o600,
        readahead=False,
        sync=False,
        lib_version=LMDB_LIB_VERSION,
    )


@contextmanager
def scratch_database(parent: Path) -> Iterator[lmdb.Environment]:
    """Yields an empty database under `parent`, and deletes it on exit."""
    with scratch_directory("index", parent) as directory, create_database(directory) as database:
        yield database


def open_store(directory: Path, *, start_thread: bool = True) -> Store:
    """Opens a store that may grow to `map_bytes`. A store maps twice its quota, which only a member enforces."""
    return Store.open(directory, quota_backend_bytes=map_bytes() // 2, start_thread=start_thread)
