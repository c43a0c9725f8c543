"""Responses to writes that a worker completes after the entry has been applied.

The ranges of a transaction and the `prev_kv` of a write never affect what is written. If they are large, apply only
notes what they must see, and later entries do not wait for them. `reads.cold` reads them from the history.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, final

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.budget import Budget
from raftkv_node.store.encoding import field
from raftkv_node.store.mvcc.state import Mvcc
from raftkv_node.store.ranges import interval_end, scan_limit

MAX_INLINE_KEYS: Final = 64
"""Apply reads a range itself only if it has to visit at most this many keys."""
MAX_INLINE_RANGE_BYTES: Final = 4 << 20
"""Apply reads a range itself only if its keys and values are at most this large."""
MAX_INLINE_PAST_KEYS: Final = 4
"""The limit on keys for a range at a past revision. The index does not know the sizes of past values."""
MAX_INLINE_BYTES: Final = 16 << 20
"""Once apply has read this many bytes for the responses of one entry, all further reads are deferred."""


@final
class DeferredRange:
    """A RangeResponse, DeleteRangeResponse or PutResponse whose records have not been read."""

    __slots__ = ("changes", "end", "head", "request", "revision", "total")

    def __init__(
        self, request: rpc_pb2.RangeRequest | rpc_pb2.DeleteRangeRequest | rpc_pb2.PutRequest, head: bytes, mvcc: Mvcc
    ) -> None:
        """Notes the current position in the open revision. For a write, create it before any key is changed."""
        self.request: Final = request
        self.end: Final = interval_end(
            b"" if isinstance(request, rpc_pb2.PutRequest) else request.range_end, request.key
        )
        self.head: Final = head
        """The encoded fields that precede the records."""
        self.revision: Final = mvcc.revision
        """The last closed revision."""
        self.changes: Final = mvcc.sub
        """The number of the transaction's earlier changes, which the read also sees."""
        self.total: Final = mvcc.index.live.count(request.key, self.end)
        """The number of keys in the range at this position."""


@final
class DeferredMessage:
    """An encoded message of which at least one part is deferred."""

    __slots__ = ("parts", "tag")

    def __init__(self, tag: bytes, parts: Sequence[Part]) -> None:
        self.tag: Final = tag
        """The message's field tag in the enclosing message, or empty if the parts are only concatenated."""
        self.parts: Final = parts


Part = bytes | DeferredRange | DeferredMessage


def as_field(tag: bytes, part: Part) -> Part:
    """Encodes `part` as a length-delimited field."""
    return field(tag, part) if isinstance(part, bytes) else DeferredMessage(tag, [part])


def prefixed(head: bytes, part: Part) -> Part:
    """Puts encoded fields in front of `part`."""
    if isinstance(part, bytes):
        return head + part
    if isinstance(part, DeferredMessage) and not part.tag:  # Each further level would deepen the worker's recursion.
        return DeferredMessage(b"", [head, *part.parts])
    return DeferredMessage(b"", [head, part])


def concatenate(parts: list[Part]) -> Part:
    """Joins the fields of a message. The result is `bytes` unless one of them is deferred."""
    encoded = [part for part in parts if isinstance(part, bytes)]
    return b"".join(encoded) if len(encoded) == len(parts) else DeferredMessage(b"", parts)


def is_large(request: rpc_pb2.RangeRequest | rpc_pb2.DeleteRangeRequest, mvcc: Mvcc) -> bool:
    """Returns whether reading the range at the current position visits too many keys or bytes for apply."""
    if not request.range_end:
        return False
    index, key, end = mvcc.index, request.key, interval_end(request.range_end, request.key)
    limit = MAX_INLINE_KEYS + 1
    if isinstance(request, rpc_pb2.RangeRequest):
        if 0 < request.revision < mvcc.read_revision:
            return index.live.count(key, end) + index.dead.count(key, end) > MAX_INLINE_PAST_KEYS
        if request.count_only:
            return False
        if 0 < scan_limit(request) < limit:
            limit = scan_limit(request)
    keys = index.live.slice(key, end, limit)
    return (
        len(keys) > MAX_INLINE_KEYS
        or sum([index.live_bytes(index.entries[one]) for one in keys]) > MAX_INLINE_RANGE_BYTES
    )


def must_defer(request: rpc_pb2.RangeRequest | rpc_pb2.DeleteRangeRequest, mvcc: Mvcc, budget: Budget) -> bool:
    """Returns whether a worker must read the request's records. An entry that cannot pause defers nothing."""
    return budget.must_pause is not None and (budget.response_bytes >= MAX_INLINE_BYTES or is_large(request, mvcc))
