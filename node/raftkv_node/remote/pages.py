"""Reads a range of keys in pages of bounded size, at a cost that is nearly linear in the number of keys.

For each page, etcd counts all keys up to the end of the requested range, whatever the limit. Pages that all name the
real end therefore cost quadratic time. The pager reads consecutive *windows* of a few pages instead.

The API cannot return the key at a given position, so the end of a window is a guess. The pager treats keys as numbers,
and scales the width of the next window by the count of the last response. A bad guess only costs time: the windows
always cover the whole range.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Final

from raftkv_node.pb import rpc_pb2_grpc
from raftkv_node.pb.rpc_pb2 import RangeRequest, RangeResponse
from raftkv_node.remote.client import Remote, RemoteError
from raftkv_node.remote.failures import RESPONSE_TOO_LARGE

PAGE_BYTES: Final = 4 << 20
"""Intended size of a page. The API limits a page only by its keys, so each limit is derived from the previous page."""
MAX_PAGE_BYTES: Final = 16 << 20
"""A larger page is rejected, and reading continues with a single key, which may have any size."""
MAX_PAGE_KEYS: Final = 1000
WINDOW_KEYS: Final = 3 * MAX_PAGE_KEYS
"""Intended number of keys in a window. A window with more than twice as many is narrowed."""
_FIRST_PAGE_KEYS: Final = 8
_MAX_WIDENING: Final = 256
"""Maximum factor by which a window is widened. It ignores one more byte of the keys."""
_PRECISION_BYTES: Final = 512
"""Keys that share this many leading bytes always fall into the same window."""


def read_pages(remote: Remote, request: RangeRequest, seconds: float) -> Iterator[RangeResponse]:
    """Yields the pages of a range in key order. A page has at most `MAX_PAGE_BYTES`, or a single key."""
    with closing(remote.limited(MAX_PAGE_BYTES)) as limited:

        def read(page: RangeRequest) -> RangeResponse:
            try:
                found: RangeResponse = (limited if page.limit > 1 else remote).call(
                    rpc_pb2_grpc.KVStub, "Range", page, seconds
                )
            except RemoteError as error:
                if page.limit == 1 or not any(part in str(error) for part in RESPONSE_TOO_LARGE):
                    raise
                page.limit = 1
                return read(page)
            return found

        yield from pages(request, read)


def pages(request: RangeRequest, read: Callable[[RangeRequest], RangeResponse]) -> Iterator[RangeResponse]:
    """Yields the pages of a range in key order. Modifies `request`, and `read` may lower its limit."""
    end, request.limit = request.range_end, _FIRST_PAGE_KEYS
    page = read(request)
    left_keys, width = page.count, _number(end, is_end=True) - _number(request.key)
    is_new_window, was_crowded = True, False
    while True:
        yield page
        if not page.more and request.range_end == end:
            return
        left_keys -= len(page.kvs)
        start = page.kvs[-1].key + b"\0" if page.more else request.range_end
        is_crowded = page.count > 2 * WINDOW_KEYS
        if is_new_window:
            width = min(width * _MAX_WIDENING, width * WINDOW_KEYS // max(1, page.count))
        if is_crowded and was_crowded:  # The keys share a long prefix, which scaling would approach byte by byte.
            width = min(width, (_number(start) - _number(request.key)) * WINDOW_KEYS // max(1, len(page.kvs)))
        request.key, width = start, max(1, width)
        is_new_window, was_crowded = is_crowded or not page.more, is_crowded
        if is_new_window:
            request.range_end = end if left_keys <= 2 * WINDOW_KEYS else _window_end(start, width, end)
        if page.kvs:
            fitting = len(page.kvs) * PAGE_BYTES // page.ByteSize()
            request.limit = max(1, min(fitting, 2 * request.limit, MAX_PAGE_KEYS))
        page = read(request)


def _number(key: bytes, is_end: bool = False) -> int:
    """Returns the position of a key in the key space. As the end of a range, a zero byte is beyond all keys."""
    if is_end and key == b"\0":
        return 1 << 8 * _PRECISION_BYTES
    return int.from_bytes(key[:_PRECISION_BYTES].ljust(_PRECISION_BYTES, b"\0"))


def _window_end(start: bytes, width: int, end: bytes) -> bytes:
    """Returns the key that is `width` after `start`, or `end` if that comes first."""
    position = _number(start) + width
    return end if position >= _number(end, is_end=True) else position.to_bytes(_PRECISION_BYTES).rstrip(b"\0")
