"""Computes storage usage and recent write volume per key prefix.

Never compiled (`docs/internals/map.md`): it runs on a worker, and takes seconds for each GiB.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from raftkv_node.store.encoding import main_of, record_id, record_key
from raftkv_node.store.reads.hash_kv import SLICE_BYTES, SLICE_RECORDS

if TYPE_CHECKING:
    from raftkv_node.store.mvcc.state import Mvcc

MAX_PREFIXES: Final = 5_000
OTHERS: Final = b"(others)"


def prefix_of(key: bytes, depth: int) -> bytes:
    """Returns the first `depth` "/"-separated segments of `key`, including the trailing "/".

    If the key has no more than `depth` segments, returns all but the last one.
    """
    end = 0
    for _ in range(depth):
        found = key.find(b"/", end + (key[end : end + 1] == b"/"))
        if found < 0:
            break
        end = found
    return key[: end + 1] if end else key[:1] if key[:1] == b"/" else b""


@dataclass(slots=True)
class UsageCounters:
    """The usage of one prefix: live keys, historical records and recent writes, each as a count and in bytes."""

    keys: int = 0
    bytes: int = 0
    old_records: int = 0
    old_bytes: int = 0
    writes: int = 0
    written_bytes: int = 0


@dataclass(slots=True)
class UsageByPrefix:
    """Usage by prefix. Prefixes beyond the first `MAX_PREFIXES` are combined under `OTHERS`."""

    depth: int
    by_prefix: dict[bytes, UsageCounters] = field(default_factory=dict)

    def of(self, key: bytes) -> UsageCounters:
        """Returns the counters for the prefix of `key`, creating them if needed."""
        prefix = prefix_of(key, self.depth)
        found = self.by_prefix.get(prefix)
        if found is None:
            if len(self.by_prefix) >= MAX_PREFIXES:
                prefix = OTHERS
            found = self.by_prefix.setdefault(prefix, UsageCounters())
        return found


def usage_by_prefix(
    mvcc: Mvcc, revision: int, depth: int, recent_revisions: int, pause: Callable[[float], object]
) -> UsageByPrefix:
    """Scans all records up to `revision` and returns the usage per prefix of `depth` segments.

    The last `recent_revisions` revisions count as recent writes. `pause` is called after each slice with its duration
    in seconds.
    """
    found = UsageByPrefix(depth)
    start, end = record_id(0), record_id(revision + 1)
    while True:
        began = time.monotonic()
        records = mvcc.backend.reader.scan(start, end, SLICE_RECORDS, SLICE_BYTES)
        if not records:
            return found
        start = records[-1][0] + b"\0"
        _count(found, mvcc, records, revision, recent_revisions)
        pause(time.monotonic() - began)


def _count(
    found: UsageByPrefix, mvcc: Mvcc, records: Iterable[tuple[bytes, bytes]], revision: int, recent_revisions: int
) -> None:
    keyed = [(rid, record_key(data), len(rid) + len(data)) for rid, data in records]
    with mvcc.lock:
        entries = mvcc.index.entries
        newest = [(entry := entries.get(key)) is not None and entry.rid == rid for rid, key, _ in keyed]
    for (rid, key, size), is_newest in zip(keyed, newest, strict=True):
        counters = found.of(key)
        if is_newest and not rid[11] & 1:
            counters.keys += 1
            counters.bytes += size
        else:
            counters.old_records += 1
            counters.old_bytes += size
        if main_of(rid) > revision - recent_revisions:
            counters.writes += 1
            counters.written_bytes += size
