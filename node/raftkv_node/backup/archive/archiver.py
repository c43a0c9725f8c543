"""Keeps an archive up to date.

The storage holds all of the archiver's state, so the process can be killed at any time and started anywhere. Each step
does the following:

1. It checks that the archive's essential files still exist. At the start, and after files were lost, it lists them all.
   That listing decides where the archive ends and what is reported as restorable.
2. It proves that the cluster's log continues the end of the archive, and stores the new entries. If the two differ, it
   stores nothing and reports `OtherHistory`.
3. It starts a snapshot if one is due, if files are missing, or if the members' log no longer reaches back far enough
   for the proof. Without a proof the new chain starts beyond every archived entry, so that no reader can join it to an
   older chain.

The members keep their log only briefly, so a step must not take longer as the archive grows. Snapshots, the periodic
listing and the deletion of expired files therefore run on other threads, and a later step collects their results.

Several archivers of one cluster can share an archive.
"""

from __future__ import annotations

import threading
import traceback
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from functools import partial
from io import BufferedReader
from time import monotonic, time
from typing import Any, Final, TypeVar

from raftkv_node.backup.archive.cluster_client import ClusterClient, ClusterError, Snapshot
from raftkv_node.backup.owners import ARCHIVE_RECORD, Owner, Record, read_record, write_record
from raftkv_node.backup.storage.storage import Deleted, Denied, NotStored, Storage, StorageError
from raftkv_node.backup.stored import DISPUTED_WARNING
from raftkv_node.pb import admin_pb2
from raftkv_node.util.threads import daemon, run_or_report

from . import catalogue
from .anchors import Position, base_position, store_base_anchor
from .bucket_lock import BucketLock
from .catalogue import Base, Catalogue, Segment
from .continuity import LiveLog, OtherHistory, archived_position
from .drill import Mismatch, compare
from .progress import Failure, Progress, Restorable, now_milliseconds
from .segment_writer import SegmentWriter
from .segments import Damaged, Entry

SEGMENT_BYTES: Final = 16 << 20
"""Entries are stored as soon as this much is held in memory."""
COMPLETE_SECONDS: Final = 30.0
"""How often the archive of an idle cluster records that nothing is missing."""
LIST_SECONDS: Final = 60.0
"""How often all files are listed."""
_LIST_SHARE: Final = 0.05
"""A large archive is listed less often, so that listing takes at most this share of the time."""
SNAPSHOT_BUFFER_BYTES: Final = 1 << 20
PRUNE_SECONDS: Final = 600.0
ABANDONED_SECONDS: Final = 86400.0
"""An unfinished upload of this age is aborted."""
RETRY_SECONDS: Final = 5.0
_POLL_SECONDS: Final = 0.2
_Result = TypeVar("_Result")


@dataclass(frozen=True, slots=True)
class Plan:
    """The archiver's intervals, its retention settings, and the contents of its owner record."""

    every_seconds: float = 5.0
    base_every_seconds: float = 86400.0
    keep_seconds: float = 7 * 86400.0
    """Every moment within this period stays restorable."""
    keep_bases: int = 0
    """Maximum number of snapshots. 0 means no maximum."""
    owner: Owner | None = None
    is_afresh: bool = False


@dataclass(frozen=True, slots=True)
class _Listing:
    """The result of a periodic listing. Steps continue meanwhile, so it may lack the newest segments."""

    base: Base | None
    """The newest snapshot, if its chain had everything that was stored before the listing began."""
    is_final: bool
    last_index: int
    seconds: float


