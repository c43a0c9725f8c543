"""HashKV: a checksum of a member's key space that is equal on all members.

It covers the records up to a revision, in revision order, except those that compaction has made unreachable. Each
record at or below the compact revision is checked against the index, so the result does not depend on whether the
member has purged them yet. The checksum only has to agree between members, so it is a CRC-32 of record ids and records.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import time
import zlib
from collections.abc import Callable
from typing import TYPE_CHECKING

from raftkv_node.store.encoding import main_of, record_id, record_key, varint

if TYPE_CHECKING:
    from raftkv_node.store.mvcc.state import Mvcc

SLICE_RECORDS = 500
SLICE_BYTES = 1 << 20
"""A slice ends after `SLICE_RECORDS` records, or after the record that reaches this size."""


def no_pause(_seconds: float) -> None:
    """Yields to other threads without pausing. This is the default `pause` callback."""
    time.sleep(0)


def hash_records(
    mvcc: Mvcc, header: bytes, revision: int, compacted: int, pause: Callable[[float], object] = no_pause
) -> bytes:
    """Returns an encoded HashKVResponse for the records up to `revision` that a compaction at `compacted` keeps.

    Runs on a worker while `compacted` is pinned. After each slice, `pause` is called with its duration in seconds.
    """
    crc = 0
    start, end = record_id(0), record_id(revision + 1)
    while True:
        began = time.monotonic()
        records = mvcc.backend.reader.scan(start, end, SLICE_RECORDS, SLICE_BYTES)
        if not records:
            break
        start = records[-1][0] + b"\0"
        if main_of(records[0][0]) <= compacted:
            with mvcc.lock:
                kept_at = mvcc.index.kept_at
                records = [
                    (rid, data)
                    for rid, data in records
                    if main_of(rid) > compacted or kept_at(record_key(data), compacted) == rid
                ]
        crc = zlib.crc32(b"".join([part for item in records for part in item]), crc)
        pause(time.monotonic() - began)
    parts = [header]
    if crc:
        parts.append(b"\x10" + varint(crc))
    if compacted:
        parts.append(b"\x18" + varint(compacted))
    parts.append(b"\x20" + varint(revision))
    return b"".join(parts)
