"""Reads that run on a worker, because they need the backend or are too large for the event loop.

A `ColdRead` pins its revision, so that compaction keeps everything it needs. It can then run at any time on any thread.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import cast

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.apply.compare import compare_holds
from raftkv_node.store.apply.deferred import DeferredMessage, DeferredRange, Part
from raftkv_node.store.apply.txn import check_revisions, range_in_path, txn_response
from raftkv_node.store.encoding import field, one_record_response, parse_record, varint
from raftkv_node.store.errors import REPLICA_LOADING, REQUEST_CANCELED, StoreError
from raftkv_node.store.mvcc.cache import RECORD_OVERHEAD_BYTES
from raftkv_node.store.mvcc.cursor import NO_LOCK, AllowanceExceeded, Cursor, View, read_range, read_records
from raftkv_node.store.mvcc.pins import Pins
from raftkv_node.store.mvcc.state import Mvcc
from raftkv_node.store.ranges import LARGE_RECORD_BYTES, UNLIMITED
from raftkv_node.store.yielding import LONG_READS

PART_BYTES = 1 << 20
"""After `ColdKeys` has read this many bytes, it returns the responses before it reads more."""
SCAN_BYTES = 256 << 10
"""A range does not cache large records that it reads in this amount. New memory costs more than reading them again."""


class PinnedView(View):
    """A worker's view of the state at the moment when the event loop created the view."""

    def __init__(self, mvcc: Mvcc, drops_total: int | None = None) -> None:
        """`drops_total` is the value of `Mvcc.drops_total` at the start of the read, if that was earlier."""
        self.mvcc, self.lock = mvcc, mvcc.lock
        self._revision = mvcc.revision
        self._drops_total = mvcc.drops_total if drops_total is None else drops_total
        self.allowance_bytes = UNLIMITED
        """The total size of the records that may still be read."""
        self.is_cancelled = False

    @property
    def read_revision(self) -> int:
        return self._revision

    def key_metadata(self, key: bytes) -> tuple[int, int, int] | None:
        for kv in map(parse_record, read_records(self, key, key + b"\0", values=False)):
            return kv.create_revision, kv.mod_revision, kv.version
        return None

    def fetch(self, rids: list[bytes], limit_bytes: int, is_range: bool = True) -> list[bytes]:
        """Reads records, and offers them to the cache. No other function reads the backend for a client's read."""
        mvcc = self.mvcc
        self.check()
        try:
            records = mvcc.backend.reader.read_some(rids, min(limit_bytes, self.allowance_bytes))
        except StoreError:
            self._check_drops()  # A dropped record is missing, but the store is not damaged.
            raise
        scan_bytes = max(SCAN_BYTES, LARGE_RECORD_BYTES * len(records))
        is_scan = is_range and len(rids) > 1 and sum(map(len, records)) >= scan_bytes
        if not is_scan:
            with mvcc.lock:
                mvcc.cache.offer(mvcc.index.entries, rids, records)
        return records

    def charge(self, records: int, size_bytes: int) -> None:
        self.check()
        self.allowance_bytes -= size_bytes + RECORD_OVERHEAD_BYTES * records
        if self.allowance_bytes <= 0:
            raise AllowanceExceeded

    def pause(self) -> AbstractContextManager[object]:
        time.sleep(0)  # Yield the GIL to other threads.
        self.check()
        return LONG_READS.slice_lock if LONG_READS.must_yield else NO_LOCK

    def check(self) -> None:
        """Raises `EtcdError` if the read is cancelled, or if a replica cluster has dropped keys to load a snapshot."""
        if self.is_cancelled:
            raise REQUEST_CANCELED.fresh()
        self._check_drops()

    def _check_drops(self) -> None:
        if self.mvcc.drops_total != self._drops_total:
            raise REPLICA_LOADING.fresh()


