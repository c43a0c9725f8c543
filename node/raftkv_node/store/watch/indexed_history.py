"""Finds the past changes of quiet key ranges in the index, so that their watchers skip the history of other keys.

The caller must pin a revision below the changes. Compaction then keeps them in the index, and their keys in its sets of
live or deleted keys. The lock can therefore be released between slices: a concurrent write only adds later changes.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import time
from collections.abc import Collection
from typing import NamedTuple

from raftkv_node.store.encoding import main_of, record_id
from raftkv_node.store.mvcc.entry import Entry
from raftkv_node.store.mvcc.state import Mvcc

MAX_VISITED_KEYS = 20_000
"""Maximum number of live and deleted keys in the ranges. Visiting them costs about a tenth of a job's scan."""
MAX_CHANGED_KEYS = 1000
"""Maximum number of keys whose history is searched."""
MAX_FOUND_RECORDS = 5000
"""Maximum number of ids that one lookup returns. Each changed key gets an equal share."""
SLICE_KEYS = 500
"""Keys that are visited per acquisition of the store's lock."""

Interval = tuple[bytes, bytes | None]


class IndexedChanges(NamedTuple):
    """The result of a lookup."""

    ids: list[bytes]
    """The ids of all records of the ranges from the lookup's start up to `scan_from`, in order."""
    scan_from: bytes
    """The id at which the caller must continue its scan."""


def find_changes(mvcc: Mvcc, intervals: Collection[Interval], start: bytes, last: int) -> IndexedChanges:
    """Looks up the changes from the record id `start` to revision `last`. Skips nothing if a scan is cheaper."""
    first = main_of(start)
    changed = _changed_entries(mvcc, intervals, first) if _has_few_keys(mvcc, intervals, last - first) else None
    if changed is None:
        return IndexedChanges([], start)
    found: list[bytes] = []
    scan_from = record_id(last + 1)
    share = max(1, MAX_FOUND_RECORDS // max(1, len(changed)))
    for entry in changed:
        with mvcc.lock:
            ids = entry.ids_between(first, last, share + 1)
        if len(ids) > share:
            scan_from = min(scan_from, ids.pop())
        found += ids
    return IndexedChanges(sorted([rid for rid in found if start <= rid < scan_from]), max(start, scan_from))


def _has_few_keys(mvcc: Mvcc, intervals: Collection[Interval], revisions: int) -> bool:
    """Returns whether visiting the keys of the ranges costs much less than scanning that many revisions."""
    allowed_keys = min(MAX_VISITED_KEYS, 4 * revisions)
    for key, end in intervals:
        with mvcc.lock:
            allowed_keys -= mvcc.index.live.count(key, end) + mvcc.index.dead.count(key, end)
        if allowed_keys < 0:
            return False
    return True


def _changed_entries(mvcc: Mvcc, intervals: Collection[Interval], first: int) -> list[Entry] | None:
    """Returns the entries in the ranges that have changed at revision `first` or later, or None if there are many."""
    index = mvcc.index
    changed: dict[bytes, Entry] = {}
    for key, end in intervals:
        while True:
            with mvcc.lock:
                keys = index.candidates(key, end, SLICE_KEYS)
                changed |= {entry.key: entry for entry in map(index.entries.__getitem__, keys) if entry.main >= first}
            if len(changed) > MAX_CHANGED_KEYS:
                return None
            if len(keys) < SLICE_KEYS:
                break
            key = keys[-1] + b"\0"
            time.sleep(0)  # Yield the GIL to other threads.
    return list(changed.values())
