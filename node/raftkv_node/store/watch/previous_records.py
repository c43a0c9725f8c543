"""Reads the previous records of replayed events in batches, because a transaction costs more than a small record.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from raftkv_node.store.backend.reader import RecordReader
from raftkv_node.store.errors import StoreDamaged


class PreviousRecords:
    """Holds one slice of history, and about `batch_bytes` of older records."""

    def __init__(self, reader: RecordReader, batch_bytes: int) -> None:
        self._reader = reader
        self._batch_bytes = batch_bytes
        self._slice: dict[bytes, bytes] = {}
        self._older_ids: list[bytes] = []
        self._batch: dict[bytes, bytes | None] = {}

    def begin_slice(self, records: list[tuple[bytes, bytes]], previous_ids: list[bytes]) -> None:
        """Sets the (id, record) pairs of the next slice, and the ids that `get` may receive, in their order."""
        self._slice, self._batch = dict(records) if previous_ids else {}, {}
        self._older_ids = [rid for rid in previous_ids if rid not in self._slice]

    def get(self, rid: bytes) -> bytes:
        """Returns a previous record. Raises `StoreDamaged` only if this record is damaged."""
        if record := self._slice.get(rid):
            return record
        if rid not in self._batch:
            ids = self._older_ids[self._older_ids.index(rid) :]
            try:
                self._batch = dict(zip(ids, self._reader.read_many(ids, self._batch_bytes), strict=False))
            except StoreDamaged:
                self._batch = dict.fromkeys(ids)  # These records are then read one by one.
        return self._batch[rid] or self._reader.read_some([rid])[0]
