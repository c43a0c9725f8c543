"""Writes chunks and their checksums to LMDB in one synced transaction.

**The GIL.** Records are passed to LMDB in slices (`SLICE_BYTES`, `SLICE_RECORDS`) that take well under a millisecond
each. The binding releases and reacquires the GIL for each record, which lets other threads run but can also delay them.
The sync runs without the GIL.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import lmdb

from raftkv_node.adr.free_space import usage_of
from raftkv_node.store.backend.checksums import write_blocks
from raftkv_node.store.backend.chunk import Chunk
from raftkv_node.store.backend.commit_queue import Chunks
from raftkv_node.store.backend.contents import Contents
from raftkv_node.store.backend.damage import DAMAGE_ERRORS
from raftkv_node.store.backend.environment import (
    Database,
    structure_problems,
)
from raftkv_node.store.backend.reader import SLICE_BYTES, SLICE_RECORDS, RecordReader
from raftkv_node.store.backend.schema import (
    AFTER_LAST_ID,
    ALARMS_KEY,
    APPLIED,
    APPLIED_KEY,
    CHECKSUMS_TABLE,
    CHECKSUMS_VERSION,
    CONFIGURATION_KEY,
    DATA_FILE,
    FOLLOWING_KEY,
    MEMBER_ID,
    META_TABLE,
    QUOTAS_KEY,
    QUOTAS_VERSION,
    REVISION_KEY,
    REVISIONS,
    ROOT_KEY,
    SECOND_VERSION,
    VERSION,
    VERSION_KEY,
)
from raftkv_node.store.encoding import main_of
from raftkv_node.store.errors import StoreDamaged, StoreError

TRANSACTION_BYTES = 16 << 20
"""No further chunk is added to a transaction once it has reached this size."""
LOW_DISK_BYTES = 2 * TRANSACTION_BYTES
"""If a commit fails with less free disk space than this, the error message reports the free space."""

Changes = dict[bytes, bytes | None]
"""Changes to one table, by key. A value of None deletes the key."""


class CommitBlocked(Exception):
    """Damage has prevented a commit before it changed anything."""


class Writer:
    """Writes to the backend's file, or to a copy that will replace it. Only the backend thread uses it."""

    def __init__(self, contents: Contents, reader: RecordReader, target: Database) -> None:
        self._contents = contents
        self._reader = reader
        self._target = target

    def write(self, chunks: Chunks, pause: Callable[[float], float], migrates: Callable[[], bool]) -> float:
        """Writes `chunks` in one synced transaction. Returns the seconds spent pausing between slices.

        `migrates` returns whether the transaction also stores the next part of a new checksum list.
        """
        database, checksums = self._target, self._contents.checksums
        with self._begin() as txn:
            cursor = txn.cursor(self._target.revisions)
            worked_seconds = paused_seconds = 0.0
            for piece in _slices(chunks):
                paused_seconds += pause(worked_seconds)
                began = time.monotonic()
                _, added = cursor.putmulti(map(checksums.records.add, piece), append=True)
                if self._contents.prefix_usage is not None:
                    self._contents.prefix_usage.added(piece)
                worked_seconds = time.monotonic() - began
                if added != len(piece):  # `putmulti` silently skips records that are out of order.
                    raise database.damage.found(f"LMDB stored only {added} of {len(piece)} records, as if out of order")
            for chunk in chunks:
                for i in range(0, len(chunk.deletes), SLICE_RECORDS):
                    paused_seconds += pause(worked_seconds)
                    began = time.monotonic()
                    self._delete(txn, chunk.deletes[i : i + SLICE_RECORDS])
                    worked_seconds = time.monotonic() - began
            for name, changes in self.table_changes(chunks).items() if chunks else ():
                self._write_items(txn, name, changes)
            self._write_checksums(txn, migrates())
            txn_id = txn.id()
        database.committed(txn_id)
        self._contents.has_checksums = self._contents.version >= CHECKSUMS_VERSION
        return paused_seconds

    def _begin(self) -> lmdb.Transaction[bytes]:
        """Begins the write transaction. Raises `CommitBlocked` unless it builds on the intact last commit (D20, D28).

        No state in memory has changed yet, so the member can keep running and repair the file from that state.
        """
        database, last_applied = self._target, self._contents.checksums.meta.get(APPLIED_KEY)
        if not database.may_commit():
            raise CommitBlocked
        try:
            with contextlib.ExitStack() as on_error:
                txn = database.env.begin(write=True)
                on_error.callback(txn.abort)
                applied = txn.get(APPLIED_KEY, db=database.tables[META_TABLE])
                if txn.id() > database.last_txn_id and applied == last_applied:
                    on_error.pop_all()
                    return txn
            database.damage.block_commits("it no longer holds the last commit")
        except DAMAGE_ERRORS as error:
            database.damage.block_commits(error)
        raise CommitBlocked

    def _write_items(self, txn: lmdb.Transaction, name: bytes, changes: Changes) -> None:
        self._contents.checksums.update(name, changes.items())
        write_table(txn, changes, self._target.tables[name])

    def _write_checksums(self, txn: lmdb.Transaction[bytes], migrates: bool) -> None:
        """Writes the changed blocks, the next step of a migration, and the root."""
        checksums, table = self._contents.checksums, self._target.tables[CHECKSUMS_TABLE]
        write_blocks(
            txn, table, [pair for pair in checksums.records.take_changes() if pair[0] < self._contents.migrated_to]
        )
        if migrates:
            self._contents.migrated_to = checksums.store_blocks(txn, table, self._contents.migrated_to) or AFTER_LAST_ID
            if self._contents.migrated_to == AFTER_LAST_ID:
                self._contents.version = CHECKSUMS_VERSION
        # This also keeps the transaction from being empty, in which case LMDB would use its id again.
        self._write_items(txn, META_TABLE, {VERSION_KEY: VERSION.pack(self._contents.version)})
        root = checksums.root()
        if self._contents.version >= CHECKSUMS_VERSION:
            txn.put(ROOT_KEY, root, db=table)
        self._target.expect(txn.id(), root)

    def table_changes(self, chunks: Chunks) -> dict[bytes, Changes]:
        """Returns the changes that a commit of `chunks` makes to each table of items.

        It raises `version` if the changes require that. A defragmentation repeats them in its copy, so a commit must
        write nothing else to these tables, except to `meta`.
        """
        meta: Changes = {}
        members: Changes = {}
        leases: Changes = {}
        accounts: Changes = {}
        newest: Chunk | None = None
        for chunk in chunks:
            if chunk.revision:
                newest = chunk
            if chunk.configuration:
                meta[CONFIGURATION_KEY] = chunk.configuration
            if chunk.alarms is not None:
                meta[ALARMS_KEY] = chunk.alarms
            if chunk.quotas is not None:
                meta[QUOTAS_KEY] = chunk.quotas
            if chunk.following:
                meta[FOLLOWING_KEY] = chunk.following
            if chunk.members is not None:
                members.update((MEMBER_ID.pack(member), value) for member, value in chunk.members.items())
            if chunk.leases is not None:
                leases.update(chunk.leases)
            if chunk.accounts is not None:
                accounts.update(chunk.accounts)
        if newest is not None:
            meta[REVISION_KEY] = REVISIONS.pack(newest.revision, newest.compact_revision)
        changed = (*leases.values(), *accounts.values())
        if ALARMS_KEY in meta or FOLLOWING_KEY in meta or any(change is not None for change in changed):
            self._contents.version = max(self._contents.version, SECOND_VERSION)
        if QUOTAS_KEY in meta:
            self._contents.version = max(self._contents.version, QUOTAS_VERSION)
        meta[APPLIED_KEY] = APPLIED.pack(chunks[-1].index, chunks[-1].term)
        return {b"meta": meta, b"members": members, b"leases": leases, b"accounts": accounts}

    def _delete(self, txn: lmdb.Transaction[bytes], rids: Sequence[bytes]) -> None:
        listed, table, damage = self._contents.checksums.records, self._target.revisions, self._target.damage
        if self._contents.prefix_usage is not None and damage.defects:
            self._contents.prefix_usage.dropped(self._reader.each_intact(rids))
        elif self._contents.prefix_usage is not None:
            stored = ((rid, txn.get(rid, db=table)) for rid in rids)
            self._contents.prefix_usage.dropped(
                (rid, data) for rid, data in stored if data and not listed.mismatches([rid], [data])
            )
        for rid in rids:
            if damage.defects:  # The repair copies only the listed records (D28).
                break
            if not txn.delete(rid, db=table) and rid in listed and rid not in self._target.omitted:
                damage.found_defect(f"a record of revision {main_of(rid)} cannot be found to delete it")
        listed.remove(rids)


