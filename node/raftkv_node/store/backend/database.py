"""The LMDB backend: buffers writes and commits them in synced transactions on a dedicated thread.

Applying a log entry never waits for the disk. Its changes (records, deletions, metadata, applied index) are collected
in a `Chunk` and queued. The backend thread takes a prefix of the queue, writes it in one transaction, and syncs it.

**Visibility.** A chunk leaves the queue only after it is committed. A reader checks the queue first and opens its LMDB
transaction afterwards. Any chunk that was no longer queued is therefore visible in that transaction.

**Order.** A chunk is committed only once its log entry is durable (`set_durable_index`). A transaction contains whole
entries, so data, revision, applied index, term, configuration and members always belong to the same entry. A
compaction's deletions are queued after the compaction's own chunk, and are never committed before it.

**The GIL.** Records are passed to LMDB in slices (`SLICE_BYTES`, `SLICE_RECORDS`) that take well under a millisecond
each. The binding releases and reacquires the GIL for each record, which lets other threads run but can also delay them.
The sync runs without the GIL.

**Pacing.** After a disk stall, all members have seconds of changes to commit at the same moment. To leave the CPU to
the threads that serve clients, the backend thread runs at a lower priority, spreads a backlog over several seconds
(`pacer`), and pauses between the slices of a commit. A commit is urgent if the buffer is very full or the store is
closing. An urgent commit takes as much as it can and does not pause.

**Failure.** A failed transaction or sync is not retried, because the state of the page cache is unknown after a failed
sync. The error is recorded permanently, nothing more is committed, and the member must stop.
A member's commit therefore waits until its disk space is allocated (`reservation`).

**Verification.** The checksum list decides which records exist, and every record from LMDB is checked against it (D19).
A commit updates the list before LMDB. A listed record is therefore in the queue or in LMDB, or else it is damaged.

**Defragmentation.** The backend thread also runs at most one `Task`, in steps between its commits. Such a task may
replace `Backend.database` with a smaller file of the same contents (`defragment`). A reader therefore reads that
attribute once, after the queue, and keeps the `Database` for as long as it uses the transaction.

A generous address range is reserved for the file once, at no cost, because growing the map later would require stopping
every reader. The file itself grows as it is written.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import contextlib
import os
import resource
import sys
import threading
import time
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple, Protocol

import lmdb

from raftkv_node._engine import ChecksumList
from raftkv_node.store.backend.checksums import FIRST_ID, Checksums, Digest, write_blocks
from raftkv_node.store.backend.chunk import Chunk
from raftkv_node.store.backend.damage import DAMAGE_ERRORS
from raftkv_node.store.backend.environment import (
    MAX_UNCHECKED_BYTES,
    Access,
    Commit,
    Database,
    Pairs,
    file_bytes,
    open_error,
    read_error,
    structure_problems,
)
from raftkv_node.store.backend.item_repair import find_corrections
from raftkv_node.store.backend.pacing import Pacer
from raftkv_node.store.backend.prefix_metrics import MonitoredPrefixes, PrefixUsage
from raftkv_node.store.backend.reservation import RECORD_OVERHEAD_BYTES, Reservation
from raftkv_node.store.backend.schema import (
    AFTER_LAST_ID,
    ALARMS_KEY,
    APPLIED,
    APPLIED_KEY,
    CHECKSUMS_TABLE,
    CHECKSUMS_VERSION,
    CONFIGURATION_KEY,
    DATA_FILE,
    FIRST_VERSION,
    FOLLOWING_KEY,
    ITEM_TABLES,
    MEMBER_ID,
    META_TABLE,
    QUOTAS_KEY,
    QUOTAS_VERSION,
    REVISION_KEY,
    REVISIONS,
    REVISIONS_TABLE,
    ROOT_KEY,
    SECOND_VERSION,
    VERSION,
    VERSION_KEY,
)
from raftkv_node.store.encoding import main_of, record_id
from raftkv_node.store.errors import StoreDamaged, StoreError, StoreUnusable
from raftkv_node.util.threads import daemon, lower_priority

DEFAULT_QUOTA_BYTES = 2 << 30
UNLIMITED_QUOTA_BYTES = 1 << 40
"""The effective quota when a negative value disables it. A bound is required because address space is reserved once."""
MAP_HEADROOM_BYTES = 16 << 30
"""Address space for entries that exceed the quota. Members with other quotas or releases may have proposed them.
A much larger range cannot be mapped under valgrind."""
MIN_MAP_HEADROOM_BYTES = 1 << 30
"""Replaces `MAP_HEADROOM_BYTES` if the address space of the process is limited (`ulimit -v`)."""
SLICE_RECORDS = 1024
SLICE_BYTES = 512 << 10
PAUSE_PER_WORK = 3.0
"""The pause before a commit's next slice, as a multiple of the time that the previous slice took."""
MAX_PAUSE_SECONDS = 0.01
"""Maximum pause between slices. At this limit, about 40 MiB or 90,000 records per second are still committed."""
TRANSACTION_BYTES = 16 << 20
"""No further chunk is added to a transaction once it has reached this size."""
MIGRATION_BYTES = 2 << 20
"""Disk space for the part of the checksum list that one commit stores for the first time."""
LOW_DISK_BYTES = 2 * TRANSACTION_BYTES
"""If a commit fails with less free disk space than this, the error message reports the free space."""

