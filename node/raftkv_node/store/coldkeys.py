"""Reads of single keys whose records are not cached, many in one job: to hand a job over costs more than to read a key.

Never compiled (`docs/internals/map.md`): other threads than the turn's spend their time here, too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from .encoding import one_record_response
from .reads import read_missed

if TYPE_CHECKING:
    from .mvcc import Mvcc

PART_BYTES = 1 << 20
"""With so much read, the answers are handed over before more is."""


class ColdKeys:
    """The records that keys had at one revision, which is pinned until `close`."""

    __slots__ = ("_header", "_mvcc", "_rids", "close")

    def __init__(self, mvcc: Mvcc, header: bytes, rids: list[bytes], release: Callable[[], None]) -> None:
        self._mvcc = mvcc
        self._header = header
        self._rids = rids
        self.close = release

    def responses(self) -> Iterator[list[bytes]]:
        """An encoded RangeResponse for each, in order, some at a time.  In any thread; `StoreError` when the store
        failed."""
        rids = self._rids
        while rids:
            records = read_missed(self._mvcc, rids, PART_BYTES)
            rids = rids[len(records) :]
            yield [one_record_response(self._header, record) for record in records]
