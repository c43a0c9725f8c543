"""The damage that was found in one data file, and the intact copies that peers have supplied for its repair."""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Iterator
from pathlib import Path

import lmdb

from raftkv_node._engine import ChecksumList, KeyOrderError
from raftkv_node.store.encoding import main_of, record_numbers
from raftkv_node.store.errors import StoreDamaged

MAX_DAMAGED_RECORDS = 100_000
MAX_SUPPLIED_BYTES = 64 << 20
"""Damage beyond either limit is repaired from a snapshot, because supplied records are held in memory."""
MAX_DEFECTS = 10_000
MAX_NAMED_KEY_BYTES = 200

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


def quote_key(key: bytes) -> str:
    """Returns a key for a message, on one line and with a bounded length."""
    text = json.dumps(key[:MAX_NAMED_KEY_BYTES].decode(errors="backslashreplace"), ensure_ascii=False)
    return text + "..." * (len(key) > MAX_NAMED_KEY_BYTES)


def _probable_key(rid: bytes, damaged: bytes) -> str:
    """Names the key in a damaged record. The fields after it must be plausible, so that no value is disclosed."""
    with contextlib.suppress(ValueError):
        key, _, revision, _, _ = record_numbers(damaged)
        if revision == main_of(rid):
            return f"probably key {quote_key(key)}"
    return ""


class Damage:
    """The findings for one data file. A repair replaces the file, and with it this object. Safe on any thread."""

    def __init__(self, directory: Path) -> None:
        self.error: StoreDamaged | None = None
        """The first finding, or the first that needs a snapshot."""
        self.supplied: dict[bytes, bytes] = {}
        """Verified copies of damaged records, by id."""
        self._supplied_bytes = 0
        self._ids: set[bytes] = set()
        self.is_extensive = False
        """Whether the damage has exceeded `MAX_DAMAGED_RECORDS` or `MAX_SUPPLIED_BYTES`."""
        self.names: dict[bytes, str] = {}
        """The keys of damaged records as messages describe them, by id."""
        self.looked_up: set[bytes] = set()
        """The damaged records that were searched for in the index."""
        self.current_keys: list[bytes] = []
        """The keys whose newest record was damaged at that search, in order."""
        self.unavailable: frozenset[bytes] = frozenset()
        """The records of which the last search has found no copy."""
        self.defects: set[str] = set()
        """The findings that concern a tree, rather than the bytes of a value. D28 applies if there are any."""
        self.blocks_commits = False
        """Whether a commit could touch a defective page."""
        self.checked_defects = 0
        """The number of defects when `blocks_commits` was last determined."""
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

    def found_defect(self, problem: object, *, needs_snapshot: bool = False) -> StoreDamaged:
        """Records a problem of a tree, and returns the error to raise."""
        error = self.found(problem, needs_snapshot=needs_snapshot)
        if len(self.defects) < MAX_DEFECTS:
            self.defects.add(str(problem))
        return error

    def block_commits(self, problem: object) -> StoreDamaged:
        """Records a defect that a commit could touch, and returns the error to raise."""
        error = self.found_defect(problem)
        self.blocks_commits = True
        return error

    def found_record(self, rid: bytes, damaged: bytes | None) -> StoreDamaged:
        """Records a damaged record with the bytes that were read for it, and returns the error to raise."""
        with self._lock:
            if len(self._ids) >= MAX_DAMAGED_RECORDS and rid not in self._ids:
                self.is_extensive = True
                return self.found_defect(f"more than {MAX_DAMAGED_RECORDS} records are affected", needs_snapshot=True)
            if rid not in self.supplied:
                self._ids.add(rid)
            if damaged and (name := _probable_key(rid, damaged)):
                self.names.setdefault(rid, name)
            key = f" ({self.names[rid]})" if rid in self.names else ""
        problem = f"a record of revision {main_of(rid)}{key} is missing or fails its checksum"
        error = self.found_defect(problem) if damaged is None else self.found(problem)
        error.record_id = rid
        return error

    @contextlib.contextmanager
    def detecting(self, *, needs_snapshot: bool) -> Iterator[None]:
        """Converts the errors that reading a damaged file causes into `StoreDamaged`."""
        try:
            yield
        except (*DAMAGE_ERRORS, KeyOrderError) as error:
            raise self.found_defect(error, needs_snapshot=needs_snapshot) from error

    def ids(self, listed: ChecksumList) -> list[bytes]:
        """Returns the ids of the damaged records that are still `listed` and were not supplied yet, in order."""
        with self._lock:
            self._ids = {rid for rid in self._ids if rid in listed}
            return sorted(self._ids)

    def lacks(self, rid: bytes) -> bool:
        """Returns whether a record is known to be damaged, and was not supplied yet."""
        return rid in self._ids

    def clear(self, rid: bytes) -> None:
        """Forgets the finding for a record that verifies again."""
        with self._lock:
            self._ids.discard(rid)

    def supply(self, rid: bytes, record: bytes) -> bool:
        """Keeps a verified copy of a record. Returns False if that would exceed `MAX_SUPPLIED_BYTES`."""
        with self._lock:
            if rid not in self.supplied:
                if self._supplied_bytes + len(record) > MAX_SUPPLIED_BYTES:
                    self.is_extensive = True
                    self.found(f"more than {MAX_SUPPLIED_BYTES} bytes are affected", needs_snapshot=True)
                    return False
                self._supplied_bytes += len(record)
                self.supplied[rid] = record
                self._ids.discard(rid)
        return True