class Archiver:
    """Archives one cluster. Only `progress` and `report_damage` may be used from other threads."""

    def __init__(self, members: ClusterClient, storage: Storage, plan: Plan, log: Callable[[str], None]) -> None:
        self._members, self._storage, self._plan, self._log = members, storage, plan, log
        self._is_owner_recorded = False
        self.progress = Progress()
        self._bucket_lock = BucketLock(storage, log)
        self._live = LiveLog(members, 0, storage.place)
        self._writer = SegmentWriter(storage, 0)
        self._last: Base | Segment | None = None
        """The file that reaches furthest into the log."""
        self._end: Position | None = None
        """The position at the end of `_last`."""
        self._trusted = False
        """Whether this process obtained `_end` from the cluster, and has reached the cluster ever since."""
        self._compared: Position | None = None
        """The position at which this step found the cluster's state equal to the archived state."""
        self._base: Base | None = None
        """The snapshot whose chain reaches `_end`. `None` means that a new chain is needed."""
        self._restorable: Restorable | None = None
        self._refused = False
        """Whether the archive was found to hold another history."""
        self._damaged: Base | None = None
        self._upload: Future[bool] | None = None
        self._uploaded_base: Base | None = None
        """The snapshot of `_upload`, as long as every entry after it is known to be stored."""
        self._listing: Future[_Listing] | None = None
        self._listed_index = 0
        """The end of the archive in the last periodic listing. Another archiver may have stored it."""
        self._pruning: Future[None] | None = None
        self._snapshot_error: Failure | None = None
        self._snapshot_due = 0.0
        """Unix seconds. The other deadlines are on the monotonic clock."""
        self._snapshot_retry_at = self._list_at = self._complete_at = self._prune_at = 0.0

    def run(self, stop: threading.Event) -> None:
        """Archives until `stop` is set, and retries every failure.

        Raises:
            StorageError: at the start, the location is unusable or belongs to another cluster or history.
        """
        started = False
        while not stop.is_set():
            began, pause = monotonic(), self._plan.every_seconds
            try:
                self.step()
                started = True
            except (ClusterError, StorageError) as error:
                if isinstance(error, StorageError) and not started and self._is_fatal_at_start(error):
                    raise
                self.progress.error = self._failed(error)
                pause = max(pause, RETRY_SECONDS) if started else RETRY_SECONDS
            uploading = self._upload is not None and not self._upload.done()
            while (left := began + pause - monotonic()) > 0 and not stop.wait(min(left, _POLL_SECONDS)):
                if uploading and self._upload is not None and self._upload.done():
                    break
        self._members.close()

    def _is_fatal_at_start(self, error: StorageError) -> bool:
        return isinstance(error, OtherHistory) or not self._list_at

    def step(self) -> None:
        """Stores everything that is new or due. Raises `ClusterError` or `StorageError`."""
        if not self.progress.cluster_id:
            cluster_id = self.progress.cluster_id = self._members.describe().cluster_id
            self._live = LiveLog(self._members, cluster_id, self._storage.place)
            self._writer = SegmentWriter(self._storage, cluster_id)
        self._compared = None
        try:
            self._finish_snapshot()
            self._check_files()
            proven = self._store_log()
            if proven or self._end is None:
                self._record_owner()
            if self._snapshot_is_needed() and self._start_snapshot(proven):
                self._store_log()
        except OtherHistory:
            self._refused = True
            raise
        except ClusterError:
            self._trusted = False
            raise
        finally:
            self._publish()
        with self._bucket_lock.tolerated():  # Retention deletes these segments later.
            self._writer.delete_replaced()
        self._continue_pruning()
        self.progress.error = self._snapshot_error

    def wait_for_threads(self) -> None:
        """Blocks until the running upload of a snapshot, listing and deletion of expired files have ended."""
        jobs: list[Future[Any] | None] = [self._upload, self._listing, self._pruning]
        wait([job for job in jobs if job is not None])

    def report_damage(self, base: Base) -> None:
        """Requests a new chain, because the chain of `base` cannot be restored."""
        self._damaged = base

    def _publish(self) -> None:
        self.progress.restorable = None if self._refused else self._restorable

    def _failed(self, error: ClusterError | StorageError) -> Failure:
        kind = "storage" if isinstance(error, StorageError) else "cluster"
        self.progress.failures[kind] += 1
        self._log(f"{kind}: {error}; retrying")
        return Failure(kind, str(error), now_milliseconds())

    # -- the stored files ---------------------------------------------------------------------------------------------

    def _check_files(self) -> None:
        """Lists the archive within this step, unless its files are as this process expects."""
        if self._base is None and self._upload is not None:
            return  # A new chain is not in the listing until its snapshot is stored.
        base, last = self._base, self._last
        # The step since the last listing has caught up with any other archiver of the same history.
        if base is not None and last is not None and base != self._damaged and self._listed_index <= last.index:
            essential = {catalogue.ARCHIVE, base.name, last.name}
            if all(self._storage.find(name) is not None for name in essential) and self._continue_listing(base, last):
                return
            self._restorable = None  # Until a listing shows what is left.
        began = monotonic()
        self._list_files()
        self._listing, self._listed_index, self._uploaded_base = None, 0, None
        self._schedule_listing(monotonic() - began)

    def _continue_listing(self, base: Base, last: Base | Segment) -> bool:
        """Starts or collects the periodic listing. Returns False if it has found that files are missing."""
        if self._listing is None:
            if monotonic() >= self._list_at:
                self._listing = _start("listing", partial(_list, self._storage, last.index))
            return True
        if not self._listing.done():
            return True
        # These checks precede the collection, so that they fail every step until their cause is removed.
        catalogue.claim(self._storage, self.progress.cluster_id)
        base_position(self._storage, base)
        finished, self._listing = self._listing, None
        self._schedule_listing(0.0)
        listing = finished.result()
        if listing.base is None:
            self._last = None  # Every step lists the files until that has succeeded.
            return False
        self._schedule_listing(listing.seconds)
        self._listed_index = listing.last_index
        if listing.base > base and listing.base.index <= last.index:
            self._use_base(listing.base, listing.is_final)
        return True

    def _schedule_listing(self, last_seconds: float) -> None:
        self._list_at = monotonic() + max(LIST_SECONDS, last_seconds / _LIST_SHARE)
        self._is_owner_recorded = False

    def _use_base(self, base: Base, is_final: bool) -> None:
        self._base = base
        self._snapshot_due = base.time / 1000 + self._plan.base_every_seconds if is_final else 0.0

    def _list_files(self) -> None:
        cluster_id = self.progress.cluster_id
        catalogue.claim(self._storage, cluster_id)
        found = catalogue.read(self._storage)
        last, chain = found.last(), found.newest()
        if chain is not None and chain.base == self._damaged:
            chain = None
        if chain is not None:
            base_position(self._storage, chain.base)  # Raises `WrongKey` if the chain's snapshot needs a removed key.
        end = self._end
        if not (end and last and last.index == end.index and self._last in (*found.segments, *found.bases)):
            self._end = archived_position(self._storage, cluster_id, last) if last else None
            self._last, self._trusted = last, False
        connected = chain is not None and last is not None and chain.index == last.index
        if self._base is not None and (not connected or (end and last and last.index < end.index)):
            self.progress.repairs += 1
            self._log("files of the archive are missing or damaged; repairing it")
        self._base = chain.base if chain and connected else None
        self._restorable = Restorable(chain.revision, chain.time, chain.base.time) if chain else None
        if self._base is not None:
            self._use_base(self._base, _is_final(found, self._base))

    def _record_owner(self) -> None:
        """Writes the owner record. If a copy of the cluster has another owner, the archive belongs to neither."""
        plan = self._plan
        if plan.owner is None or self._is_owner_recorded:
            return
        found, now = read_record(self._storage, ARCHIVE_RECORD), self._members.describe()
        first = found or Record(plan.owner, self.progress.cluster_id, now.revision, now.unix_milliseconds)
        owner = plan.owner if first.owner == plan.owner else None
        desired = replace(first, owner=owner, is_afresh=plan.is_afresh, every_seconds=plan.every_seconds)
        if desired != found:
            with self._bucket_lock.tolerated():
                write_record(self._storage, ARCHIVE_RECORD, desired)
        self._is_owner_recorded = True

    def _continue_pruning(self) -> None:
        """Starts the deletion of expired files if it is due, or raises the error of the one that has ended."""
        if self._pruning is not None and self._pruning.done():
            finished, self._pruning = self._pruning, None
            finished.result()
        if self._pruning is None and self._base is not None and monotonic() >= self._prune_at:
            self._prune_at = monotonic() + PRUNE_SECONDS
            self._pruning = _start("prune", self._prune)

    def _prune(self) -> None:
        try:
            prune(self._storage, self._plan)
        except Denied as error:
            raise StorageError(
                f"expired files cannot be deleted. If the bucket has a retention lock, set --keep above it: {error}"
            ) from error
        self._storage.clear(ABANDONED_SECONDS)

    # -- the log ------------------------------------------------------------------------------------------------------

    def _store_log(self) -> bool:
        """Stores the entries after the end of the archive. Returns whether the cluster is proven to continue it."""
        position = self._end
        if position is None:
            return False
        buffered: list[Entry] = []
        buffered_bytes = 0
        while True:
            response, entries = self._live.read_after(position)
            if entries is None or not (position.anchor or self._is_unchanged(response)):
                self._append(buffered, 0, 0)
                self._begin_gap(response)
                return False
            self._trusted, self._refused = True, False
            position = position.after(entries)
            buffered += entries
            buffered_bytes += sum(len(entry.data) for entry in entries)
            if position.index == response.applied_index:
                self._append(buffered, response.revision, response.unix_milliseconds)
                self._record_complete(position, response)
                return True
            if buffered_bytes >= SEGMENT_BYTES or not entries:
                self._append(buffered, 0, 0)
                buffered, buffered_bytes = [], 0
            if not entries:
                return True

    def _is_unchanged(self, response: admin_pb2.ReadLogResponse) -> bool:
        """Returns whether the cluster is still at this process's snapshot. Without an anchor it is never extended."""
        last = self._last
        return (
            self._trusted
            and last is not None
            and (response.applied_index, response.revision) == (last.index, last.revision)
        )

    def _append(self, entries: list[Entry], revision: int, milliseconds: int) -> None:
        if entries:
            assert self._end is not None
            self._last = self._writer.append(self._end, entries, revision, milliseconds)
            self._end = self._end.after(entries)
            self._complete_at = monotonic() + COMPLETE_SECONDS if milliseconds else 0.0

    def _record_complete(self, position: Position, response: admin_pb2.ReadLogResponse) -> None:
        """Records that the archive holds everything that was acknowledged when `response` was requested."""
        if self._base is None:
            return
        if monotonic() >= self._complete_at:
            with self._bucket_lock.tolerated():
                catalogue.record_complete(self._storage, position.index, position.term, response.unix_milliseconds)
            self._complete_at = monotonic() + COMPLETE_SECONDS
        self._restorable = Restorable(response.revision, response.unix_milliseconds, self._base.time)

    def _begin_gap(self, response: admin_pb2.ReadLogResponse) -> None:
        """Requests a new chain because the log proves nothing, unless other evidence shows another history."""
        assert self._last is not None
        if response.revision < self._last.revision:
            evidence = f"the archive ends at revision {self._last.revision}, the cluster is at {response.revision}"
            raise OtherHistory(self._storage.place, evidence)
        if response.applied_index == self._last.index and self._compared != self._end:
            self._compare_states(response.revision)
            self._compared = self._end
        if self._base is not None:
            self._log(f"the log cannot be continued from entry {self._last.index}; taking a new snapshot")
        self._base = self._uploaded_base = None

    def _compare_states(self, revision: int) -> None:
        """Compares an idle cluster with the end of the archive, because its next entries will extend the old chain."""
        assert self._last is not None
        if self._last.revision not in (0, revision):
            evidence = (
                f"entry {self._last.index} has revision {self._last.revision} in the archive, but {revision} "
                "in the cluster"
            )
            raise OtherHistory(self._storage.place, evidence)
        found = catalogue.read(self._storage)
        if any(chain.index == self._last.index for chain in found.chains()):
            try:
                with suppress(Damaged):  # A chain that cannot be restored cannot be blended either.
                    compare(self._storage, found, self._members)
            except Mismatch as error:
                raise OtherHistory(self._storage.place, str(error)) from error

    # -- snapshots ----------------------------------------------------------------------------------------------------

    def _snapshot_is_needed(self) -> bool:
        if self._upload is not None or monotonic() < self._snapshot_retry_at:
            return False
        # The log is never disputed, so continuing a chain is safer than a snapshot of a member that may be wrong.
        return self._base is None or (time() >= self._snapshot_due and not self._members.describe().disputed)

    def _start_snapshot(self, proven: bool) -> bool:
        """Starts to upload a snapshot on another thread. Returns False if the snapshot is too old to be used."""
        with ExitStack() as cleanup:
            snapshot = cleanup.enter_context(self._members.snapshot())
            head = snapshot.head
            self._live.check_cluster(head.cluster_id)
            if not head.index or not (proven or self._may_start_chain(head)):
                return False
            base = Base(head.term, head.index, head.revision, self._members.describe().unix_milliseconds)
            position = Position(head.index, head.term, self._live.find_anchor(head.index, head.term))
            cleanup.pop_all()
        if self._base is None:
            self._last, self._end, self._trusted, self._refused = base, position, True, False
            self._writer.begin_run(position)
        self._upload = _start("snapshot", partial(self._upload_snapshot, snapshot, base, position))
        self._uploaded_base = base
        return True

    def _may_start_chain(self, head: admin_pb2.ReadSnapshotResponse) -> bool:
        """Returns whether a snapshot can start a chain although the log does not prove that it has the same history."""
        end = self._end
        if end is None:
            return True
        if head.index < end.index or (head.index == end.index and self._compared != end):
            return False  # The member's backend commits shortly after it applies an entry.
        if head.term < end.term or (head.index == end.index and head.term != end.term):
            evidence = f"the archive ends in term {end.term}, the cluster is in term {head.term}"
            raise OtherHistory(self._storage.place, evidence)
        return True

    def _upload_snapshot(self, snapshot: Snapshot, base: Base, position: Position) -> bool:
        """Stores a snapshot, and returns whether it is undisputed."""
        try:
            with snapshot:
                if snapshot.head.disputed:
                    self._storage.put_bytes(base.disputed_name, f"{DISPUTED_WARNING}\n".encode())
                    self._log(f"warning: {DISPUTED_WARNING}")
                store_base_anchor(self._storage, base, position.anchor)
                self._storage.put(base.name, BufferedReader(snapshot, SNAPSHOT_BUFFER_BYTES), snapshot.expected_bytes)
        except Exception:
            with suppress(StorageError):
                self._storage.delete(base.anchor_name)
            raise
        self._log(f"stored a snapshot of revision {base.revision}")
        return not snapshot.head.disputed

    def _finish_snapshot(self) -> None:
        upload = self._upload
        if upload is None or not upload.done():
            return
        self._upload, self._snapshot_error = None, None
        try:
            is_final = upload.result()
        except (ClusterError, StorageError) as error:
            self._snapshot_error = self._failed(error)
            self._snapshot_retry_at = monotonic() + RETRY_SECONDS
        except Exception as error:  # A bug in the upload's thread must not stop the archiving of the log.
            traceback.print_exc()
            self.progress.internal_errors += 1
            self._snapshot_error = self._failed(StorageError(f"internal error while storing a snapshot: {error!r}"))
            self._snapshot_retry_at = monotonic() + RETRY_SECONDS
        else:
            base, end = self._uploaded_base, self._end
            self._listing, self._list_at = None, monotonic()  # A running listing may lack this snapshot.
            if base is not None and end is not None and base.index <= end.index:
                self._use_base(base, is_final)
            else:
                self._last = None  # Only a listing shows where the archive ends now.


