"""Range requests: filtering, sorting and limiting records, and encoding the response.

The semantics are etcd's. `count` is the number of keys in the range at the revision, regardless of the limit and
filters. With a revision filter, or any sort other than ascending by key, all keys are read before the limit is applied.
Values are read only for the keys in the response, unless they determine the order.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from functools import lru_cache
from heapq import merge
from itertools import islice
from operator import attrgetter, itemgetter

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.encoding import parse_record, read_varint, varint
from raftkv_node.store.errors import COMPACTED, FUTURE_REVISION

RangeRequest = rpc_pb2.RangeRequest
_KEY = RangeRequest.KEY
_DESCEND = RangeRequest.DESCEND
_SORT_FIELDS = {
    RangeRequest.VERSION: "version",
    RangeRequest.CREATE: "create_revision",
    RangeRequest.MOD: "mod_revision",
}
_first = itemgetter(0)
UNLIMITED = sys.maxsize
SLICE_RECORDS = 4096
"""Maximum records that are sorted or framed in one call. Such a call holds the GIL, and thus blocks the event loop."""
LARGE_RECORD_BYTES = 2048
"""From this mean size on, an additional copy of the records costs more than keeping them as separate objects."""


def interval_end(range_end: bytes, key: bytes) -> bytes | None:
    """Converts etcd's `range_end` to an exclusive end. Empty means only `key`, and a zero byte unbounded (None)."""
    if not range_end:
        return key + b"\0"
    return None if range_end == b"\0" else range_end


def resolve_revision(requested: int, current: int, compacted: int) -> int:
    """Returns the revision to read at, which is `current` if `requested` is 0 or negative.

    Raises `EtcdError` for a future or compacted revision. Reading at exactly the compact revision is allowed.
    """
    if requested > current:
        raise FUTURE_REVISION.fresh()
    if requested <= 0:
        return current
    if requested < compacted:
        raise COMPACTED.fresh()
    return requested


