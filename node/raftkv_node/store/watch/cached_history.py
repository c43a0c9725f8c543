"""Finds the past events of a single key through the index, without scanning the history of other keys."""

from __future__ import annotations

from typing import Final

from raftkv_node.store.encoding import is_tombstone, main_of, record_numbers, tombstone_record
from raftkv_node.store.mvcc.cached_reader import record_in_memory
from raftkv_node.store.mvcc.entry import Entry
from raftkv_node.store.mvcc.state import Event, Mvcc, RevisionEvents

MAX_CACHED_EVENTS: Final = 128
"""Maximum number of past events that the event loop collects for a watcher."""


def cached_events(mvcc: Mvcc, key: bytes, first: int, prev: bool, limit_bytes: int) -> list[RevisionEvents] | None:
    """Returns the events of `key` from revision `first` on, or None if they are too many or not all in memory.

    Runs on the event loop. `first` must be above the compact revision. With `prev`, events have their previous records.
    """
    found: list[RevisionEvents] = []
    entry = mvcc.index.entries.get(key)
    if entry is None:
        return found
    ids = entry.ids_between(first, mvcc.revision, MAX_CACHED_EVENTS + 1)
    if len(ids) > MAX_CACHED_EVENTS:
        return None
    for rid in ids:
        main = main_of(rid)
        event = _event(mvcc, entry, rid, main, prev)
        if event is None:
            return None
        limit_bytes -= len(event.record) + len(event.prev or b"")
        if limit_bytes < 0:
            return None
        if found and found[-1][0] == main:
            found[-1][1].append(event)
        else:
            found.append((main, [event]))
    return found


def next_change(mvcc: Mvcc, key: bytes, first: int) -> int:
    """Returns the revision of the first event of `key` from revision `first` on. There must be such an event."""
    return main_of(mvcc.index.entries[key].ids_between(first, mvcc.revision, 1)[0])


def _event(mvcc: Mvcc, entry: Entry, rid: bytes, main: int, prev: bool) -> Event | None:
    deleted = is_tombstone(rid)
    record = tombstone_record(entry.key, main) if deleted else record_in_memory(mvcc, entry, rid)
    if record is None:
        return None
    created = not deleted and record_numbers(record)[1] == main
    before_id = entry.at(main - 1) if prev and not created else None
    if before_id is None:
        return Event(entry.key, record, deleted, created, None)
    before = record_in_memory(mvcc, entry, before_id)
    return None if before is None else Event(entry.key, record, deleted, created, before)
