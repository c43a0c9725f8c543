"""Encodes watch events, once for each combination of watch options, so that watchers can share the bytes.

This runs on the event loop, and on workers for unsynced watchers. Long loops therefore yield the GIL.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from raftkv_node.store.encoding import varint
from raftkv_node.store.mvcc.state import Event, RevisionEvents
from raftkv_node.store.yielding import YIELD_EVERY, yield_gil

FRAGMENT_OVERHEAD_BYTES = 512 << 10
"""A fragment may exceed the request size limit by this much, as in etcd."""
DEFAULT_RESPONSE_BYTES = (3 << 19) + FRAGMENT_OVERHEAD_BYTES
"""The response size limit that corresponds to the default request size limit."""

_DELETE_TYPE = b"\x08\x01"

Encoded = list[tuple[int, list[bytes]]]
"""A list of (revision, encoded events). Each event is framed as a field of the response."""


class Variant(NamedTuple):
    """The watch options that make watchers of the same range receive different bytes."""

    prev: bool
    no_put: bool
    no_delete: bool
    fragment: bool


def encode_event(event: Event, prev: bool) -> bytes:
    """Encodes an event as field 11 of a WatchResponse. With `prev`, it includes the previous record."""
    record = event.record
    length = varint(len(record))
    size = 1 + len(length) + len(record)
    kind = _DELETE_TYPE if event.deleted else b""
    before = event.prev if prev else None
    if before is None:
        return b"".join((b"\x5a", varint(size + len(kind)), kind, b"\x12", length, record))
    before_length = varint(len(before))
    size += 1 + len(before_length) + len(before) + len(kind)
    return b"".join((b"\x5a", varint(size), kind, b"\x12", length, record, b"\x1a", before_length, before))


Memo = dict[tuple[int, bool], bytes]
"""A cache of encoded events by (object id, includes previous record). Valid only while the event objects are alive."""


def select(batch: Sequence[RevisionEvents], variant: Variant, memo: Memo) -> Encoded:
    """Returns the encoded events of `batch` that pass the filters of `variant`. Empty revisions are omitted."""
    selected = []
    prev, no_put, no_delete, _ = variant
    for i, (revision, events) in enumerate(batch):
        if not i % YIELD_EVERY:
            yield_gil()
        parts = []
        for event in events:
            if no_delete if event.deleted else no_put:
                continue
            encoded = memo.get((id(event), prev))
            if encoded is None:
                encoded = memo[id(event), prev] = encode_event(event, prev)
            parts.append(encoded)
            if not len(parts) % YIELD_EVERY:
                yield_gil()
        if parts:
            selected.append((revision, parts))
    return selected


class ResponsePlan(NamedTuple):
    """Encoded responses shared between watchers. Each has two parts, and the watch id is inserted between them."""

    parts: list[tuple[bytes, bytes]]
    events: int
    """The total number of events in the responses."""
    events_bytes: int

    def responses(self, head: bytes) -> list[bytes]:
        """Returns the complete responses for the watcher whose encoded id field is `head`."""
        return [b"".join((prefix, head, suffix)) for prefix, suffix in self.parts]


def plan_responses(
    header: Callable[[int], bytes], selected: Encoded, through: int, *, fragment: bool, limit: int
) -> ResponsePlan:
    """Builds the responses that carry `selected`, for use by any number of watchers.

    The last response's header has revision `through`, up to which the watchers then have all events. A response above
    `limit` bytes is split between revisions. It is split within a revision only if `fragment` is set.
    """
    planned: list[tuple[bytes, bytes]] = []
    pending: list[bytes] = []
    size = 0
    last = 0
    for i, (revision, parts) in enumerate(selected):
        if not i % YIELD_EVERY:
            yield_gil()
        length = sum(map(len, parts))
        if pending and size + length > limit:
            planned.append((header(last), b"".join(pending)))
            pending, size = [], 0
        if fragment and length > limit:
            for part in parts:
                if pending and size + len(part) > limit:
                    planned.append((header(revision), b"".join((b"\x38\x01", *pending))))
                    pending, size = [], 0
                pending.append(part)
                size += len(part)
        else:
            pending += parts
            size += length
        last = revision
    rest = b"".join(pending)
    size = len(rest) + (sum([len(suffix) for _, suffix in planned]) if planned else 0)
    planned.append((header(through), rest))
    return ResponsePlan(planned, sum([len(parts) for _, parts in selected]), size)
