"""Completes a deferred response (`apply.deferred`) on a worker, while its revisions are pinned.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from typing import TYPE_CHECKING

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.apply.deferred import DeferredMessage, DeferredRange, Part
from raftkv_node.store.apply.txn import range_body
from raftkv_node.store.encoding import RECORD_ID_BYTES, field, is_tombstone, varint
from raftkv_node.store.ranges import count_response, range_response, scan_limit
from raftkv_node.store.reads.views import PinnedView, Rows, read_uncached

if TYPE_CHECKING:
    from raftkv_node.store.mvcc.entry import Entry
    from raftkv_node.store.mvcc.state import Mvcc

SLICE_KEYS = 500
"""Maximum keys that are looked up per lock acquisition, which takes about half a millisecond."""


def oldest_revision(part: DeferredRange | DeferredMessage) -> int:
    """Returns the oldest revision that completing `part` reads."""
    if isinstance(part, DeferredMessage):
        return min(oldest_revision(inner) for inner in part.parts if not isinstance(inner, bytes))
    requested = part.request.revision if isinstance(part.request, rpc_pb2.RangeRequest) else 0
    return requested or part.revision


def complete(part: Part, mvcc: Mvcc, meter: PinnedView) -> bytes:
    """Reads the deferred ranges of `part` within the allowance of `meter`, and returns the encoded message."""
    return b"".join(_pieces(part, mvcc, meter))


def _pieces(part: Part, mvcc: Mvcc, meter: PinnedView) -> list[bytes]:
    """Returns the encoded message in pieces, so that a large range is not copied again for each enclosing message."""
    if isinstance(part, bytes):
        return [part]
    if isinstance(part, DeferredRange):
        return [_read(part, mvcc, meter)]
    pieces = [piece for inner in part.parts for piece in _pieces(inner, mvcc, meter)]
    return [part.tag, varint(sum(map(len, pieces))), *pieces] if part.tag else pieces


def _read(deferred: DeferredRange, mvcc: Mvcc, meter: PinnedView) -> bytes:
    request, head = deferred.request, deferred.head
    if not isinstance(request, rpc_pb2.RangeRequest):
        tag = b"\x12" if isinstance(request, rpc_pb2.PutRequest) else b"\x1a"
        return b"".join([head, *[field(tag, record) for record in _records(deferred, mvcc, meter, 0)]])
    if request.revision:  # Apply has already checked that the revision exists.
        view = PinnedView(mvcc, deferred.revision)
        view.allowance_bytes = meter.allowance_bytes
        response = range_body(request, head, view, 0)
        meter.allowance_bytes = view.allowance_bytes
        return response
    if request.count_only:
        return count_response(head, deferred.total)
    return range_response(request, head, _records(deferred, mvcc, meter, scan_limit(request)), deferred.total)


def _records(deferred: DeferredRange, mvcc: Mvcc, meter: PinnedView, limit: int) -> list[bytes]:
    """Returns the first `limit` records (0 means all) that the range had at its position in the transaction."""
    start: bytes | None = deferred.request.key
    wanted = min(limit or deferred.total, deferred.total)
    records: list[bytes] = []
    while start is not None and len(records) < wanted:
        with mvcc.lock:
            rows = _look_up(mvcc, start, deferred.end, deferred.before)
        rows = rows.cut(wanted - len(records))
        records += meter.charge(rows.filled(read_uncached(mvcc, rows.missing, meter.allowance_bytes)))
        start = None if rows.last is None else rows.last + b"\0"
        time.sleep(0)  # Yield the GIL to other threads.
    return records


def _look_up(mvcc: Mvcc, start: bytes, end: bytes | None, before: bytes) -> Rows:
    """Like `views.look_up`, but for a position inside a revision instead of a whole revision."""
    candidates = mvcc.index.candidates(start, end, SLICE_KEYS)
    rows = Rows([], [], [], candidates[-1] if len(candidates) == SLICE_KEYS else None)
    for key in candidates:
        entry = mvcc.index.entries[key]
        rid, record = entry.rid, entry.record
        if rid >= before:
            rid, record = _older_id(entry, before), None
        if rid and not is_tombstone(rid):
            rows.keys.append(key)
            rows.records.append(record)
            if record is None:
                rows.missing.append(rid)
    return rows


def _older_id(entry: Entry, before: bytes) -> bytes:
    """Returns the highest id in the entry's history that is below `before`, or b"" if there is none."""
    history = entry.history or b""
    offsets = range(0, len(history), RECORD_ID_BYTES)
    position = bisect_left(offsets, before, key=lambda offset: bytes(history[offset : offset + RECORD_ID_BYTES]))
    return bytes(history[(position - 1) * RECORD_ID_BYTES : position * RECORD_ID_BYTES]) if position else b""
