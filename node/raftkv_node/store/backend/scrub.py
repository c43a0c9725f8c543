"""Verifies a whole backend in short steps. The findings are in `Backend.damage` and `Backend.damaged_ids`.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from raftkv_node.store.backend.checksums import FIRST_ID
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.environment import Access, Commit
from raftkv_node.store.backend.schema import AFTER_LAST_ID
from raftkv_node.store.backend.structure import StructureCheck, concerns_free_list
from raftkv_node.store.errors import StoreDamaged

STEP_RECORDS = 256
STEP_BYTES = 512 << 10
MAX_SPARE_BYTES = 256 << 20
"""LMDB cannot reuse pages during a structure check. The check may grow the file to the size in use plus this amount."""
META_READ_ATTEMPTS = 16


class CheckCancelled(Exception):
    """A structure check has ended without a result."""


def scrub_step(backend: Backend, position: bytes = b"", access: Access = Access.CACHE) -> tuple[bytes | None, int]:
    """Verifies the records at `position`. Returns the next position, or None at the end, and the bytes read.

    The first step verifies everything else instead. A position is valid in any backend.
    """
    if not position:
        with suppress(StoreDamaged), Commit(backend.database, access) as commit:
            commit.verify_items()
            commit.verify_list()
        return FIRST_ID, 0
    ids = backend.checksums.records.ids(position, AFTER_LAST_ID, STEP_RECORDS)
    records = backend.reader.read_intact(ids, STEP_BYTES, access)
    following = ids[len(records) - 1] + b"\0" if len(records) < len(ids) or len(ids) == STEP_RECORDS else None
    return following, sum(map(len, filter(None, records)))


def check_structure(backend: Backend, path: Path, pause: Callable[[], None]) -> None:
    """Checks LMDB's trees and free list in the file `path` while commits continue. Raises `CheckCancelled`.

    A read transaction keeps LMDB from overwriting the pages of its commit and of all later ones, except the meta pages.
    """
    database, initial_bytes = backend.database, backend.size_bytes

    def require_same_file() -> None:
        if not os.path.samestat(path.stat(), database.file_status):
            raise CheckCancelled("the file was replaced")

    def step() -> None:
        pause()
        require_same_file()
        if backend.size_bytes > max(initial_bytes, backend.size_in_use_bytes + MAX_SPARE_BYTES):
            raise CheckCancelled("concurrent writes would grow the file too much")

    with suppress(StoreDamaged, FileNotFoundError), Commit(database, Access.DEVICE), path.open("rb") as file:
        require_same_file()
        for _ in range(META_READ_ATTEMPTS):
            txn_id = database.env.info()["last_txnid"]
            meta_pages = os.pread(file.fileno(), 2 * database.env.stat()["psize"], 0)
            if database.env.info()["last_txnid"] == txn_id:  # The next commit writes only the older meta page.
                break
        else:
            raise CheckCancelled("the meta pages changed during every read")
        if problems := StructureCheck(file, meta_pages, step, from_device=True).problems():
            require_same_file()
            damage = database.damage
            (damage.block_commits if any(map(concerns_free_list, problems)) else damage.found_defect)(problems[0])


def verify_again(backend: Backend) -> None:
    """Clears the findings for records that verify now, because a read error has ended or their page is cached."""
    damage = backend.database.damage
    for rid, record in backend.reader.each_intact(backend.damaged_ids()):
        if not damage.supply(rid, record):  # The next read may fail again, so the copy is kept if it fits.
            damage.clear(rid)


def find_damage(backend: Backend, access: Access = Access.CACHE) -> None:
    """Runs all steps without pauses."""
    position: bytes | None = b""
    while position is not None:
        position, _ = scrub_step(backend, position, access)