def commit_failure(error: Exception, database: Database, path: Path, quota_bytes: int) -> StoreError:
    """Returns the error to record for a failed commit to the backend in the directory `path`."""
    if isinstance(error, StoreDamaged):
        return error
    if isinstance(error, DAMAGE_ERRORS):
        return database.damage.found(error)
    note = _low_disk_note(path)
    # A damaged page header can look like an I/O error or a full map, and would do so again after each restart.
    if isinstance(error, lmdb.Error) and not note:
        with contextlib.suppress(OSError):
            if problems := structure_problems(path / DATA_FILE):
                return database.damage.found(problems[0])
    failure = StoreError(
        f"the backend in {path} is full: its file has grown to more than twice the quota of "
        f"{quota_bytes} bytes; increase --quota-backend-bytes and restart the member"
        if isinstance(error, lmdb.MapFullError)
        else f"the backend in {path} failed to commit a transaction: {error}{note}"
    )
    failure.__cause__ = error
    return failure


def _low_disk_note(path: Path) -> str:
    """Returns a note on low disk space for an error message, or "". LMDB reports a full disk as an I/O error."""
    with contextlib.suppress(OSError):
        if (free_bytes := usage_of(path).free_bytes) < LOW_DISK_BYTES:
            return f" (its disk has {free_bytes} bytes free)"
    return ""


def write_table(txn: lmdb.Transaction, changes: Changes, db: lmdb._Database) -> None:
    """Writes `changes` to `db` in key order. A value of None deletes the key.

    Thousands of leases can change per second, and key order groups the writes of neighboring records.
    """
    for i, (key, value) in enumerate(sorted(changes.items()), 1):
        if value is None:
            txn.delete(key, db=db)
        else:
            txn.put(key, value, db=db)
        if not i % SLICE_RECORDS:
            time.sleep(0)


def _slices(chunks: Chunks) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yields the records of `chunks` in slices that LMDB can write in one short call."""
    piece: list[tuple[bytes, bytes]] = []
    size = 0
    for chunk in chunks:
        if chunk.record_bytes + size <= SLICE_BYTES and len(chunk.records) + len(piece) <= SLICE_RECORDS:
            piece += chunk.records.items()
            size += chunk.record_bytes
            continue
        for item in chunk.records.items():
            piece.append(item)
            size += len(item[1])
            if size >= SLICE_BYTES or len(piece) >= SLICE_RECORDS:
                yield piece
                piece, size = [], 0
    if piece:
        yield piece
