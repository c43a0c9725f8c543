"""Damages the databases of running members. Only the production code repairs them.

An intact copy always remains. Each member has its own share of the revisions for flipped bits. In each run, one
member gets the read errors and one gets the damaged items.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from raftkv_node.store.backend.checksums import FIRST_ID
from raftkv_node.store.backend.environment import Access
from raftkv_node.store.backend.schema import AFTER_LAST_ID
from raftkv_node.store.backend.scrub import find_damage
from raftkv_node.store.encoding import main_of

from tests.support.store.page_faults import replace_bytes, used_pages
from tests.support.store.read_errors import ReadErrors

if TYPE_CHECKING:
    from tests.faults.simulation.combined.node import CombinedNode
    from tests.faults.simulation.combined.world import CombinedWorld

SEVERAL_MEMBERS, READ_ERROR, DAMAGED_ITEM, REPAIR_MODE = DAMAGE_MECHANISMS = (
    "damage on several members",
    "read error",
    "damaged item",
    "repair mode",
)
MIN_ITEM_BYTES = 16
"""The bytes of a shorter item may also occur elsewhere in the file."""


class DamageInjector:
    """The damage of one run."""

    def __init__(self, world: CombinedWorld) -> None:
        self._world, self._rng = world, random.Random(f"{world.seed} damage")
        self._unreadable_member, self._items_member = self._rng.sample((1, 2, 3), 2)
        self.read_errors = ReadErrors()

    def inject(self, running: list[CombinedNode]) -> None:
        """Damages one or all members, and kills some of them before they notice."""
        world, rng = self._world, self._rng
        stored = [
            node
            for node in running
            if node.member.store.backend.has_checksums and not world.has_removed(node.id)
            if not node.member.snapshot_receiver.in_progress and not node.member.snapshot_receiver.renaming
        ]
        if len(stored) < 3:
            return
        victims = [node for node in rng.choice((stored, [rng.choice(stored)])) if self._damage(node, stored)]
        world.coverage.ran(SEVERAL_MEMBERS, len(victims) > 1)
        for node in victims:
            if rng.random() < 0.3:
                world.crash(node)

    def _damage(self, node: CombinedNode, stored: list[CombinedNode]) -> bool:
        backend, rng = node.member.store.backend, self._rng
        if node.damaged_file is backend.database.damage or not node.data_file.exists():
            return False
        kind = {self._unreadable_member: READ_ERROR, self._items_member: DAMAGED_ITEM}.get(node.id, "")
        kind = rng.choice((kind, ""))
        if kind == READ_ERROR:
            pages = used_pages(node.data_file.read_bytes())
            page = rng.choice([page for page, (role, _) in pages.items() if role != "meta page"])
            self.read_errors.add(node.data_file, page, is_cached=rng.random() < 0.5)
        elif data := self._item(node) if kind else self._record(node, stored):
            replace_bytes(node.data_file, data, data[:-1] + bytes([data[-1] ^ 0x80]))
        else:
            return False
        node.damaged_file = backend.database.damage
        self._world.note(f"{node.id} has a {kind or 'damaged record'}")
        if kind:
            self._world.coverage.ran(kind)
            find_damage(backend, Access.DEVICE)  # No request would find it, and a run may end before its scrub.
        return True

    def _item(self, node: CombinedNode) -> bytes:
        tables = node.member.store.backend.checksums.items
        items = sorted(key + value for table in tables.values() for key, value in table.items())
        return self._rng.choice([item for item in items if len(item) >= MIN_ITEM_BYTES])

    def _record(self, node: CombinedNode, stored: list[CombinedNode]) -> bytes:
        backend = node.member.store.backend
        ids = [
            rid
            for rid in backend.checksums.records.ids(FIRST_ID, AFTER_LAST_ID, 100_000)
            if main_of(rid) % 5 == node.id - 1
            if all(rid in other.member.store.backend.checksums.records for other in stored)
        ]
        return (backend.reader.read(self._rng.choice(ids[-4:])) or b"") if ids else b""
