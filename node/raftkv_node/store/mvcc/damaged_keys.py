"""Looks up damaged records in the index, which knows their keys and may hold their only intact copy (D29).

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import time
from bisect import insort
from collections.abc import Iterator

from raftkv_node.store.backend.damage import quote_key
from raftkv_node.store.encoding import RECORD_ID_BYTES, is_tombstone, main_of, tombstone_record
from raftkv_node.store.mvcc.state import Mvcc

SLICE_KEYS = 500
"""Keys that are visited per acquisition of the store's lock."""


def supply_from_memory(mvcc: Mvcc) -> None:
    """Names the keys of the records that were found damaged since the last call, and supplies those in memory."""
    damage = mvcc.backend.database.damage
    wanted = set(mvcc.backend.damaged_ids()) - damage.looked_up
    damage.looked_up |= wanted
    for key, newest_id, older_ids, cached in _entries(mvcc) if wanted else ():
        ids = (older_ids[at : at + RECORD_ID_BYTES] for at in range(0, len(older_ids), RECORD_ID_BYTES))
        for rid in wanted.intersection(ids) | (wanted & {newest_id}):
            wanted.remove(rid)
            damage.names[rid] = f"key {quote_key(key)}"
            if is_tombstone(rid):
                mvcc.backend.supply({rid: tombstone_record(key, main_of(rid))})
            elif rid == newest_id and not (cached and mvcc.backend.supply({rid: cached})):
                insort(damage.current_keys, key)
        if not wanted:
            return


def _entries(mvcc: Mvcc) -> Iterator[tuple[bytes, bytes, bytes, bytes | None]]:
    start = b""
    while True:
        with mvcc.lock:
            entries = [mvcc.index.entries[key] for key in mvcc.index.candidates(start, None, SLICE_KEYS)]
            rows = [(entry.key, entry.rid, entry.older_ids(), entry.record) for entry in entries]
        if not rows:
            return
        yield from rows
        start = rows[-1][0] + b"\0"
        time.sleep(0)