_first = attrgetter("first")
Chunks = list[Chunk]
Changes = dict[bytes, bytes | None]
"""Changes to one table, by key. A value of None deletes the key."""


def find(chunks: Chunks, rid: bytes) -> bytes | None:
    """Returns the record with id `rid` from a queue of chunks, or None if it is not there."""
    main = main_of(rid)
    i = bisect_right(chunks, main, key=_first) - 1
    found = chunks[i].records.get(rid) if i >= 0 else None
    while found is None and i > 0 and chunks[i].first == main:
        i -= 1  # A revision that was paused or staged may span several chunks.
        found = chunks[i].records.get(rid)
    return found


def map_bytes_for(directory: Path, quota_bytes: int) -> int:
    is_limited = resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY
    headroom_bytes = MIN_MAP_HEADROOM_BYTES if is_limited else MAP_HEADROOM_BYTES
    return max(2 * quota_bytes, file_bytes(directory / DATA_FILE)) + headroom_bytes


def _read_unverified(
    database: Database, chunks: Chunks, rids: list[bytes], limit_bytes: int, access: Access
) -> list[bytes | None]:
    """Returns the queued or stored bytes for `rids`, up to the record that reaches `limit_bytes`."""
    first_queued = record_id(chunks[0].first) if chunks else AFTER_LAST_ID
    found: list[bytes | None] = []
    remaining_bytes, is_mapped = limit_bytes, access is Access.MAPPED and not database.damage.defects
    try:
        with database.env.begin(db=database.tables.get(REVISIONS_TABLE), buffers=True) as txn:
            get = txn.get if is_mapped else partial(database.page_reader(access).get, REVISIONS_TABLE)
            for rid in rids:
                record = get(rid) if rid < first_queued else find(chunks, rid) or get(rid)
                if isinstance(record, memoryview):
                    is_small = len(record) <= MAX_UNCHECKED_BYTES
                    record = record.tobytes() if is_small else database.page_reader().get(REVISIONS_TABLE, rid)
                found.append(record)
                if record and (remaining_bytes := remaining_bytes - len(record)) <= 0:
                    break
    except DAMAGE_ERRORS as error:
        database.damage.found_defect(error)
        return _read_unverified(database, chunks, rids, limit_bytes, Access.CACHE) if is_mapped else [None] * len(rids)
    return found


class _CommitBlocked(Exception):
    """Damage has prevented a commit before it changed anything."""


class _DigestRequest(NamedTuple):
    applied_index: int
    purged_revision: int | None
    result: Future[Digest | None]


class Task(Protocol):
    """Work that the backend thread does in short steps between its commits."""

    @property
    def finished(self) -> bool:
        """Whether the task needs no more steps."""

    def committed(self, chunks: Chunks) -> None:
        """Receives the chunks of each commit."""

    def step(self) -> bool:
        """Runs one step, and returns whether the next one can follow immediately. An exception fails the backend."""

    def cancel(self) -> None:
        """Releases the resources of an unfinished task, because the backend is retired."""


