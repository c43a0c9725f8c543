"""Range requests: filtering, sorting and limiting records, and encoding the response.

The semantics are etcd's. `count` is the number of keys in the range at the revision, regardless of the limit and
filters. With a revision filter, or any sort other than ascending by key, all keys are read before the limit is applied.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache
from heapq import merge
from itertools import chain, islice
from operator import attrgetter, itemgetter

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.encoding import parse_record, read_varint, varint
from raftkv_node.store.errors import COMPACTED, FUTURE_REVISION

RangeRequest = rpc_pb2.RangeRequest
_KEY = RangeRequest.KEY
_NONE = RangeRequest.NONE
_DESCEND = RangeRequest.DESCEND
_SORT_FIELDS = {
    RangeRequest.VERSION: "version",
    RangeRequest.CREATE: "create_revision",
    RangeRequest.MOD: "mod_revision",
}
_first = itemgetter(0)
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

    Records after the first `limit` may be omitted, unless it is 0.
    """
    descend = request.sort_order == _DESCEND
    target = request.sort_target
    if target == _KEY:
        return list(reversed(records)) if descend else list(records)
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


def count_response(header: bytes, total: int) -> bytes:
    """Encodes the response to a `count_only` range."""
    return header + b"\x20" + varint(total) if total else header


def range_response(request: RangeRequest, header: bytes, records: Sequence[bytes], total: int) -> bytes:
    """Filters, sorts and limits `records` as requested, and encodes the RangeResponse.

    `header` is the encoded field 1. `records` are in key order and truncated to `scan_limit`. `total` is the number of
    keys in the range.
    """
    limit = int(request.limit)
    if needs_all(request):
        if has_filters(request):
            records = _filter(records, request)
        more = 0 < limit < len(records)
        if request.sort_target != _KEY or request.sort_order != _NONE:
            records = _sort(records, request, max(limit, 0))
        if more:
            records = records[:limit]
    else:
        more = 0 < limit < total
    if request.keys_only:
        records = [without_value(record) for record in records]
    return b"".join(_response_parts(header, records, more, total))


def stream_piece(header: bytes, records: Sequence[bytes], *, more: bool, total: int) -> bytes:
    """Encodes a RangeStreamResponse, whose only field is a partial RangeResponse."""
    parts = _response_parts(header, records, more, total)
    return b"".join((b"\x0a", varint(sum(map(len, parts))), *parts))


def range_piece(header: bytes, records: Sequence[bytes], *, more: bool, total: int) -> bytes:
    """Encodes one piece of a RangeResponse. The concatenated pieces form the whole message."""
    return b"".join(_response_parts(header, records, more, total))


def _framed(records: Sequence[bytes]) -> Iterator[bytes]:
    return chain.from_iterable(zip(map(_record_head, map(len, records)), records, strict=True))


def _response_end(more: bool, total: int) -> bytes:
    return count_response(b"\x18\x01" if more else b"", total)


def _response_parts(header: bytes, records: Sequence[bytes], more: bool, total: int) -> list[bytes]:
    parts = [header]
    for start in range(0, len(records), SLICE_RECORDS):
        parts += _framed(records[start : start + SLICE_RECORDS])
    parts.append(_response_end(more, total))
    return parts


class ResponseBuilder:
    """Encodes the response to a range without sorting or filters while its records are being read.

    Each slice of small records is joined at once, while it is in the CPU's cache. Joining or freeing a list of all
    records would hold the GIL for milliseconds, and every write would wait for that several times.
    """

    def __init__(self, request: RangeRequest, header: bytes) -> None:
        self._request = request
        self._parts = [header]

    def add(self, records: list[bytes]) -> None:
        """Appends the next records."""
        if self._request.keys_only:
            records = list(map(without_value, records))
        if sum(map(len, records)) < LARGE_RECORD_BYTES * len(records):
            self._parts.append(b"".join(_framed(records)))
        else:
            self._parts += _framed(records)

    def finish(self, total: int) -> bytes:
        """Returns the response, given the number of keys in the range."""
        return b"".join((*self._parts, _response_end(0 < self._request.limit < total, total)))
