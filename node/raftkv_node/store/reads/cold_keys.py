"""Batched reads of single keys whose records are not cached.

Many reads share one worker job, because dispatching a job costs more than reading a key.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from raftkv_node.store.encoding import one_record_response
from raftkv_node.store.reads.views import read_uncached

if TYPE_CHECKING:
    from raftkv_node.store.mvcc.state import Mvcc

PART_BYTES = 1 << 20
"""After reading this many bytes, the responses are returned before more records are read."""


class ColdKeys:
    """A batch of single-key reads at one revision, which stays pinned until `close` is called."""

    __slots__ = ("_header", "_mvcc", "_rids", "close")

    def __init__(self, mvcc: Mvcc, header: bytes, rids: list[bytes], release: Callable[[], None]) -> None:
        self._mvcc = mvcc
        self._header = header
        self._rids = rids
        self.close = release

    def responses(self) -> Iterator[list[bytes]]:
        """Yields batches of encoded RangeResponses, one response per key, in order.

        Safe on any thread. Raises `StoreError` if the store has failed.
        """
        rids = self._rids
        while rids:
            records = read_uncached(self._mvcc, rids, PART_BYTES)
            rids = rids[len(records) :]
            yield [one_record_response(self._header, record) for record in records]
