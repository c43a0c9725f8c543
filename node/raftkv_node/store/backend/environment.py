"""Opens a backend's LMDB file, and reads whole tables of one commit with verification (D19).

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import contextlib
import os
from collections import deque
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from pathlib import Path
from typing import Self

import lmdb

from raftkv_node._engine import ChecksumList, TableSum
from raftkv_node.adr import os_errors
from raftkv_node.store.backend.damage import DAMAGE_ERRORS, Damage
from raftkv_node.store.backend.page_reader import DataFile, PageReader
from raftkv_node.store.backend.schema import (
    CHECKSUMS_TABLE,
    CHECKSUMS_VERSION,
    DATA_FILE,
    DATA_TABLES,
    FIRST_VERSION,
    ITEM_TABLES,
    LMDB_LIB_VERSION,
    META_TABLE,
    REVISIONS_TABLE,
    ROOT,
    ROOT_KEY,
    TABLES,
    VERSION,
    VERSION_KEY,
    check_version,
)
from raftkv_node.store.backend.structure import StructureCheck
from raftkv_node.store.encoding import MASK64
from raftkv_node.store.errors import StoreDamaged, StoreError, StoreUnusable

MAX_READERS = 512
MAX_TABLES = 16
RECENT_ROOTS = 16
"""Number of recent commits whose root is kept in memory. A reader looks it up right after it begins a transaction."""
MAX_UNCHECKED_BYTES = 4 << 20
"""A longer value is copied only if its overflow page confirms the length. One flipped bit can add gigabytes (D28)."""

Pairs = Iterator[tuple[bytes, bytes]]


class Access(Enum):
    """The way in which a file is read. Only `MAPPED` is fast, and only `MAPPED` can crash."""

    MAPPED = auto()
    """Through LMDB, unless the file is known to have a defect."""
    CACHE = auto()
    DEVICE = auto()


def open_error(directory: Path, error: Exception) -> StoreError:
    """Returns the error to raise when opening the environment failed for a reason other than corruption.

    The result is `StoreUnusable` if an administrator can fix the cause, and `StoreError` otherwise.
    """
    number = error.errno if isinstance(error, OSError) else getattr(error, "code", 0)
    if number not in os_errors.REPAIRABLE_ERRORS:
        return StoreError(f"the backend in {directory} cannot be opened: {error}")
    # LMDB's error names only the directory, so find the file that is inaccessible.
    files = (directory, directory / "data.mdb", directory / "lock.mdb")
    path = next((path for path in files if path.exists() and not os_errors.has_access(path)), directory)
    return StoreUnusable(os_errors.describe_error(OSError(number, os.strerror(number), str(path))))


def read_error(directory: Path, error: lmdb.Error) -> StoreError:
    """Returns the error to raise for a failed read: `StoreDamaged`, unless the cause is a fixable host problem."""
    if getattr(error, "code", 0) in os_errors.REPAIRABLE_ERRORS:
        return open_error(directory, error)
    return StoreDamaged(f"the backend in {directory} cannot be read: {error}", needs_snapshot=True)


def file_bytes(file: Path) -> int:
    return file.stat().st_size if file.exists() else 0


def structure_problems(file: Path, from_device: bool = False) -> list[str]:
    """Checks the trees and the free list of a file that no process writes to. This is slow, but cannot crash."""
    with file.open("rb") as opened:
        return StructureCheck(opened, from_device=from_device).problems()


class Database:
    """An open LMDB environment and all of its tables."""

    def __init__(
        self,
        path: Path,
        map_bytes: int,
        tables: Sequence[bytes] = TABLES,
        subdir: bool = True,
        *,
        readonly: bool = False,
        lock: bool = True,
    ) -> None:
        """Opens or creates the environment and `tables`. `path` is a directory, or without `subdir` the data file.

        Raises `StoreDamaged`, `lmdb.Error` or `OSError`.
        """
        file = path / DATA_FILE if subdir else path
        self.directory = file.parent
        self.damage = Damage(self.directory)
        self.omitted: set[bytes] = set()
        """Damaged records that a repair has left out of this file, because their deletion was already queued."""
        self.roots: dict[int, bytes] = {}
        """The roots of this process's recent commits by transaction id, even if the file stores no checksums."""
        self.last_txn_id = 0
        """The id of the last transaction that this process is known to have committed."""
        with contextlib.ExitStack() as on_error:
            try:
                self.env = lmdb.open(
                    str(path),
                    # None detects the format. The binding documents that value, but its type stub omits it.
                    lib_version=None if file_bytes(file) else LMDB_LIB_VERSION,  # type: ignore[arg-type, unused-ignore]
                    subdir=subdir,
                    map_size=map_bytes,
                    max_dbs=MAX_TABLES,
                    max_readers=MAX_READERS,
                    mode=0o600,
                    readonly=readonly,
                    create=not readonly,
                    lock=lock,
                    # Startup, snapshots and compaction scan the file. Without readahead, scanning uncached pages takes
                    # four times as long. The kernel turns readahead off by itself where it does not help.
                    readahead=True,
                )
                on_error.callback(self.env.close)
                self.file = DataFile(file)
                self.file_status = file.stat()
                """Identifies the file, whose path may later lead to its replacement."""
                # Reading beyond the end of the file would raise SIGBUS. Only free pages may be there.
                is_short = file_bytes(file) < (self.env.info()["last_pgno"] + 1) * self.env.stat()["psize"]
                if is_short and not (readonly and lock):  # The check requires that no other process writes.
                    self._check_structure(file)
                self.tables = self._open_tables(() if readonly else tables)
            except DAMAGE_ERRORS as error:
                raise self.damage.found(f"it is not a valid LMDB database: {error}", needs_snapshot=True) from error
            except lmdb.Error:
                if not readonly and file_bytes(file):
                    self._check_structure(file)  # For example, a damaged page count looks like a lack of memory.
                raise
            on_error.pop_all()

    def _check_structure(self, file: Path) -> None:
        if problems := structure_problems(file):
            raise self.damage.found(problems[0], needs_snapshot=True)

    def _open_tables(self, required: Sequence[bytes]) -> dict[bytes, lmdb._Database]:
        with self.env.begin() as txn:
            existing = [name for name, _ in txn.cursor()]
        tables = {name: self.env.open_db(name, create=False) for name in existing}
        return tables | {name: self.env.open_db(name) for name in required if name not in tables}

    @property
    def revisions(self) -> lmdb._Database:
        return self.tables[REVISIONS_TABLE]

    def try_begin(
        self, table: lmdb._Database | None = None
    ) -> contextlib.AbstractContextManager[lmdb.Transaction[memoryview] | None]:
        """Begins a read transaction. Provides None if LMDB rejects its meta page.

        No commit begins after that (D28), so `page_reader` works without a transaction.
        """
        # The annotation is for mypyc, whose build environment lacks LMDB's types.
        txn: contextlib.AbstractContextManager[lmdb.Transaction[memoryview] | None]
        try:
            txn = self.env.begin(db=table, buffers=True)
        except DAMAGE_ERRORS as error:
            self.damage.block_commits(error)
            return contextlib.nullcontext()
        return txn

    def page_reader(self, access: Access = Access.CACHE) -> PageReader:
        """Returns a reader that records the defects that it meets. Use it in a transaction or in `try_begin`."""
        return PageReader(self.file, self.damage.found_defect, access is Access.DEVICE)

    def may_commit(self) -> bool:
        """Returns whether a commit that deletes no record would touch only well-formed pages (D28)."""
        damage = self.damage
        if not damage.blocks_commits and damage.checked_defects < len(damage.defects):
            damage.checked_defects = len(damage.defects)
            PageReader(self.file, damage.block_commits).visit_writable_pages(REVISIONS_TABLE)
        return not damage.blocks_commits

    def committed(self, txn_id: int) -> None:
        """Records the file's last commit."""
        self.file.remember_commit(txn_id)
        self.last_txn_id = txn_id

    def expect(self, txn_id: int, root: bytes) -> None:
        """Records the root of a transaction before any reader can see that transaction."""
        self.roots[txn_id] = root
        if len(self.roots) > RECENT_ROOTS:
            del self.roots[next(iter(self.roots))]


