"""Starts reads on the event loop thread: resolves the revision, and serves the read or pins it for a worker."""

from __future__ import annotations

from collections.abc import Callable
from typing import final

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.apply.deferred import DeferredMessage, DeferredRange
from raftkv_node.store.mvcc.pins import Pins
from raftkv_node.store.mvcc.state import Mvcc
from raftkv_node.store.mvcc.view import rows_at
from raftkv_node.store.ranges import (
    count_response,
    interval_end,
    range_response,
    resolve_revision,
    scan_limit,
)
from raftkv_node.store.reads.deferred import complete, oldest_revision
from raftkv_node.store.reads.hash_kv import hash_records
from raftkv_node.store.reads.range_stream import RangeCursor
from raftkv_node.store.reads.views import INLINE_BYTES, INLINE_KEYS, ColdRead, PinnedView, read_only_txn, read_range


@final
class Reader:
    """Starts the reads of one `Mvcc`. Each `header` argument is the encoded response header at the current revision.

    A read of a future or compacted revision raises `EtcdError`.
    """

    def __init__(self, mvcc: Mvcc, pins: Pins) -> None:
        self._mvcc = mvcc
        self._pins = pins

    def start_range(self, request: rpc_pb2.RangeRequest, header: bytes) -> bytes | ColdRead:
        """Returns the encoded response if the range is small and cached, and otherwise a `ColdRead` for a worker."""
        mvcc = self._mvcc
        current = mvcc.revision
        revision = resolve_revision(request.revision, current, mvcc.compact_revision)
        key = request.key
        end = interval_end(request.range_end, key)
        total = None
        with mvcc.lock:
            index = mvcc.index
            if revision >= mvcc.read_revision and end != key + b"\0":
                total = index.live.count(key, end)
                if request.count_only:
                    return count_response(header, total)
            limit = scan_limit(request)
            if end == key + b"\0" or (total is not None and min(total, limit or total) <= INLINE_KEYS):
                pairs, total = rows_at(mvcc, key, end, revision, limit)
                if request.count_only:
                    return count_response(header, total)
                records = []
                size = 0
                for k, rid in pairs:
                    record = mvcc.cached_record(k, rid)
                    if record is None or size > INLINE_BYTES:
                        break
                    size += len(record)
                    records.append(record)
                else:
                    if limit and len(pairs) < total:
                        mvcc.totals.put(pairs[-1][0] + b"\0", end, revision, total - len(pairs))
                    return range_response(request, header, records, total)
        view = PinnedView(mvcc, current)
        if total is not None:
            view.remember_total(key, end, total)
        compacted = mvcc.compact_revision
        return ColdRead(self._pins, revision, lambda: read_range(request, header, view, compacted), view)

    def open_range(self, request: rpc_pb2.RangeRequest, header: bytes, single_response: bool) -> RangeCursor:
        """Returns a cursor at the start of the range. The key count is included if it is known without a scan."""
        mvcc = self._mvcc
        current = mvcc.revision
        revision = resolve_revision(request.revision, current, mvcc.compact_revision)
        end = interval_end(request.range_end, request.key)
        total = None
        if revision >= mvcc.read_revision:
            with mvcc.lock:
                total = mvcc.index.live.count(request.key, end)
        else:
            total = mvcc.totals.get(request.key, end, revision)
        cursor = RangeCursor(request, revision, header, total, single_response)
        if single_response:
            self._pins.add(revision)
            cursor.pins = self._pins
        return cursor

    def start_piece(self, cursor: RangeCursor, piece_bytes: int) -> ColdRead:
        """Returns the job that reads the cursor's next piece."""
        mvcc = self._mvcc
        if cursor.pins is not self._pins:  # A pin does not carry over to the state of a snapshot.
            resolve_revision(cursor.revision, mvcc.revision, mvcc.compact_revision)
        return ColdRead(self._pins, cursor.revision, lambda: cursor.read(mvcc, piece_bytes))

    def start_txn(self, request: rpc_pb2.TxnRequest, header: bytes) -> ColdRead:
        """Returns the job for a read-only transaction. It pins the oldest revision that any of its ranges reads."""
        mvcc = self._mvcc
        current, compacted = mvcc.revision, mvcc.compact_revision
        requested = [op.request_range.revision for branch in (request.success, request.failure) for op in branch]
        lowest = min((revision for revision in requested if compacted <= revision and revision > 0), default=current)
        view = PinnedView(mvcc, current)
        return ColdRead(self._pins, min(lowest, current), lambda: read_only_txn(request, header, view, compacted), view)

    def start_deferred(self, response: DeferredRange | DeferredMessage) -> ColdRead:
        """Returns the job that completes the response to a write."""
        mvcc = self._mvcc
        meter = PinnedView(mvcc, mvcc.revision)
        return ColdRead(self._pins, oldest_revision(response), lambda: complete(response, mvcc, meter), meter)

    def start_hash(self, revision: int, header: bytes, pause: Callable[[float], object]) -> ColdRead:
        """Returns the job that computes HashKV. It pins the compact revision, because it reads all history."""
        mvcc = self._mvcc
        current, compacted = mvcc.revision, mvcc.compact_revision
        revision = resolve_revision(revision, current, compacted)
        pinned = max(compacted, 0)
        return ColdRead(self._pins, pinned, lambda: hash_records(mvcc, header, revision, compacted, pause))

    def pin(self, revision: int) -> Callable[[], None]:
        """Protects the records of `revision` from compaction until the returned function is called."""
        pins = self._pins
        pins.add(revision)
        pending = [revision]

        def release() -> None:
            if pending:
                pins.release(pending.pop())

        return release
