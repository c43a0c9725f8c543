"""Reads at a fixed revision, served immediately if all data is in memory and on a worker otherwise.

The apply thread serves small reads whose values are cached. Any other read (values on disk, history, large results)
becomes a `ColdRead`. Its revision is pinned, so it can run at any time on any thread. It holds the store's lock only
while it reads the index, `SLICE_KEYS` keys at a time, and yields in between. While a revision is pinned, compaction
keeps everything that a read at that revision needs.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from contextlib import nullcontext
from typing import TYPE_CHECKING, NamedTuple, cast

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.apply.compare import compare_holds
from raftkv_node.store.apply.txn import TxnPath, check_ranges, range_body, range_in_path, txn_response
from raftkv_node.store.encoding import field, parse_record
from raftkv_node.store.errors import REPLICA_LOADING
from raftkv_node.store.mvcc.cache import RECORD_OVERHEAD_BYTES
from raftkv_node.store.mvcc.pins import Pins
from raftkv_node.store.ranges import ResponseBuilder, interval_end, needs_all, resolve_revision, scan_limit
from raftkv_node.store.yielding import LONG_READS

if TYPE_CHECKING:
    from raftkv_node.store.mvcc.state import Mvcc

SLICE_KEYS = 2000
"""Maximum keys that a worker looks up per lock acquisition, which takes about half a millisecond."""
YIELDING_SLICE_KEYS = 250
"""Replaces `SLICE_KEYS` while long reads yield to writes. Shorter slices cost throughput."""
SLICE_BYTES = 4 << 20
"""Size of the uncached records that a range reads at once. A `keys_only` range drops their values in between."""
MIN_LOOKUP_KEYS = 100
"""Minimum keys per lookup, even if fewer are needed. Candidates may have been created after the revision being read."""
UNLIMITED = sys.maxsize
INLINE_KEYS = 512
INLINE_BYTES = 1 << 20
"""A read above `INLINE_KEYS` or `INLINE_BYTES` is not served on the event loop, even if it is fully cached."""


class Rows(NamedTuple):
    """The result of an index lookup for part of a range at one revision, before uncached records are read."""

    keys: list[bytes]
    """The keys that exist at the revision, in order."""
    records: list[bytes | None]
    """The record of each key, or None if it must be read from the backend."""
    missing: list[bytes]
    """The ids of the uncached records, in order."""
    last: bytes | None
    """The last key examined if more may follow, or None at the end of the range."""

    def cut(self, limit: int) -> Rows:
        """Returns the first `limit` rows (at least 1). If rows are dropped, `last` shows that more follow."""
        if len(self.keys) <= limit:
            return self
        keys, records = self.keys[:limit], self.records[:limit]
        return Rows(keys, records, self.missing[: records.count(None)], keys[-1])

    def filled(self, found: list[bytes]) -> list[bytes]:
        """Returns `records` with the gaps filled from `found`, stopping at the first gap that `found` does not
        cover."""
        if not self.missing:
            return cast(list[bytes], self.records)
        values = iter(found)
        records: list[bytes] = []
        for record in self.records:
            if record is None and (record := next(values, None)) is None:
                break
            records.append(record)
        return records


def look_up(mvcc: Mvcc, start: bytes, end: bytes | None, revision: int, max_keys: int) -> Rows:
    """Examines the next `max_keys` candidate keys in [start, end) and returns those that exist at `revision`.

    Workers must hold the store's lock.
    """
    index = mvcc.index
    # If nothing was written after `revision`, only live keys need to be examined.
    lookup = index.live.slice if revision >= mvcc.read_revision else index.candidates
    candidates_seen = lookup(start, end, max_keys)
    keys, records, missing = index.rows(candidates_seen, revision)
    return Rows(keys, records, missing, candidates_seen[-1] if len(candidates_seen) == max_keys else None)


def read_uncached(mvcc: Mvcc, rids: list[bytes], limit_bytes: int = sys.maxsize) -> list[bytes]:
    """Reads uncached records on a worker with `Backend.read_some`, and adds them to the cache if it has space."""
    records = mvcc.backend.read_some(rids, limit_bytes)
    if records and mvcc.cache.has_space(records[0]):
        with mvcc.lock:
            mvcc.refill(rids, records)
    return records


class _AllowanceExceeded(Exception):
    """Stops a read whose records exceed `PinnedView.allowance_bytes`."""


class PinnedView:
    """A `View` of the state at one pinned revision, for workers."""

    __slots__ = ("_drops_total", "_mvcc", "_revision", "_totals", "allowance_bytes")

    def __init__(self, mvcc: Mvcc, revision: int) -> None:
        self._mvcc = mvcc
        self._revision = revision
        self._drops_total = mvcc.drops_total
        self._totals: dict[tuple[bytes, bytes | None], int] = {}
        self.allowance_bytes = UNLIMITED
        """The total size of the records that may still be read."""

    def charge(self, records: list[bytes]) -> list[bytes]:
        """Subtracts the records from the allowance, and returns them. Stops the read if it is used up."""
        if self.allowance_bytes != UNLIMITED:
            self.allowance_bytes -= sum(map(len, records)) + RECORD_OVERHEAD_BYTES * len(records)
            if self.allowance_bytes <= 0:
                raise _AllowanceExceeded
        return records

    def check_complete(self) -> None:
        """Raises `EtcdError` if a replica cluster has dropped keys since the view was created, to load a snapshot."""
        if self._mvcc.drops_total != self._drops_total:
            raise REPLICA_LOADING.fresh()

    def remember_total(self, key: bytes, end: bytes | None, total: int) -> None:
        """Records the known key count of [key, end) at this revision, so that a limited read need not count again."""
        self._totals[key, end] = total

    @property
    def read_revision(self) -> int:
        return self._revision

    def rows(self, key: bytes, end: bytes | None, revision: int, limit: int) -> tuple[list[bytes], int]:
        records: list[bytes] = []
        total = self.scan(key, end, revision, limit, records.extend)
        return records, total

    def scan(self, key: bytes, end: bytes | None, revision: int, limit: int, add: Callable[[list[bytes]], None]) -> int:
        """Passes the records of `rows` to `add` one slice at a time. Returns the number of keys in the range."""
        mvcc = self._mvcc
        if key + b"\0" == end:
            with mvcc.lock:
                rid = mvcc.index.at(key, revision)
                cached_record = mvcc.cached_record(key, rid) if rid is not None else None
            if rid is None:
                return 0
            add(self.charge([cached_record or read_uncached(mvcc, [rid])[0]]))
            return 1
        known = self._known(key, end, revision)
        added = total = 0
        start: bytes | None = key
        after: bytes | None = None
        while start is not None and not (after is not None and known is not None):
            wanted = max(limit - added, MIN_LOOKUP_KEYS) if limit and known is not None else SLICE_KEYS
            yields = LONG_READS.must_yield
            wanted = min(wanted, YIELDING_SLICE_KEYS if yields else SLICE_KEYS)
            # The first slice does not wait, so that a small read never waits for the disk reads of a long one.
            with LONG_READS.slice_lock if yields and start != key else nullcontext():
                with mvcc.lock:
                    rows = look_up(mvcc, start, end, revision, wanted)
                total += len(rows.keys)
                start = rows.last + b"\0" if rows.last is not None else None
                if after is None:  # Once the limit is reached, the remaining keys are only counted.
                    if limit:
                        rows = rows.cut(limit - added)
                    self._read_rows(rows, add)
                    added += len(rows.keys)
                    if limit and added == limit:
                        after = rows.keys[-1] + b"\0"
            time.sleep(0)
        if known is not None:
            total = known
        if after is not None and added < total:
            mvcc.totals.put(after, end, revision, total - added)
        return total

    def _read_rows(self, rows: Rows, add: Callable[[list[bytes]], None]) -> None:
        while True:
            found = read_uncached(self._mvcc, rows.missing, min(self.allowance_bytes, SLICE_BYTES))
            records = rows.filled(found)
            add(self.charge(records))
            if len(found) == len(rows.missing):
                return
            rows = Rows(rows.keys[len(records) :], rows.records[len(records) :], rows.missing[len(found) :], rows.last)

    def count(self, key: bytes, end: bytes | None, revision: int) -> int:
        mvcc = self._mvcc
        known = self._known(key, end, revision)
        if known is not None:
            return known
        total = 0
        start: bytes | None = key
        while start is not None:
            with mvcc.lock:
                keys = mvcc.index.candidates(start, end, SLICE_KEYS)
                total += mvcc.index.count(keys, revision)
            start = keys[-1] + b"\0" if len(keys) == SLICE_KEYS else None
            time.sleep(0)
        return total

    def _known(self, key: bytes, end: bytes | None, revision: int) -> int | None:
        known = self._totals.get((key, end)) if revision == self._revision else None
        return self._mvcc.totals.get(key, end, revision) if known is None else known

    def key_metadata(self, key: bytes) -> tuple[int, int, int] | None:
        records, _ = self.rows(key, key + b"\0", self._revision, 1)
        if not records:
            return None
        kv = parse_record(records[0])
        return kv.create_revision, kv.mod_revision, kv.version


class ColdRead:
    """A deferred read for a worker, which pins its revision. Call either `run` (once, on any thread) or `close`."""

    __slots__ = ("_closed", "_pins", "_revision", "_view", "_work")

    def __init__(self, pins: Pins, revision: int, work: Callable[[], bytes], view: PinnedView | None = None) -> None:
        """`view` is the view from which `work` reads, if `run_within` is to limit it."""
        self._view = view
        self._pins = pins
        self._revision = revision
        self._work = work
        self._closed = False
        pins.add(revision)

    def run(self) -> bytes:
        """Runs the read and returns the encoded response.

        Raises `EtcdError` as the response for the client, and `StoreError` if the store has failed.
        """
        try:
            return self._work()
        finally:
            self.close()

    def run_within(self, allowance_bytes: int) -> bytes | None:
        """Runs the read like `run`, but returns None once its records exceed `allowance_bytes`.

        The revision then stays pinned, and the read must be run again or closed.
        """
        if self._view is not None:
            self._view.allowance_bytes = allowance_bytes
        is_exceeded = False
        try:
            response = self._work()
            if self._view is not None:
                self._view.check_complete()
            return response
        except _AllowanceExceeded:
            is_exceeded = True
            return None
        finally:
            if not is_exceeded:
                self.close()

    def close(self) -> None:
        """Releases the pinned revision. If the read has not run, it is abandoned."""
        if not self._closed:
            self._closed = True
            self._pins.release(self._revision)

    def __del__(self) -> None:
        self.close()


def read_range(request: rpc_pb2.RangeRequest, header: bytes, view: PinnedView, compacted: int) -> bytes:
    """Reads a range on a worker, and returns the encoded RangeResponse."""
    if request.count_only or needs_all(request):
        return range_body(request, header, view, compacted)
    revision = resolve_revision(request.revision, view.read_revision, compacted)
    response = ResponseBuilder(request, header)
    end = interval_end(request.range_end, request.key)
    return response.finish(view.scan(request.key, end, revision, scan_limit(request), response.add))


def read_only_txn(request: rpc_pb2.TxnRequest, header: bytes, view: PinnedView, compacted: int) -> bytes:
    """Evaluates a transaction that contains only ranges, and returns the encoded TxnResponse."""
    path = TxnPath(request, all(compare_holds(compare, view) for compare in request.compare))
    check_ranges(path, view.read_revision, compacted)
    responses = [field(b"\x0a", range_in_path(op.request_range, view, compacted)) for op in path.ops]
    return cast(bytes, txn_response(header, path.succeeded, responses))  # No part is deferred.
