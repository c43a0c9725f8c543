"""Verifies a whole backend in short steps. The findings are in `Backend.damage` and `Backend.damaged_ids`.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from contextlib import suppress

from raftkv_node.store.backend.checksums import FIRST_ID
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.environment import Commit
from raftkv_node.store.backend.schema import AFTER_LAST_ID
from raftkv_node.store.errors import StoreDamaged

STEP_RECORDS = 256
STEP_BYTES = 512 << 10


def scrub_step(backend: Backend, position: bytes = b"") -> tuple[bytes | None, int]:
    """Verifies the records at `position`. Returns the next position, or None at the end, and the bytes read.

    The first step verifies everything else instead. A position is valid in any backend.
    """
    if not position:
        with suppress(StoreDamaged), Commit(backend.database) as commit:
            commit.verify_items()
            commit.verify_list()
        return FIRST_ID, 0
    ids = backend.checksums.records.ids(position, AFTER_LAST_ID, STEP_RECORDS)
    records = backend.read_intact(ids, STEP_BYTES)
    following = ids[len(records) - 1] + b"\0" if len(records) < len(ids) or len(ids) == STEP_RECORDS else None
    return following, sum(map(len, filter(None, records)))


def find_damage(backend: Backend) -> None:
    """Runs all steps without pauses."""
    position: bytes | None = b""
    while position is not None:
        position, _ = scrub_step(backend, position)
