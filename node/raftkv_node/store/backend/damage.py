"""The damage that was found in one data file, and the intact copies that peers have supplied for its repair."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from pathlib import Path

import lmdb

from raftkv_node._engine import KeyOrderError
from raftkv_node.store.encoding import main_of
from raftkv_node.store.errors import StoreDamaged

MAX_DAMAGED_RECORDS = 100_000
MAX_SUPPLIED_BYTES = 64 << 20
"""Damage beyond either limit is repaired from a snapshot, because supplied records are held in memory."""

DAMAGE_ERRORS = (
    lmdb.BadDbiError,
    lmdb.BadTxnError,
    lmdb.BadValsizeError,
    lmdb.CorruptedError,
    lmdb.CursorFullError,
    lmdb.DbsFullError,
    lmdb.IncompatibleError,
    lmdb.InvalidError,
    lmdb.KeyExistsError,
    lmdb.MapResizedError,
    lmdb.NotFoundError,
    lmdb.PageFullError,
    lmdb.PageNotFoundError,
    lmdb.VersionMismatchError,
)
"""The errors that LMDB returns to the store only for a damaged file."""


class Damage:
    """The findings for one data file. A repair replaces the file, and with it this object. Safe on any thread."""

    def __init__(self, directory: Path) -> None:
        self.error: StoreDamaged | None = None
        """The first finding, or the first that needs a snapshot."""
        self.supplied: dict[bytes, bytes] = {}
        """Verified copies of damaged records, by id."""
        self._supplied_bytes = 0
        self._ids: set[bytes] = set()
        self.directory = directory
        self._lock = threading.RLock()

    def report(self, error: StoreDamaged) -> StoreDamaged:
        """Records `error` and returns it."""
        with self._lock:
            if self.error is None or (error.needs_snapshot and not self.error.needs_snapshot):
                # The traceback of the original would keep the file open after its replacement.
                self.error = StoreDamaged(str(error), needs_snapshot=error.needs_snapshot)
        return error

    def found(self, problem: object, *, needs_snapshot: bool = False) -> StoreDamaged:
        """Records a problem, and returns the error to raise."""
        message = f"the backend in {self.directory} is damaged: {problem}"
        return self.report(StoreDamaged(message, needs_snapshot=needs_snapshot))

    def found_record(self, rid: bytes) -> StoreDamaged:
        """Records a damaged record, and returns the error to raise."""
        with self._lock:
            if len(self._ids) >= MAX_DAMAGED_RECORDS and rid not in self._ids:
                return self.found(f"more than {MAX_DAMAGED_RECORDS} records are affected", needs_snapshot=True)
            if rid not in self.supplied:
                self._ids.add(rid)
        return self.found(f"a record of revision {main_of(rid)} is missing or fails its checksum")

    @contextlib.contextmanager
    def detecting(self, *, needs_snapshot: bool) -> Iterator[None]:
        """Converts the errors that reading a damaged file causes into `StoreDamaged`."""
        try:
            yield
        except (*DAMAGE_ERRORS, KeyOrderError) as error:
            raise self.found(error, needs_snapshot=needs_snapshot) from error

    def ids(self) -> list[bytes]:
        """Returns the ids of the damaged records that were not supplied yet, in order."""
        with self._lock:
            return sorted(self._ids)

    def supply(self, rid: bytes, record: bytes) -> bool:
        """Keeps a verified copy of a record. Returns False if that would exceed `MAX_SUPPLIED_BYTES`."""
        with self._lock:
            if rid not in self.supplied:
                if self._supplied_bytes + len(record) > MAX_SUPPLIED_BYTES:
                    self.found(f"more than {MAX_SUPPLIED_BYTES} bytes are affected", needs_snapshot=True)
                    return False
                self._supplied_bytes += len(record)
                self.supplied[rid] = record
                self._ids.discard(rid)
        return True
