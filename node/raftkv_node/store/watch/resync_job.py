"""Reads a slice of history for unsynced watchers.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import time
from collections.abc import Hashable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from raftkv_node.store.encoding import is_tombstone, main_of, record_id, record_key, record_numbers
from raftkv_node.store.errors import StoreDamaged
from raftkv_node.store.mvcc.state import Event, Mvcc, RevisionEvents
from raftkv_node.store.watch.cached_history import MAX_CACHED_EVENTS
from raftkv_node.store.watch.codec import Encoded, Memo, Variant, select
from raftkv_node.store.watch.indexed_history import Interval, find_changes
from raftkv_node.store.watch.interval_map import IntervalMap
from raftkv_node.store.watch.large_revision import LargeRevision
from raftkv_node.store.watch.previous_records import PreviousRecords

if TYPE_CHECKING:
    from raftkv_node.store.store import Store

SLICE_RECORDS = 500
SLICE_BYTES = 1 << 20
"""One backend scan stops after the record that reaches this size."""
JOB_RECORDS = 5000
"""A job stops at the next revision boundary once it has read this many records."""
JOB_BYTES = 4 << 20
"""A job also stops at the next revision boundary once its matching events reach this size."""
SHORT_JOB_BYTES = 128 << 10
"""Replaces `JOB_BYTES` for a short job."""
QUIET_RECORDS = 500
QUIET_RATIO = 32
"""A job consults the index once it has scanned `QUIET_RECORDS`, of which at most one in `QUIET_RATIO` was watched.
Replays of busy ranges therefore never pay for the lookup."""


class SizeLimits(NamedTuple):
    """Size limits for watch responses."""

    response_bytes: int
    """A larger response is split between revisions, and also within a revision if the watcher requested fragments."""
    large_revision_bytes: int
    """A revision whose matching events exceed this size is sent in pieces of `response_bytes`."""


class WatchSpec(NamedTuple):
    """One watcher's request to a resync job: all events in [key, end) from `next_revision` on."""

    watcher: Hashable
    key: bytes
    end: bytes | None
    next_revision: int
    variant: Variant


_Change = tuple[bytes, int, bytes, bytes, list[Interval], bytes | None]
"""A record's id, revision, key and data, the watched ranges that contain it, and the previous id if that is wanted."""


class Matcher:
    """Groups changes by the watched ranges that contain them. Changes must be added in revision order."""

    def __init__(self, specs: Sequence[WatchSpec]) -> None:
        self._specs = specs
        self._keys: dict[bytes, Interval] = {}
        self._ranges: IntervalMap[Interval] = IntervalMap()
        self._batches: dict[Interval, list[RevisionEvents]] = {}
        self._with_prev: set[Interval] = set()
        for spec in specs:
            interval = spec.key, spec.end
            if spec.end == spec.key + b"\0":
                self._keys[spec.key] = interval
            else:
                self._ranges.set(spec.key, spec.end, interval)
            if spec.variant.prev:
                self._with_prev.add(interval)

    def intervals(self, key: bytes) -> list[Interval]:
        """Returns the watched ranges that contain `key`."""
        found = self._ranges.containing(key) if len(self._ranges) else []
        single = self._keys.get(key)
        if single is not None:
            found.append(single)
        return found

    def wants_prev(self, intervals: list[Interval]) -> bool:
        """Returns whether any watcher of these ranges requested previous records."""
        return not self._with_prev.isdisjoint(intervals)

    def add(self, revision: int, event: Event, intervals: list[Interval]) -> None:
        """Adds a change to the intervals that contain it."""
        for interval in intervals:
            batch = self._batches.setdefault(interval, [])
            if batch and batch[-1][0] == revision:
                batch[-1][1].append(event)
            else:
                batch.append((revision, [event]))

    def add_all(self, revision: int, changes: list[tuple[Event, list[Interval]]]) -> None:
        """Adds the changes of a revision."""
        for event, intervals in changes:
            self.add(revision, event, intervals)

    def found(self) -> dict[Hashable, Encoded]:
        """Returns the encoded events for each watcher that has any."""
        found: dict[Hashable, Encoded] = {}
        encoded: dict[tuple[Interval, Variant], Encoded] = {}
        memo: Memo = {}
        for spec in self._specs:
            interval = spec.key, spec.end
            batch = self._batches.get(interval)
            if not batch:
                continue
            selected = encoded.get((interval, spec.variant))
            if selected is None:
                selected = encoded[interval, spec.variant] = select(batch, spec.variant, memo)
            if selected and selected[0][0] < spec.next_revision:
                selected = [item for item in selected if item[0] >= spec.next_revision]
            if selected:
                found[spec.watcher] = selected
        return found