class Backend:
    """Owns the LMDB environment and the thread that writes to it."""

    def __init__(
        self,
        path: Path,
        *,
        quota_bytes: int = 0,
        commit_interval_seconds: float = 0.1,
        urgent_bytes: int = 32 << 20,
        on_commit: Callable[[int], None] | None = None,
        listed: MonitoredPrefixes | None = None,
        readonly: bool = False,
        defer_scan: bool = False,
        access: Access = Access.MAPPED,
    ) -> None:
        """Opens or creates the environment in the directory `path`. Call `start` after recovery has read it.

        A commit starts `commit_interval_seconds` after the previous one ended, or immediately while at least
        `urgent_bytes` are buffered. A `quota_bytes` of 0 means 2 GiB, and a negative value disables the quota. Raises
        `StoreError` or a subclass if the backend cannot be used.

        A file without stored checksums is scanned to compute them. With `defer_scan`, `all_records` does that instead,
        and the caller must call it before it reads or writes records.

        Any other `access` than the default opens the file for a verification or a repair. See `damaged_tables`.
        """
        self.path = path
        self.quota_bytes = UNLIMITED_QUOTA_BYTES if quota_bytes < 0 else quota_bytes or DEFAULT_QUOTA_BYTES
        self.on_commit = on_commit
        self.prefix_usage = None if listed is None else PrefixUsage(listed)
        """Byte counts for the monitored key prefixes, or None if prefixes are not monitored."""
        self.failure: BaseException | None = None
        self.commit_seconds: list[float] = []
        """Commit durations, excluding pauses. The metrics exporter drains this list."""
        self.commits_total = 0
        self.committed_index = 0
        self.chunks_committed = 0
        self.size_bytes = 0
        self.size_in_use_bytes = 0
        self.version = FIRST_VERSION
        self._interval_seconds = commit_interval_seconds
        self._urgent_bytes = urgent_bytes
        self._added_bytes = 0
        self._committed_bytes = 0
        self._added_entry_bytes = 0
        self._committed_entry_bytes = 0
        self._added_records = 0
        self._committed_records = 0
        self._added_deletes = 0
        self._committed_deletes = 0
        self._measured = (0, 0)
        """The file's bytes in use at the last measurement, and the total record bytes committed at that time."""
        self._durable_index = 0
        self._lock = threading.Lock()
        self._chunks: Chunks = []
        self._wake = threading.Event()
        self._urgent = threading.Event()
        """Set to start the next commit early, or to end the pause of a running commit."""
        self._stopping = False
        self._thread: threading.Thread | None = None
        self._task: Task | None = None
        self._replacement: Database | None = None
        self.reservation = Reservation()
        self.checksums = Checksums()
        self.has_checksums = False
        """Whether the checksums are stored in the file. Otherwise they cover only damage since it was opened."""
        self.access = access
        self.damaged_tables: dict[bytes, int] = {}
        """The tables of items that were loaded despite their damage, each with the sum that it must have."""
        self.has_online_repair = False
        """Whether commits that damage prevents may wait for a new file (D28). Otherwise they fail."""
        self._is_listed = False
        self._wants_checksums = False
        self._migrated_to = FIRST_ID
        """The key below which the stored blocks equal the checksum list."""
        self._digest_request: _DigestRequest | None = None
        try:
            self.map_bytes = map_bytes_for(path, self.quota_bytes)
            """The size of the address range that is reserved for the file."""
            self.database = Database(path, self.map_bytes, readonly=readonly, lock=not readonly)
        except (lmdb.Error, OSError) as error:
            raise open_error(path, error) from error
        try:
            self._load_checksums()
            if VERSION_KEY not in self.checksums.meta:
                self._initialize(readonly)
            if not self._is_listed and not defer_scan:
                with self.all_records() as records:
                    deque(records, maxlen=0)
            self._measure(0)
        except BaseException as error:
            self.env.close()
            if isinstance(error, lmdb.Error):
                raise read_error(path, error) from error
            raise

    # The parts of the current `database`. Two of them belong together only while no task can replace it: on the backend
    # thread, and before that thread starts.

    @property
    def env(self) -> lmdb.Environment:
        return self.database.env

    @property
    def revisions(self) -> lmdb._Database:
        return self.database.revisions

    @property
    def meta(self) -> lmdb._Database:
        return self.database.tables[b"meta"]

    @property
    def members(self) -> lmdb._Database:
        return self.database.tables[b"members"]

    @property
    def leases(self) -> lmdb._Database:
        return self.database.tables[b"leases"]

    @property
    def accounts(self) -> lmdb._Database:
        return self.database.tables[b"accounts"]

    def _load_checksums(self) -> None:
        checksums = self.checksums
        with Commit(self.database, self.access) as commit:
            self.version, self.has_checksums = commit.version, commit.has_checksums
            for name in ITEM_TABLES:
                if self.access is Access.MAPPED or not self.has_checksums:
                    checksums.update(name, commit.read(name))
                    continue
                checksums.update(name, commit.unverified(name))
                if checksums.sums[name] != commit.sums[name]:
                    self.damaged_tables[name] = commit.sums[name]
                    self.database.damage.found(f"the table {name.decode()} fails its checksum")
            if self.has_checksums:
                try:
                    commit.verify_list(into=checksums.records)
                except StoreDamaged:  # The records may still match the root. The file needs a repair in any case.
                    checksums.records = ChecksumList()
                    deque(commit.list_records(checksums.records), maxlen=0)
                self._migrated_to = AFTER_LAST_ID
                self._finish_loading(commit)

    def _finish_loading(self, commit: Commit) -> None:
        if not self.damaged_tables:
            self.database.expect(commit.txn_id, self.checksums.root())
        self.database.last_txn_id, self._is_listed = commit.txn_id, True

    def _initialize(self, readonly: bool) -> None:
        """Writes the format version to a new backend."""
        version = VERSION.pack(FIRST_VERSION)
        with self.env.begin(write=not readonly) as txn:
            if any(txn.stat(table)["entries"] for table in self.database.tables.values()):
                raise self.database.damage.found("it contains data but has no format version", needs_snapshot=True)
            if readonly:
                raise StoreUnusable(f"the backend in {self.path} has never been used")
            txn.put(VERSION_KEY, version, db=self.meta)
        self.checksums.update(META_TABLE, [(VERSION_KEY, version)])

    # Called on the event loop thread.

    @property
    def buffered_bytes(self) -> int:
        """The total size of the queued records that are not committed yet."""
        return self._added_bytes - self._committed_bytes

    @property
    def backlog_bytes(self) -> int:
        """The size that limits the queue: that of its records, or half that of its log entries if this is larger.

        A restart loads all these entries, even those that store nothing, such as a transaction whose comparison failed.
        They count half, so that ordinary writes can fill the whole buffer.
        """
        record_bytes = self._added_bytes - self._committed_bytes
        entry_bytes = (self._added_entry_bytes - self._committed_entry_bytes) // 2
        return record_bytes if record_bytes > entry_bytes else entry_bytes

    @property
    def queued_records(self) -> int:
        """The number of queued records that are not committed yet."""
        return self._added_records - self._committed_records

    @property
    def queued_deletes(self) -> int:
        """The number of queued record deletions that are not committed yet."""
        return self._added_deletes - self._committed_deletes

    @property
    def used_bytes(self) -> int:
        """The file's bytes in use plus the queued bytes. A commit that is just completing is not counted twice."""
        in_use, committed = self._measured
        return in_use + self._added_bytes - committed

    @property
    def chunks(self) -> Chunks:
        """The current commit queue. Read it before opening an LMDB transaction. The list is only ever appended to."""
        return self._chunks

    def add(self, chunk: Chunk) -> None:
        """Appends a chunk to the commit queue."""
        with self._lock:
            self._chunks.append(chunk)
        self._added_records += len(chunk.records)
        self._added_deletes += len(chunk.deletes)
        self._added_bytes += chunk.record_bytes
        self._added_entry_bytes += chunk.entry_bytes
        if not self._wake.is_set():
            self._wake.set()
        if self.backlog_bytes >= self._urgent_bytes and not self._urgent.is_set():
            self._urgent.set()

    def set_durable_index(self, index: int) -> None:
        """Sets the highest index that is durable in this member's log. Only chunks up to it may be committed.

        The index decreases when the log truncates an uncommitted suffix. The replacement entries have the same indexes.
        They can be committed by the other members, and applied here, before they are durable here.
        """
        self._durable_index = index

    @property
    def durable_index(self) -> int:
        return self._durable_index

    def start_task(self, task: Task) -> None:
        """Passes `task` to the backend thread. The previous task must have finished."""
        with self._lock:
            assert self._task is None or self._task.finished
            self._task = task
        self._wake.set()

    def store_checksums(self) -> None:
        """Starts to store the checksums, after which release 0.3.0 cannot open the file. See D21 for the conditions."""
        with self._lock:
            self._wants_checksums = True
        self._wake.set()

    def request_digest(self, index: int, purged_revision: int | None) -> Future[Digest | None]:
        """Ends a commit at `index`, and returns its digest as `Store.request_digest` describes."""
        request = _DigestRequest(index, purged_revision, Future())
        self._replace_digest_request(request)
        self._wake.set()
        return request.result

    def _replace_digest_request(self, request: _DigestRequest | None) -> None:
        with self._lock:
            previous, self._digest_request = self._digest_request, request
        if previous is not None:
            previous.result.set_result(None)

    # Damage, safe on any thread.

    @property
    def damage(self) -> StoreDamaged | None:
        """The damage that was found in the current file, or None. A defragmentation replaces the file."""
        return self.database.damage.error

    def report(self, error: StoreDamaged) -> None:
        """Records damage that another process has found."""
        self.database.damage.report(error)

    def damaged_ids(self) -> list[bytes]:
        """Returns the ids of the records that are known to be damaged, and were neither supplied nor purged since."""
        ids = self.database.damage.ids(self.checksums.records)
        if ids and self.awaits_rewrite:  # The purge cannot be committed before the repair.
            return sorted(set(ids).difference(*(chunk.deletes for chunk in self._chunks)))
        return ids

    @property
    def awaits_rewrite(self) -> bool:
        """Whether nothing is committed until a defragmentation has replaced the file (D28)."""
        return self.has_online_repair and self.database.damage.blocks_commits

    def supply_items(self, table: bytes, items: Mapping[bytes, bytes]) -> None:
        """Corrects one of `damaged_tables` with a peer's items, if the result matches this member's checksum."""
        corrections = find_corrections(table, self.checksums.items[table], items, self.damaged_tables[table])
        if corrections is not None:
            self.checksums.update(table, corrections.items())
            del self.damaged_tables[table]

    def supply(self, records: Mapping[bytes, bytes]) -> int:
        """Accepts the copies of damaged records that match this member's checksums (D23), and returns their number.

        Reads use them immediately. A defragmentation makes them durable.
        """
        damage, wrong = self.database.damage, self.checksums.records.mismatches
        return sum(not wrong([rid], [record]) and damage.supply(rid, record) for rid, record in records.items())

    # Reads, safe on any thread. All except `read_intact` raise `StoreDamaged` for a damaged record.

    def read(self, rid: bytes) -> bytes | None:
        """Returns a record by id from the commit queue or LMDB, or None if it does not exist."""
        return find(self._chunks, rid) or self._read([rid], sys.maxsize, True)[0]

    def read_many(self, rids: list[bytes], limit_bytes: int = sys.maxsize) -> list[bytes | None]:
        """Reads records like `read_some`, but returns None for a record that does not exist."""
        return self._read(rids, limit_bytes, True)

    def read_intact(
        self, rids: list[bytes], limit_bytes: int = sys.maxsize, access: Access = Access.CACHE
    ) -> list[bytes | None]:
        """Reads records like `read_many`, but also returns None for a damaged record. It cannot crash."""
        return self._read(rids, limit_bytes, False, access)

    def each_intact(self, rids: Sequence[bytes]) -> Pairs:
        """Yields the ids and records of those `rids` that verify, with bounded memory."""
        at = 0
        while piece := list(rids[at : at + SLICE_RECORDS]):
            records = self.read_intact(piece, SLICE_BYTES)
            yield from ((rid, record) for rid, record in zip(piece, records, strict=False) if record)
            at += len(records)

    def read_some(self, rids: list[bytes], limit_bytes: int = sys.maxsize) -> list[bytes]:
        """Reads records in order until their total size reaches `limit_bytes`, but at least one.

        Raises `StoreError` if a record does not exist.
        """
        found = self._read(rids, limit_bytes, True) if rids else []
        if not all(found):
            raise StoreError(f"record {rids[found.index(None)].hex()} is in the index but is missing from the backend")
        return found  # type: ignore[return-value]  # checked above to be bytes

    def _read(
        self,
        rids: list[bytes],
        limit_bytes: int,
        must_be_intact: bool,
        access: Access = Access.MAPPED,
        is_retry: bool = False,
    ) -> list[bytes | None]:
        chunks = self._chunks
        database, listed = self.database, self.checksums.records
        found = _read_unverified(
            database, chunks, rids, limit_bytes, self.access if access is Access.MAPPED else access
        )
        damage, omitted = database.damage, database.omitted
        del database  # A traceback that refers to it would keep the repair from releasing the file.
        for i in listed.mismatches(rids, found):
            rid, stored = rids[i], found[i]
            found[i] = find(chunks, rid) or damage.supplied.get(rid)
            if found[i] is not None or rid not in listed or rid in omitted:
                continue
            if is_retry and must_be_intact:
                raise damage.found_record(rid, stored)
            if is_retry:
                damage.found_record(rid, stored)
            elif must_be_intact or not damage.lacks(rid):
                # The record may have been queued and listed only after this read began.
                again = Access.CACHE if access is Access.MAPPED else access
                found[i] = self._read([rid], sys.maxsize, must_be_intact, again, is_retry=True)[0]
        return found

    def scan(self, start: bytes, end: bytes, limit: int, limit_bytes: int = sys.maxsize) -> list[tuple[bytes, bytes]]:
        """Returns up to `limit` (id, record) pairs with ids in [start, end), in id order.

        The scan also stops after the record that reaches `limit_bytes`.
        """
        chunks = self._chunks[:]
        found: list[tuple[bytes, bytes]] = []
        while ids := self.checksums.records.ids(start, end, min(limit - len(found), SLICE_RECORDS)):
            records = self.read_many(ids, limit_bytes)
            for rid, record in zip(ids, records, strict=False):
                if record is not None:  # Otherwise it was purged meanwhile.
                    found.append((rid, record))
                    limit_bytes -= len(record)
                    if limit_bytes <= 0:
                        return found
            start = ids[len(records) - 1] + b"\0"
        if len(found) < limit:
            for chunk in chunks[max(bisect_left(chunks, main_of(start), key=_first) - 1, 0) :]:
                if record_id(chunk.first) >= end:
                    break
                if next(reversed(chunk.records), b"") < start:
                    continue
                for rid, value in chunk.records.items():
                    if start <= rid < end:
                        found.append((rid, value))
                        limit_bytes -= len(value)
                        if limit_bytes <= 0 or len(found) >= limit:
                            return found
        return found

    # The backend thread.

    def start(self) -> None:
        """Starts the writing thread."""
        self._thread = daemon("store-backend", self._run)
        self._thread.start()

    def close(self, commit: bool = True) -> None:
        """Stops the thread and closes the environment. With `commit`, first commits all eligible chunks."""
        self.retire()
        if commit and self.failure is None:
            while self._commit_once():
                pass
        self.env.close()

    def retire(self) -> None:
        """Stops the thread permanently. Reads continue, and the environment closes when its last reference is
        dropped."""
        self._stopping = True
        self._wake.set()
        self._urgent.set()
        if self._thread is not None:
            self._thread.join()
            self._thread = None
        self._replace_digest_request(None)
        task, self._task = self._task, None
        if task is not None and not task.finished:
            task.cancel()

    @property
    def started(self) -> bool:
        """Whether the writing thread runs."""
        return self._thread is not None

    def commit_now(self) -> bool:
        """Commits one transaction on the calling thread, and returns whether anything was committed.

        For tests and tools. The backend thread must not be running.
        """
        assert self._thread is None
        return self._commit_once()

    def _run(self) -> None:
        lower_priority()
        pacer, committed = Pacer(time.monotonic()), True
        # Checked after `_wake` is cleared. `retire` sets `_wake` after `_stopping`, so a stop request is never missed.
        while not self._stopping:
            self._wake.wait()
            self._wait(self._run_task() if self._has_task else self._interval_seconds, even_if_urgent=not committed)
            if self._stopping:
                return
            paced_bytes = pacer.take_bytes(self._added_bytes, self._committed_bytes, time.monotonic())
            committed = self._commit_once(TRANSACTION_BYTES if self._is_urgent() else paced_bytes)
            if self.failure is not None:
                return
            with self._lock:
                if not (self._chunks or self._has_task or self._is_migrating or self._is_digest_due):
                    self._wake.clear()

    @property
    def _has_task(self) -> bool:
        return self._task is not None and not self._task.finished

    @property
    def _is_migrating(self) -> bool:
        return self._wants_checksums and not self.has_checksums and self.damage is None and not self._stopping

    @property
    def _is_digest_due(self) -> bool:
        return self._digest_request is not None and self._digest_request.applied_index <= self.committed_index

    def _answer_digest_request(self) -> None:
        with self._lock:
            request = self._digest_request
            if request is None or not self._is_digest_due:
                return
            self._digest_request = None
        is_current = request.applied_index == self.committed_index and self.failure is None
        request.result.set_result(self.checksums.digest(request.purged_revision) if is_current else None)

    def _run_task(self) -> float:
        """Runs steps of the task until the next commit is due, but at least one. Returns the seconds until then."""
        due = time.monotonic() + self._interval_seconds
        while self.step_task() and not self._stopping and not self._is_urgent() and time.monotonic() < due:
            pass
        return max(due - time.monotonic(), 0.0)

    def step_task(self) -> bool:
        """Runs one step of the task, and returns whether the next one can follow immediately.

        Tests call it instead of the backend thread. A failure is recorded permanently in `failure`.
        """
        task = self._task
        if task is None or task.finished or self.failure is not None:
            return False
        try:
            return task.step()
        except Exception as error:
            self.failure = error
            return False

    def chunks_that_purge(self, rids: set[bytes]) -> Chunks:
        """Returns the queue up to the deletion of all `rids`, or no chunks if that cannot be committed yet."""
        queue, remaining = self._chunks[:], set(rids)
        for count, chunk in enumerate(queue, 1):
            if chunk.index > self._durable_index or chunk.held:
                break
            remaining.difference_update(chunk.deletes)
            if not remaining and not chunk.continued:
                return queue[:count]
        return []

    def write_to(self, replacement: Database, chunks: Chunks) -> None:
        """Commits the first queued `chunks` to a copy of the file. The task must then `use` it or fail the backend."""
        self._replacement = replacement
        try:
            self._write(chunks)
        finally:
            self._replacement = None

    def use(self, database: Database, written: Sequence[Chunk] = ()) -> None:
        """Switches to a file that durably holds the committed state and `written`. Only a task may call this."""
        self.database = database
        self.reservation.end_bytes = 0
        if not self.has_checksums:
            self._migrated_to = FIRST_ID
        size = sum(chunk.record_bytes for chunk in written)
        self._measure(self._committed_bytes + size)
        if written:
            self._dequeue(list(written), size)

    def _is_urgent(self) -> bool:
        return self.backlog_bytes >= self._urgent_bytes or self.reservation.is_limiting

    def _wait(self, seconds: float, even_if_urgent: bool = False) -> None:
        """Waits for `seconds`, or until a commit becomes urgent or the thread is stopped.

        Returns immediately if a commit is already urgent, unless `even_if_urgent` is set.
        """
        self._urgent.clear()  # Clear before checking, so that any later `set` ends this wait.
        if not self._stopping and (even_if_urgent or not self._is_urgent()):
            self._urgent.wait(seconds)

    def _commit_once(self, limit_bytes: int = TRANSACTION_BYTES) -> bool:
        """Commits the next eligible chunks, stopping after the entry that reaches `limit_bytes`.

        Returns False if there was nothing to commit or on failure. A failure is recorded permanently in `failure`.
        """
        # Read the durable index after the queue. On a log truncation the index is lowered before replacement chunks are
        # queued, so this order never pairs those chunks with the old index.
        queue = self._chunks[:]
        durable, limit_bytes = self._durable_index, min(limit_bytes, TRANSACTION_BYTES)
        self._answer_digest_request()
        if (request := self._digest_request) is not None:
            durable = min(durable, request.applied_index)
        taken: Chunks = []
        size = 0
        for chunk in queue:
            if chunk.index > durable or chunk.held or (size >= limit_bytes and not (taken and taken[-1].continued)):
                break
            taken.append(chunk)
            size += chunk.record_bytes
        while taken and taken[-1].continued:  # The rest of this entry cannot be committed yet.
            taken.pop()
        if not (taken or self._is_migrating) or self.failure is not None or self.awaits_rewrite:
            return False
        list_bytes = min(RECORD_OVERHEAD_BYTES * len(self.checksums.records), MIGRATION_BYTES) * self._is_migrating
        taken = self.reservation.fitting(self.database, self.size_bytes, taken, list_bytes)
        if self.reservation.is_waiting:
            return False
        size = sum(chunk.record_bytes for chunk in taken)
        started = time.monotonic()
        try:
            paused_seconds = self._write(taken)
            self._measure(self._committed_bytes + size)
        except _CommitBlocked:
            self.failure = None if self.has_online_repair else self.damage
            return False
        except Exception as error:
            self.failure = self._commit_failure(error)
            return False
        if not taken:
            return True
        self.commit_seconds.append(time.monotonic() - started - paused_seconds)
        return self._dequeue(taken, size)

    def _dequeue(self, taken: Chunks, size: int) -> bool:
        """Records that `taken`, with `size` bytes of records, is committed. Returns False on failure."""
        self.commits_total += 1
        with self._lock:
            self._chunks = self._chunks[len(taken) :]
        self._committed_bytes += size
        self._committed_entry_bytes += sum(chunk.entry_bytes for chunk in taken)
        self._committed_records += sum(len(chunk.records) for chunk in taken)
        self._committed_deletes += sum(len(chunk.deletes) for chunk in taken)
        self.committed_index = taken[-1].index
        self.chunks_committed += len(taken)
        self._answer_digest_request()
        if self._task is not None and not self._task.finished:
            self._task.committed(taken)
        if self.on_commit is not None:
            try:
                self.on_commit(self.committed_index)
            except Exception as error:
                # Record the failure, or the listener would wait forever for commits from this stopped thread.
                self.failure = error
                return False
        return True

    def renamed_to(self, name: str) -> None:
        """Records the new name of the backend's directory after a snapshot was installed."""
        self.path = self.database.directory = self.database.damage.directory = self.path.with_name(name)

    def _commit_failure(self, error: Exception) -> StoreError:
        if isinstance(error, StoreDamaged):
            return error
        if isinstance(error, DAMAGE_ERRORS):
            return self.database.damage.found(error)
        note = self._low_disk_note()
        # A damaged page header can look like an I/O error or a full map, and would do so again after each restart.
        if isinstance(error, lmdb.Error) and not note:
            with contextlib.suppress(OSError):
                if problems := structure_problems(self.path / DATA_FILE):
                    return self.database.damage.found(problems[0])
        failure = StoreError(
            f"the backend in {self.path} is full: its file has grown to more than twice the quota of "
            f"{self.quota_bytes} bytes; increase --quota-backend-bytes and restart the member"
            if isinstance(error, lmdb.MapFullError)
            else f"the backend in {self.path} failed to commit a transaction: {error}{note}"
        )
        failure.__cause__ = error
        return failure

    def _low_disk_note(self) -> str:
        """Returns a note on low disk space for an error message, or "". LMDB reports a full disk as an I/O error."""
        with contextlib.suppress(OSError):
            found = os.statvfs(self.path)
            if found.f_bavail * found.f_frsize < LOW_DISK_BYTES:
                return f" (its disk has {found.f_bavail * found.f_frsize} bytes free)"
        return ""

    @property
    def _target(self) -> Database:
        """The file that a commit writes to."""
        return self._replacement or self.database

    def _write(self, chunks: Chunks) -> float:
        """Writes `chunks` in one synced transaction. Returns the seconds spent pausing between slices."""
        database, checksums = self._target, self.checksums
        if not database.may_commit():
            raise _CommitBlocked
        with database.env.begin(write=True) as txn:
            self._check_last_commit(txn)
            cursor = txn.cursor(self._target.revisions)
            worked_seconds = paused_seconds = 0.0
            for piece in _slices(chunks):
                paused_seconds += self.pause(worked_seconds)
                began = time.monotonic()
                _, added = cursor.putmulti(map(checksums.records.add, piece), append=True)
                if self.prefix_usage is not None:
                    self.prefix_usage.added(piece)
                worked_seconds = time.monotonic() - began
                if added != len(piece):  # `putmulti` silently skips records that are out of order.
                    raise database.damage.found(f"LMDB stored only {added} of {len(piece)} records, as if out of order")
            for chunk in chunks:
                for i in range(0, len(chunk.deletes), SLICE_RECORDS):
                    paused_seconds += self.pause(worked_seconds)
                    began = time.monotonic()
                    self._delete(txn, chunk.deletes[i : i + SLICE_RECORDS])
                    worked_seconds = time.monotonic() - began
            for name, changes in self.table_changes(chunks).items() if chunks else ():
                self._write_items(txn, name, changes)
            self._write_checksums(txn)
            txn_id = txn.id()
        database.last_txn_id, self.has_checksums = txn_id, self.version >= CHECKSUMS_VERSION
        return paused_seconds

    def _check_last_commit(self, txn: lmdb.Transaction) -> None:
        """Raises `_CommitBlocked` if a stale page makes `txn` build on another commit than the last one (D20)."""
        applied = txn.get(APPLIED_KEY, db=self._target.tables[META_TABLE])
        if txn.id() <= self._target.last_txn_id or applied != self.checksums.meta.get(APPLIED_KEY):
            self._target.damage.block_commits("it no longer holds the last commit")
            raise _CommitBlocked

    def _write_items(self, txn: lmdb.Transaction, name: bytes, changes: Changes) -> None:
        self.checksums.update(name, changes.items())
        write_table(txn, changes, self._target.tables[name])

    def _write_checksums(self, txn: lmdb.Transaction[bytes]) -> None:
        """Writes the changed blocks, the next step of a migration, and the root."""
        checksums, table = self.checksums, self._target.tables[CHECKSUMS_TABLE]
        write_blocks(txn, table, [pair for pair in checksums.records.take_changes() if pair[0] < self._migrated_to])
        if self._is_migrating:
            self._migrated_to = checksums.store_blocks(txn, table, self._migrated_to) or AFTER_LAST_ID
            if self._migrated_to == AFTER_LAST_ID:
                self.version = CHECKSUMS_VERSION
        # This also keeps the transaction from being empty, in which case LMDB would use its id again.
        self._write_items(txn, META_TABLE, {VERSION_KEY: VERSION.pack(self.version)})
        root = checksums.root()
        if self.version >= CHECKSUMS_VERSION:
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
            self.version = max(self.version, SECOND_VERSION)
        if QUOTAS_KEY in meta:
            self.version = max(self.version, QUOTAS_VERSION)
        meta[APPLIED_KEY] = APPLIED.pack(chunks[-1].index, chunks[-1].term)
        return {b"meta": meta, b"members": members, b"leases": leases, b"accounts": accounts}

    def _delete(self, txn: lmdb.Transaction[bytes], rids: Sequence[bytes]) -> None:
        listed, table, damage = self.checksums.records, self._target.revisions, self._target.damage
        if self.prefix_usage is not None and damage.defects:
            self.prefix_usage.dropped(self.each_intact(rids))
        elif self.prefix_usage is not None:
            stored = ((rid, txn.get(rid, db=table)) for rid in rids)
            self.prefix_usage.dropped(
                (rid, data) for rid, data in stored if data and not listed.mismatches([rid], [data])
            )
        for rid in rids:
            if damage.defects:  # The repair copies only the listed records (D28).
                break
            if not txn.delete(rid, db=table) and rid in listed and rid not in self._target.omitted:
                damage.found_defect(f"a record of revision {main_of(rid)} cannot be found to delete it")
        listed.remove(rids)

    def pause(self, worked_seconds: float) -> float:
        """Pauses to leave the CPU to other threads, unless the commit is urgent. Returns the seconds paused."""
        if self._thread is None:
            return 0.0
        began = time.monotonic()
        self._wait(min(PAUSE_PER_WORK * worked_seconds, MAX_PAUSE_SECONDS))
        return time.monotonic() - began

    def _measure(self, committed_bytes: int) -> None:
        info = self.env.info()
        with self.env.begin() as txn:
            stats = [txn.stat(db) for db in self.database.tables.values()]
        page = stats[0]["psize"]
        self.size_bytes = (info["last_pgno"] + 1) * page
        pages = sum(stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"] for stat in stats)
        self.size_in_use_bytes = min((pages + 2) * page, self.size_bytes)
        self.reservation.page_bytes = page
        self.reservation.tree_pages = pages - sum(stat["overflow_pages"] for stat in stats)
        self._measured = (self.size_in_use_bytes, committed_bytes)

    # Recovery.

    def _load(self, name: bytes) -> list[tuple[bytes, bytes]]:
        with Commit(self.database) as commit:
            return list(commit.read(name))

    def load_meta(self) -> dict[bytes, bytes]:
        """Returns the contents of the `meta` database."""
        return dict(self._load(META_TABLE))

    def load_members(self) -> dict[int, bytes]:
        """Returns the stored member attributes by member id."""
        return {MEMBER_ID.unpack(key)[0]: value for key, value in self._load(b"members")}

    def load_leases(self) -> list[tuple[bytes, bytes]]:
        """Returns the stored (key, value) pairs of all leases."""
        return self._load(b"leases")

    def load_accounts(self) -> list[tuple[bytes, bytes]]:
        """Returns the stored (key, value) pairs of all auth records, including users and roles."""
        return self._load(b"accounts")

    @contextlib.contextmanager
    def all_records(self) -> Iterator[Pairs]:
        """Provides an iterator over all committed records in revision order. They are verified once it has ended."""
        with Commit(self.database) as commit:
            records = commit.read(REVISIONS_TABLE) if self._is_listed else commit.list_records(self.checksums.records)
            try:
                yield records if self.prefix_usage is None else self.prefix_usage.loaded(records)
            except Exception:
                deque(records, maxlen=0)  # Raises `StoreDamaged` instead if damage has caused the error.
                raise
            if not self._is_listed:
                deque(records, maxlen=0)
                self._finish_loading(commit)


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