class Commit:
    """A read transaction whose tables are verified against the root. Its methods raise `StoreDamaged`.

    Without stored checksums, only the process that writes the backend knows the root. Others check just the key order.
    """

    def __init__(self, database: Database, access: Access = Access.MAPPED) -> None:
        """Raises `StoreNewer` if a newer release wrote the backend."""
        self._database, self._damage = database, database.damage
        last_txn_id = database.last_txn_id
        with self._damage.detecting(needs_snapshot=True), contextlib.ExitStack() as on_error:
            self._txn = database.env.begin(buffers=True)
            on_error.callback(self.close)
            is_mapped = access is Access.MAPPED and not self._damage.defects
            self._pages = None if is_mapped else database.page_reader(access)
            self.txn_id = self._txn.id() if self._pages is None else self._pages.txn_id
            expected = database.roots.get(self.txn_id)
            if self.txn_id < last_txn_id:
                raise self._damage.found("it has reverted to an earlier commit")
            version = self._get(META_TABLE, VERSION_KEY) or VERSION.pack(FIRST_VERSION)
            self._stored_root = self._get(CHECKSUMS_TABLE, ROOT_KEY)
            self._root = root = expected or self._stored_root
            if root is not None and root[: VERSION.size] != version:
                raise self._damage.found("its format version does not match its checksums", needs_snapshot=True)
            self.version = check_version(database.directory, version)
            self.has_checksums = self.version >= CHECKSUMS_VERSION
            if self.has_checksums if root is None else len(root) != ROOT.size:
                raise self._damage.found("the root of its checksums is missing", needs_snapshot=True)
            self.sums = {} if root is None else dict(zip(DATA_TABLES, ROOT.unpack(root)[1:], strict=True))
            for name in ITEM_TABLES:
                # A zeroed sector produces the sum of an empty table. A repair would match it by dropping all items.
                if not expected and self.sums.get(name) == 0 and self._pages and self._pages.has_tree(name):
                    raise self._damage.found(f"the checksum of the table {name.decode()} is lost", needs_snapshot=True)
            on_error.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends the transaction, so that LMDB can reuse its pages."""
        self._txn.abort()

    def _get(self, name: bytes, key: bytes) -> bytes | None:
        if self._pages is not None:
            return self._pages.get(name, key)
        table = self._database.tables.get(name)
        value = None if table is None else self._txn.get(key, db=table)
        return None if value is None else bytes(value[:MAX_UNCHECKED_BYTES])

    def unverified(self, name: bytes) -> Pairs:
        """Yields the keys and values of a table as they are stored."""
        if self._pages is not None:
            yield from self._pages.items(name)
        elif (table := self._database.tables.get(name)) is not None:  # Earlier releases had fewer tables.
            for key, value in self._txn.cursor(table):
                if len(value) > MAX_UNCHECKED_BYTES:
                    self._check_length(name, key.tobytes())
                yield key.tobytes(), value.tobytes()

    def _check_length(self, name: bytes, key: bytes) -> None:
        defects: list[str] = []
        PageReader(self._database.file, defects.append).get(name, key)
        if defects:
            raise self._damage.found_defect(defects[0])

    def read(self, name: bytes) -> Pairs:
        """Yields the keys and values of a table in order. **They are verified only once the iterator has ended.**"""
        is_items = name != REVISIONS_TABLE
        found = TableSum(name if is_items else None)
        with self._damage.detecting(needs_snapshot=False):
            yield from map(found.add, self.unverified(name))
        if self.sums.get(name, found.sum) != found.sum:
            raise self._damage.found(f"the table {name.decode()} fails its checksum")

    def verify_items(self) -> None:
        """Verifies all tables of items."""
        for name in ITEM_TABLES:
            deque(self.read(name), maxlen=0)

    def list_records(self, records: ChecksumList) -> Pairs:
        """Yields the records like `read`, and adds them to the empty list `records`."""
        with self._damage.detecting(needs_snapshot=True):
            yield from map(records.add, self.unverified(REVISIONS_TABLE))
        records.forget_changes()
        if self.sums.get(REVISIONS_TABLE, records.sum) != records.sum:
            raise self._damage.found("neither its records nor their checksums match the root", needs_snapshot=True)

    def verify_list(self, into: ChecksumList | None = None) -> None:
        """Verifies the stored checksum list, if there is one. Adds its blocks to the empty list `into`."""
        if not self.has_checksums:
            return
        total, is_valid = 0, self._stored_root == self._root
        with self._damage.detecting(needs_snapshot=False):
            for key, block in map(TableSum(CHECKSUMS_TABLE).add, self.unverified(CHECKSUMS_TABLE)):
                records = ChecksumList() if into is None else into
                total -= records.sum
                is_valid = is_valid and (key == ROOT_KEY or records.load_block(key, block))
                total += records.sum
        if not is_valid or total & MASK64 != self.sums[REVISIONS_TABLE]:
            raise self._damage.found("its checksum list does not match the root")


@contextlib.contextmanager
def read_commit(directory: Path, *, lock: bool = False, subdir: bool = True) -> Iterator[Commit]:
    """Provides the last commit of a backend that this process has not opened. Set `lock` if a member has it open."""
    # Leave space in the mapping for data that the member adds before the read transaction begins.
    map_bytes = 2 * file_bytes(directory / DATA_FILE if subdir else directory) + (1 << 30)
    database = Database(directory, map_bytes, subdir=subdir, readonly=True, lock=lock)
    with database.env, Commit(database) as commit:
        yield commit