def _start(name: str, work: Callable[[], _Result]) -> Future[_Result]:
    """Runs `work` on a thread that does not delay the process's exit."""
    outcome = Future[_Result]()
    daemon(name, partial(run_or_report, lambda: outcome.set_result(work()), outcome.set_exception)).start()
    return outcome


def _list(storage: Storage, stored_index: int) -> _Listing:
    """Lists an archive that had the entries up to `stored_index` before the listing."""
    began = monotonic()
    found = catalogue.read(storage)
    last, chain = found.last(), found.newest()
    if last is None or chain is None or chain.index < stored_index:
        return _Listing(None, False, 0, 0.0)
    return _Listing(chain.base, _is_final(found, chain.base), last.index, monotonic() - began)


def _is_final(found: Catalogue, base: Base) -> bool:
    """Returns whether a snapshot needs no early replacement.

    Without an anchor file the chain may be the work of 0.2.0, which did not keep histories apart.
    """
    return base in found.anchored - found.disputed


def prune(storage: Storage, plan: Plan) -> None:
    """Deletes the snapshots that the retention does not need, and the segments before the oldest remaining one."""
    found = catalogue.read(storage)
    bases = [base for base in found.bases if base not in found.disputed] or found.bases
    oldest = (time() - plan.keep_seconds) * 1000
    surplus = 0
    while surplus + 1 < len(bases) and (
        bases[surplus + 1].time <= oldest or (plan.keep_bases and len(bases) - surplus > plan.keep_bases)
    ):
        surplus += 1
    if not surplus:
        return
    first = bases[surplus]
    for base in found.bases:
        if base < first:
            storage.delete(base.name)
    for base in found.disputed:
        if base < first:
            storage.delete(base.disputed_name)
    for base in found.anchored:
        if base < first:
            storage.delete(base.anchor_name)
    for segment in found.segments:
        if segment.last <= first.index and segment.last_term <= first.term:
            storage.delete(segment.name)


def is_archive(storage: Storage) -> bool:
    """Returns whether the storage holds an archive of any cluster. Raises `Deleted` if it held one."""
    try:
        storage.get_bytes(catalogue.ARCHIVE)
    except Deleted:
        raise
    except NotStored:
        return False
    return True
