"""Computes storage usage and recent write volume per key prefix.

Never compiled (`docs/internals/map.md`): it runs on a worker, and takes seconds for each GiB.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from raftkv_node.store.encoding import main_of, record_id, record_key
from raftkv_node.store.reads.hash_kv import SLICE_RECORDS

if TYPE_CHECKING:
    from raftkv_node.store.mvcc.state import Mvcc

MOST_PREFIXES: Final = 5_000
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
class Share:
    """The usage of one prefix: live keys, historical records and recent writes, each as a count and in bytes."""

    keys: int = 0
    bytes: int = 0
    old_records: int = 0
    old_bytes: int = 0
    writes: int = 0
    written_bytes: int = 0


@dataclass(slots=True)
class Shares:
    """Usage by prefix. Prefixes beyond the first `MOST_PREFIXES` are combined under `OTHERS`."""

    depth: int
    by_prefix: dict[bytes, Share] = field(default_factory=dict)

    def of(self, key: bytes) -> Share:
        """Returns the counters for the prefix of `key`, creating them if needed."""
        prefix = prefix_of(key, self.depth)
        found = self.by_prefix.get(prefix)
        if found is None:
            if len(self.by_prefix) >= MOST_PREFIXES:
                prefix = OTHERS
            found = self.by_prefix.setdefault(prefix, Share())
        return found


def shares(mvcc: Mvcc, revision: int, depth: int, latest: int, rest: Callable[[float], object]) -> Shares:
    """Scans all records up to `revision` and returns the usage per prefix of `depth` segments.

    The last `latest` revisions count as recent writes. `rest` is called after each slice with its duration in seconds.
    """
    found = Shares(depth)
    start, end = record_id(0), record_id(revision + 1)
    while True:
        began = time.monotonic()
        records = mvcc.backend.scan(start, end, SLICE_RECORDS)
        if not records:
            return found
        start = records[-1][0] + b"\0"
        _count(found, mvcc, records, revision, latest)
        rest(time.monotonic() - began)


def _count(found: Shares, mvcc: Mvcc, records: Iterable[tuple[bytes, bytes]], revision: int, latest: int) -> None:
    keyed = [(rid, record_key(data), len(rid) + len(data)) for rid, data in records]
    with mvcc.lock:
        entries = mvcc.index.entries
        newest = [(entry := entries.get(key)) is not None and entry.rid == rid for rid, key, _ in keyed]
    for (rid, key, size), is_newest in zip(keyed, newest, strict=True):
        share = found.of(key)
        if is_newest and not rid[11] & 1:
            share.keys += 1
            share.bytes += size
        else:
            share.old_records += 1
            share.old_bytes += size
        if main_of(rid) > revision - latest:
            share.writes += 1
            share.written_bytes += size