class ColdRead:
    """A read for a worker, which pins its revision. Call either `run` (once, on any thread) or `close`."""

    __slots__ = ("_view", "_work", "close")

    def __init__(
        self, pins: Pins, revision: int, work: Callable[[], bytes | list[bytes]], view: PinnedView | None = None
    ) -> None:
        """`view` is the view from which `work` reads. Without it, the read can be neither limited nor cancelled."""
        self._view = view
        self._work = work
        self.close = pins.hold(revision)
        """Releases the pinned revision. If the read has not run, it is abandoned."""

    def run(self) -> bytes:
        """Runs the read and returns the encoded response.

        Raises `EtcdError` as the response for the client, and `StoreError` if the store has failed.
        """
        return cast(bytes, self.run_within(UNLIMITED))

    def run_within(self, allowance_bytes: int) -> bytes | None:
        """Runs the read like `run`, but returns None once its records exceed `allowance_bytes`.

        The revision then stays pinned, and the read must be run again or closed.
        """
        parts = self.parts_within(allowance_bytes)
        return None if parts is None else b"".join(parts)

    def parts_within(self, allowance_bytes: int) -> list[bytes] | None:
        """Runs the read like `run_within`, but does not join the parts of the response."""
        view = self._view
        if view is not None:
            view.allowance_bytes = allowance_bytes
        try:
            response = self._work()
            if view is not None:
                view.check()
        except AllowanceExceeded:
            return None
        except BaseException:
            self.close()
            raise
        self.close()
        return [response] if isinstance(response, bytes) else response

    def cancel(self) -> None:
        """Makes the read fail within one slice, even if it is already running."""
        if self._view is not None:
            self._view.is_cancelled = True

    def __del__(self) -> None:
        self.close()


class ColdKeys(ColdRead):
    """Reads of single uncached keys. They share a job, because dispatching a job costs more than reading a key."""

    __slots__ = ("responses",)

    def __init__(self, pins: Pins, view: PinnedView, header: bytes, rids: list[bytes]) -> None:
        def responses() -> Iterator[list[bytes]]:
            remaining = rids
            while remaining:
                records = view.fetch(remaining, PART_BYTES, is_range=False)
                view.charge(len(records), sum(map(len, records)))
                remaining = remaining[len(records) :]
                yield [one_record_response(header, record) for record in records]

        super().__init__(pins, view.read_revision, lambda: next(responses())[0], view)
        self.responses = responses
        """Yields lists of encoded RangeResponses, one per key, in order. Call `close` afterwards."""


def read_only_txn(view: PinnedView, request: rpc_pb2.TxnRequest, header: bytes, compacted: int) -> bytes:
    """Evaluates a transaction that contains only ranges, and returns the encoded TxnResponse."""
    succeeded = all(compare_holds(compare, view) for compare in request.compare)
    ops = request.success if succeeded else request.failure
    check_revisions([op.request_range.revision for op in ops], view.read_revision, compacted)
    responses = [field(b"\x0a", range_in_path(op.request_range, view)) for op in ops]
    return cast(bytes, txn_response(header, succeeded, responses))  # No part is deferred.


def oldest_revision(part: DeferredRange | DeferredMessage) -> int:
    """Returns the oldest revision that `read_deferred` reads."""
    if isinstance(part, DeferredMessage):
        return min(oldest_revision(inner) for inner in part.parts if not isinstance(inner, bytes))
    requested = part.request.revision if isinstance(part.request, rpc_pb2.RangeRequest) else 0
    return requested or part.revision


def read_deferred(view: PinnedView, part: Part) -> list[bytes]:
    """Completes the response to a write. Returns it in pieces, so that no enclosing message copies a range again."""
    if isinstance(part, bytes):
        return [part]
    if isinstance(part, DeferredMessage):
        pieces = [piece for inner in part.parts for piece in read_deferred(view, inner)]
        return [part.tag, varint(sum(map(len, pieces))), *pieces] if part.tag else pieces
    request = part.request
    if isinstance(request, rpc_pb2.RangeRequest):
        if request.revision:
            return read_range(view, request, part.head, request.revision)
        return read_range(view, request, part.head, part.revision, part.total, part.changes)
    tag, pieces = b"\x12" if isinstance(request, rpc_pb2.PutRequest) else b"\x1a", [part.head]
    previous = Cursor(request.key, part.end, part.revision, 0, part.total, part.changes)
    previous.read(view, lambda records: pieces.append(b"".join([field(tag, record) for record in records])))
    return pieces