class ResyncJob:
    """A worker job that reads one slice of history for unsynced watchers.

    `run` is safe on any thread. Afterwards `found` holds each watcher's encoded events up to revision `through`. A
    revision that is too large to buffer gets a job of its own, and `large` then holds each watcher's part of it. The
    job pins its revisions against compaction until it is closed.
    """

    def __init__(
        self, store: Store, specs: Sequence[WatchSpec], target: int, sizes: SizeLimits, short: bool = False
    ) -> None:
        """`target` is the last revision to read. It must already be applied."""
        self._job_bytes = SHORT_JOB_BYTES if short else JOB_BYTES
        self.specs = specs
        self.first = min(spec.next_revision for spec in specs)
        self.target = target
        self.through = self.first - 1
        self.found: dict[Hashable, Encoded] = {}
        self.large: dict[Hashable, LargeRevision] = {}
        self.failed: BaseException | None = None
        self._damaged_prev: tuple[bytes, int] | None = None
        """The key and revision of the event whose previous record is damaged."""
        self.stale = False
        """Whether the store's state was replaced while the job ran, which invalidates the results."""
        self._sizes = sizes
        self._keys = {spec.key for spec in specs if spec.end == spec.key + b"\0"}
        self._to_cache: dict[bytes, bytes] = {}
        """The first records of `_keys` by id, with which their next watchers can catch up from memory."""
        self._mvcc: Mvcc = store.mvcc
        self._slice_bytes = min(SLICE_BYTES, self._job_bytes)
        self._previous = PreviousRecords(store.backend.reader, self._slice_bytes)
        self._compacted = store.compact_revision
        self._close = store.pin(max(self.first - 1, self._compacted))

    def close(self) -> None:
        """Releases the job's pin so that compaction can proceed. May be called more than once."""
        self._close()

    def run(self) -> None:
        """Reads the history and matches it to the watchers. An exception is stored in `failed` for the apply thread."""
        try:
            self._read_revisions()
            if self.through < self.first:
                self._read_large()
            elif self._to_cache:
                with self._mvcc.lock:
                    self._mvcc.cache.offer(self._mvcc.index.entries, [*self._to_cache], [*self._to_cache.values()])
        except Exception as error:
            self.failed = error
        self._previous.begin_slice([], [])  # Frees the last slice.

    def blocked_by_damage(self) -> list[WatchSpec]:
        """Returns the watchers that need the damaged record on which the job has failed. The others can continue."""
        if not isinstance(self.failed, StoreDamaged):
            return []
        if self._damaged_prev is not None:
            return self._needing_prev(*self._damaged_prev)
        revision = main_of(self.failed.record_id) if self.failed.record_id else self.target
        return [spec for spec in self.specs if spec.next_revision <= max(revision, self.first)]

    def _needing_prev(self, key: bytes, revision: int) -> list[WatchSpec]:
        watching = (spec for spec in self.specs if spec.key <= key and (spec.end is None or key < spec.end))
        return [spec for spec in watching if spec.variant.prev and spec.next_revision <= revision]

    def _changes(self, matcher: Matcher, last: int) -> Iterator[_Change]:
        """Yields the changes of the revisions from `first` to `last`, reading them in small slices."""
        start, end = record_id(self.first), record_id(last + 1)
        scanned = watched = 0
        has_used_index = False
        while piece := self._mvcc.backend.reader.scan(start, end, SLICE_RECORDS, self._slice_bytes):
            changes = self._match(matcher, piece)
            yield from changes
            start = piece[-1][0] + b"\0"
            scanned, watched = scanned + len(piece), watched + len([change for change in changes if change[4]])
            is_quiet = scanned >= QUIET_RECORDS and watched * QUIET_RATIO <= scanned
            # The pin does not keep all records of the compact revision in the index.
            if is_quiet and not has_used_index and main_of(start) > self._compacted:
                has_used_index = True
                ids, start = find_changes(self._mvcc, {(spec.key, spec.end) for spec in self.specs}, start, last)
                yield from self._changes_by_id(matcher, ids)
            time.sleep(0)  # Yield the GIL to other threads.

    def _changes_by_id(self, matcher: Matcher, ids: list[bytes]) -> Iterator[_Change]:
        while records := self._mvcc.backend.reader.read_some(ids[:SLICE_RECORDS], self._slice_bytes):
            yield from self._match(matcher, list(zip(ids, records, strict=False)))
            ids = ids[len(records) :]
            time.sleep(0)

    def _match(self, matcher: Matcher, piece: list[tuple[bytes, bytes]]) -> list[_Change]:
        """Returns the changes of a slice of (id, record) pairs, and prepares the reads of their previous records."""
        mvcc = self._mvcc
        changes: list[_Change] = []
        for rid, data in piece:
            key, main, before_id = record_key(data), main_of(rid), None
            intervals = matcher.intervals(key)
            if intervals and main > self._compacted and matcher.wants_prev(intervals):
                with mvcc.lock:
                    before_id = mvcc.index.before(key, main)
            changes.append((rid, main, key, data, intervals, before_id))
        self._previous.begin_slice(piece, [change[5] for change in changes if change[5] is not None])
        return changes

    def _read_revisions(self) -> None:
        """Reads whole revisions up to the target or the job's limits. Stops before a revision that is too large."""
        matcher = Matcher(self.specs)
        open_revision = size = size_before = 0
        taken: list[tuple[Event, list[Interval]]] = []
        for read, change in enumerate(self._changes(matcher, self.target)):
            rid, main, key, data, intervals, _ = change
            if main != open_revision:
                matcher.add_all(open_revision, taken)
                self.through = main - 1
                if read >= JOB_RECORDS or size >= self._job_bytes:
                    break
                open_revision, size_before, taken = main, size, []
            if intervals:
                event, before_id = self._event(change)
                if key in self._keys and len(self._to_cache) <= MAX_CACHED_EVENTS:
                    self._note_for_cache(rid, event, before_id)
                taken.append((event, intervals))
                size += len(data) + len(event.prev or b"")
                if size - size_before > self._sizes.large_revision_bytes:
                    break
        else:
            matcher.add_all(open_revision, taken)
            self.through = self.target
        self.found = matcher.found()

    def _note_for_cache(self, rid: bytes, event: Event, before_id: bytes | None) -> None:
        if before_id is not None and event.prev is not None:
            self._to_cache[before_id] = event.prev
        if not event.deleted:
            self._to_cache[rid] = event.record

    def _read_large(self) -> None:
        """Reads only the first revision, which is too large to buffer, and builds a `LargeRevision` per watcher type.

        Watchers that match only a small part of it get their events in `found` instead of `large`.
        """
        specs = [spec for spec in self.specs if spec.next_revision <= self.first]
        matcher = Matcher(specs)
        kinds: dict[Interval, dict[Variant, LargeRevision]] = {}
        for spec in specs:
            kind = kinds.setdefault((spec.key, spec.end), {})
            kind.setdefault(spec.variant, LargeRevision(self.first, spec.variant, self._sizes.response_bytes))
        for change in self._changes(matcher, self.first):
            rid, _, _, _, intervals, _ = change
            if intervals:
                event, before_id = self._event(change)
                for interval in intervals:
                    for large in kinds[interval].values():
                        large.add(rid, event, before_id)
        small: dict[LargeRevision, Encoded] = {}
        budget = JOB_BYTES
        for large in [large for kind in kinds.values() for large in kind.values()]:
            if large.events and large.pieces == 1 and large.size_bytes <= budget:
                budget -= large.size_bytes
                small[large] = [(self.first, large.piece(0, self._mvcc.backend))]
        for spec in specs:
            large = kinds[spec.key, spec.end][spec.variant]
            if large in small:
                self.found[spec.watcher] = small[large]
            elif large.events:
                self.large[spec.watcher] = large
        self.through = self.first

    def _event(self, change: _Change) -> tuple[Event, bytes | None]:
        """Builds the event for a change. Also returns the id of the previous record if the event includes it."""
        rid, main, key, data, _, before_id = change
        deleted = is_tombstone(rid)
        created = not deleted and record_numbers(data)[1] == main
        if before_id is not None and not created:
            try:
                return Event(key, data, deleted, created, self._previous.get(before_id)), before_id
            except StoreDamaged:
                if self._needing_prev(key, main):
                    self._damaged_prev = key, main
                    raise
        return Event(key, data, deleted, created, None), None