def has_filters(request: RangeRequest) -> bool:
    """Returns whether the request filters keys by create or mod revision."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def needs_all(request: RangeRequest) -> bool:
    """Returns whether the whole range must be read, because sorting or filtering precedes the limit."""
    return request.sort_target != _KEY or request.sort_order == _DESCEND or has_filters(request)


def scan_limit(request: RangeRequest) -> int:
    """Returns the number of keys that must be read, or 0 for all."""
    return 0 if request.limit <= 0 or needs_all(request) else int(request.limit)


def without_value(record: bytes) -> bytes:
    """Returns the encoded record without its value field."""
    length, offset = read_varint(record, 1)
    offset += length
    for _ in range(3):
        _, offset = read_varint(record, offset + 1)
    if offset >= len(record) or record[offset] != 0x2A:
        return record
    length, end = read_varint(record, offset + 1)
    return record[:offset] + record[end + length :]


def _filter(records: Sequence[bytes], request: RangeRequest) -> list[bytes]:
    kept = []
    for record in records:
        kv = parse_record(record)
        if (
            (request.min_mod_revision and kv.mod_revision < request.min_mod_revision)
            or (request.max_mod_revision and kv.mod_revision > request.max_mod_revision)
            or (request.min_create_revision and kv.create_revision < request.min_create_revision)
            or (request.max_create_revision and kv.create_revision > request.max_create_revision)
        ):
            continue
        kept.append(record)
    return kept


def _sort(records: Sequence[bytes], request: RangeRequest, limit: int) -> list[bytes]:
    """Sorts records, given in key order, as the request specifies. Ties stay in key order.

    Returns the first `limit` records, or all if it is 0.
    """
    descend = request.sort_order == _DESCEND
    target = request.sort_target
    if target == _KEY:
        return list(islice(reversed(records) if descend else records, limit or None))
    sort_key = attrgetter(_SORT_FIELDS.get(target, "value"))
    runs = []
    for start in range(0, len(records), SLICE_RECORDS):
        run = [(sort_key(parse_record(record)), record) for record in records[start : start + SLICE_RECORDS]]
        run.sort(key=_first, reverse=descend)
        runs.append(run[:limit] if limit else run)
    return [record for _, record in islice(merge(*runs, key=_first, reverse=descend), limit or None)]


@lru_cache(maxsize=1 << 14)
def _record_head(size_bytes: int) -> bytes:
    """Returns the tag and length that precede a record of this size in a RangeResponse."""
    return b"\x12" + varint(size_bytes)


_SMALL_HEADS = [_record_head(size_bytes) for size_bytes in range(1024)]
"""The heads by record size. For records without values, even a cached call is a noticeable share of the work."""


class ResponseBuilder:
    """Encodes a RangeResponse from slices of records in key order.

    Each slice of small records is joined at once, while it is in the CPU's cache. Joining or freeing a list of all
    records would hold the GIL for milliseconds, and every write would wait for that several times.
    """

    def __init__(
        self,
        request: RangeRequest,
        in_key_order: bool = False,
        charge: Callable[[int, int], None] = lambda _records, _bytes: None,
    ) -> None:
        """With `in_key_order`, the request's sort options and filters are ignored.

        `charge` is the `View.charge` that has counted the added records. The builder refunds those that it drops.
        """
        self._charge = charge
        self._unsorted_bytes = 0
        self._request = request
        self._unsorted: list[bytes] | None = None if in_key_order or not needs_all(request) else []
        self.scan_limit = max(request.limit, 0) if self._unsorted is None else 0
        """The number of records that must be added, or 0 for all."""
        sorts_values = self._unsorted is not None and request.sort_target == RangeRequest.VALUE
        selects = self._unsorted is not None and (request.limit > 0 or has_filters(request))
        self.scans_values = sorts_values or not (request.keys_only or selects)
        """Whether the added records must have their values. Otherwise they must have none."""
        self.parts: list[bytes] = []
        self.record_bytes = 0
        """The size of the records in `parts`."""

    def add(self, records: list[bytes]) -> None:
        """Appends the next records."""
        if self._unsorted is None:
            self._encode(records)
        else:
            kept = _filter(records, self._request) if has_filters(self._request) else records
            kept_bytes = sum(map(len, kept))
            self._charge(len(kept) - len(records), kept_bytes - sum(map(len, records)))
            self._unsorted += kept
            self._unsorted_bytes += kept_bytes

    def _encode(self, records: list[bytes]) -> None:
        if self.scans_values and self._request.keys_only:
            records = list(map(without_value, records))
        sizes = list(map(len, records))
        framed = records * 2
        head_of = _SMALL_HEADS.__getitem__ if max(sizes, default=0) < len(_SMALL_HEADS) else _record_head
        framed[::2], framed[1::2] = map(head_of, sizes), records
        size_bytes = sum(sizes)
        self.record_bytes += size_bytes
        self.parts += [b"".join(framed)] if size_bytes < LARGE_RECORD_BYTES * len(records) else framed

    def finish(
        self, header: bytes, total: int, with_values: Callable[[list[bytes]], list[bytes]] = list
    ) -> list[bytes]:
        """Returns the parts of the response. `header` is the encoded field 1, and `total` the range's key count.

        `with_values` completes and charges the records that a filter, or a sort with a limit, has selected.
        """
        request, matching = self._request, total
        if self._unsorted is not None:
            matching, records = len(self._unsorted), _sort(self._unsorted, request, max(request.limit, 0))
            self._charge(-matching, -self._unsorted_bytes)
            self._unsorted.clear()
            for start in range(0, len(records), SLICE_RECORDS):
                selected = records[start : start + SLICE_RECORDS]
                records[start : start + SLICE_RECORDS] = [b""] * len(selected)  # Frees them once they are encoded.
                if self.scans_values or request.keys_only:
                    self._charge(len(selected), sum(map(len, selected)))
                else:
                    selected = with_values(selected)
                self._encode(selected)
        more = 0 < request.limit < matching and not request.count_only
        return [header, *self.parts, b"\x18\x01" if more else b"", b"\x20" + varint(total) if total else b""]
