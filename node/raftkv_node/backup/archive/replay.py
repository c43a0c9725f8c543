"""Reconstructs a past state of the cluster from an archive (point-in-time restore).

The newest snapshot before the requested point is loaded, and the store itself applies the archived entries after it, in
order. Revisions, leases, users and compactions are reproduced exactly, because applying is deterministic and a snapshot
holds all the state that it depends on.

Each member of a new cluster reconstructs the state separately, possibly from a different snapshot. Compacted records
are therefore physically removed before the state is returned, so that all members get identical data.
"""

from __future__ import annotations

import itertools
import shutil
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from io import RawIOBase
from pathlib import Path
from time import sleep
from typing import Any, Final

from raftkv_node.adr.errors import Newer as NewerRelease
from raftkv_node.backup.databases import map_bytes, open_store
from raftkv_node.backup.errors import writing_to
from raftkv_node.backup.storage.storage import NotStored, Storage, StorageError
from raftkv_node.raft.types import CONFIG
from raftkv_node.raft.types import Entry as RaftEntry
from raftkv_node.server.consensus.applier import apply_offline
from raftkv_node.store import commands
from raftkv_node.store.auth.checks import decode_caller
from raftkv_node.store.backend.environment import read_commit
from raftkv_node.store.backend.schema import QUOTAS_KEY
from raftkv_node.store.backend.snapshot import SnapshotSink
from raftkv_node.store.encoding import LEASE, LEASE_ID, main_of, signed
from raftkv_node.store.errors import StoreError, StoreUnusable
from raftkv_node.store.mvcc.state import RevisionEvents
from raftkv_node.store.store import Store
from raftkv_node.util.scratch import scratch_directory

from . import catalogue
from .anchors import Position, base_position, decode_segment
from .catalogue import Base, Catalogue, Chain, Segment, format_time
from .segments import Damaged, Entry, Newer

_WAIT_SECONDS: Final = 0.01
_PREFETCH_SEGMENTS: Final = 8
_PREFETCH_BYTES: Final = 48 << 20
_TAIL_BYTES: Final = 2 << 20
"""The end of the log that is fetched first. It covers the small segments that an archiver will merge and delete."""
_MAX_ATTEMPTS: Final = 5
"""Maximum number of restore attempts when files disappear from the archive during the restore."""


@dataclass(frozen=True, slots=True)
class Point:
    """The point to restore: the newest revision up to `revision`, or the state at `time` (Unix milliseconds).

    If both are 0, the point is the end of the archive.
    """

    revision: int = 0
    time: int = 0


class PointNotCovered(StorageError):
    """The archive does not cover the requested point. The message lists the ranges that it covers."""


class _FileDisappeared(Damaged):
    """A listed file no longer exists, because the archiver has merged or pruned it."""


class MixedHistories(Damaged):
    """The files of a chain come from two clusters that had the same id."""

    def __init__(self, place: str, chain: Chain, segment: Segment, evidence: str) -> None:
        intact = Chain(chain.base, chain.segments[: chain.segments.index(segment)])
        super().__init__(
            f"{place}/{segment.name} belongs to another history than the files before it: {evidence}. Two clusters "
            f"with the same id were archived here. Restore with --to-revision={intact.revision} or earlier"
        )


class PastState:
    """A past state of a cluster, as yielded by `restored`. It implements `backup.restore.Source`."""

    cluster_id = 0
    highest_revision = 0
    """The highest revision in the archive, which may be after this state."""
    is_disputed = False
    """Whether the state builds on a disputed snapshot (D22)."""

    def __init__(self, directory: Path, store: Store, last_revision: int) -> None:
        """Exposes the store's data up to `last_revision`, or all of it if that is 0.

        The store can be beyond `last_revision`, because one entry from `raftkv follow` applies many revisions at once.
        """
        self.revision = min(store.revision, last_revision or store.revision)
        self.compact_revision = store.compact_revision
        self.index, self.term = store.applied_index, store.applied_term
        self._folder = directory

    def _read(self, name: bytes) -> Iterator[tuple[bytes, bytes]]:
        with read_commit(self._folder) as commit:
            yield from commit.read(name)

    def records(self) -> Iterator[tuple[bytes, bytes]]:
        """Yields (record ID, record) in revision order, up to `revision`."""
        return (pair for pair in self._read(b"revisions") if main_of(pair[0]) <= self.revision)

    def leases(self) -> Iterator[tuple[int, int, int]]:
        """Yields (lease ID, granted TTL, remaining TTL) for each lease, in seconds."""
        for key, value in self._read(b"leases"):
            granted, left, _ = LEASE.unpack(value)
            yield signed(LEASE_ID.unpack(key)[0]), granted, left

    def accounts(self) -> Mapping[bytes, bytes]:
        """Returns the users, roles and auth settings in the backend's storage format."""
        return dict(self._read(b"accounts"))

    def quotas(self) -> bytes:
        """Returns the quotas per prefix in the backend's storage format."""
        return dict(self._read(b"meta")).get(QUOTAS_KEY, b"")


@contextmanager
def restored(
    storage: Storage, point: Point, scratch: Path | None = None, found: Catalogue | None = None
) -> Iterator[PastState]:
    """Yields the cluster's state at `point`, reconstructed in a temporary directory that is deleted on exit.

    The directory is created under `scratch`, which defaults to the system's temporary directory. `found` is an earlier
    listing to restore from, as long as its files exist. Raises `PointNotCovered`, `Damaged` or another `StorageError`.
    """
    with scratch_directory("restore", scratch) as temporary, writing_to(temporary):
        yield _restore_with_retries(storage, point, temporary / "backend", found)


def _restore_with_retries(storage: Storage, point: Point, directory: Path, found: Catalogue | None) -> PastState:
    """Restores `point` into `directory`, and retries with a new listing if a file has disappeared.

    A running archiver may add and delete files during the restore.
    """
    for left in reversed(range(_MAX_ATTEMPTS)):
        try:
            found = found or catalogue.read(storage)
        except NotStored as error:
            raise StorageError(f"{storage.place} is not an archive") from error
        try:
            return _restore(storage, found, point, directory)
        except _FileDisappeared:
            if not left:
                raise
            found = None
    raise AssertionError


def _restore(storage: Storage, found: Catalogue, point: Point, directory: Path) -> PastState:
    """Restores `point` into `directory`, starting from the newest intact snapshot at or before the point."""
    bases = [
        base
        for base in reversed(found.bases)
        if (not point.revision or base.revision <= point.revision) and (not point.time or base.time <= point.time)
    ]
    wanted = f"revision {point.revision}" if point.revision else format_time(point.time) if point.time else "its end"
    if not bases:
        raise PointNotCovered(f"{storage.place} does not reach back to {wanted}; the archive has {found}")
    first: StorageError | None = None
    newest = found.chain(bases[0])
    for base in bases:
        chain = found.chain(base)
        if point == Point() and chain.index < newest.index:
            break  # An older state must not be passed off as the newest.
        try:
            _check_unlinked(storage, found, chain, point, directory)
            state = _replay(storage, found, chain, point, directory)
            state.cluster_id, state.highest_revision = found.cluster_id, found.highest_revision
            state.is_disputed = base in found.disputed
            return state
        except _ChainEnded as error:
            first = first or PointNotCovered(
                f"{storage.place} does not reach {wanted}: {error}; the archive has {found}"
            )
            break
        except MixedHistories as error:
            first = first or error
        except (Damaged, NotStored) as error:
            kind = _FileDisappeared if isinstance(error, NotStored) else Damaged
            first = first or kind(f"{error}; {storage.place} has {found}")
            shutil.rmtree(directory, ignore_errors=True)
    assert first is not None
    raise first


class _ChainEnded(Exception):
    """The chain ends before the requested point."""


def _check_unlinked(storage: Storage, found: Catalogue, chain: Chain, point: Point, directory: Path) -> None:
    """Raises `MixedHistories` if the point lies in a segment without a link that belongs to another history.

    Release 0.2.0 wrote no links. The only evidence is then the revision in the segment's name, and checking that
    requires a trial replay to the end of the segment.
    """
    if point == Point() or 0 < point.revision <= chain.base.revision:
        return
    for number, segment in enumerate(chain.segments):
        if segment.revision and segment.revision >= point.revision and segment.time >= point.time:
            if decode_segment(segment.name, storage.get_bytes(segment.name), found.cluster_id)[0].anchor is None:
                try:
                    _replay(storage, found, Chain(chain.base, chain.segments[: number + 1]), Point(), directory)
                except MixedHistories:
                    raise
                except StorageError:
                    pass  # The real replay reports this error if it lies before the point.
            return


def _replay(storage: Storage, found: Catalogue, chain: Chain, point: Point, directory: Path) -> PastState:
    if point.time > chain.time:
        raise _ChainEnded(f"its log ends at {format_time(chain.time)}")
    tail = _fetch_tail(storage, chain.segments)
    labelled = deque(segment for segment in chain.segments if segment.revision)
    _load_base(storage, found.cluster_id, chain.base, directory)
    store = open_store(directory)
    try:
        store.set_durable_index(store.applied_index)
        reached = 0 < point.revision <= store.revision
        entries = iter(()) if reached else _entries(storage, found.cluster_id, chain, tail)
        for entry in _until(entries, point.time) if point.time else entries:
            _apply(store, entry, point.revision)
            _finish_compaction(store)
            while labelled and labelled[0].last < entry.index:
                labelled.popleft()
            if labelled:
                _check_revision(storage, chain, labelled[0], store, point)
            if 0 < point.revision <= store.revision:
                break  # The next segment is not needed, and may be unusable.
        if store.revision < point.revision:
            raise _ChainEnded(f"its log ends at revision {store.revision}")
        if store.following.loading:
            raise PointNotCovered(
                f"{storage.place}: at that point the cluster was still loading a snapshot of its source. Choose a "
                f"later point; the archive has {found}"
            )
        if 0 < point.revision < store.compact_revision:
            raise PointNotCovered(
                f"{storage.place}: the cluster skipped revision {point.revision}, and continued at "
                f"{store.compact_revision}. Choose another point; the archive has {found}"
            )
        _finish_compaction(store)
    except StoreError as error:
        raise _converted(f"the archived entries after revision {store.revision} cannot be applied", error) from error
    finally:
        store.close()
    _check_commits(store)
    return PastState(directory, store, point.revision)


class Replay:
    """A chain's snapshot and entries, for a caller that applies the entries itself to see their changes."""

    def __init__(self, directory: Path, entries: Iterator[Entry]) -> None:
        with closing(open_store(directory)) as store:
            self.base = PastState(directory, store, 0)
            """The snapshot. It can be read until the first entry is applied, because LMDB opens a file only once."""
        self.entries = entries
        self._directory = directory
        self._store: Store | None = None

    def close(self) -> None:
        """Closes the store without committing it."""
        if self._store is not None:
            self._store.close(commit=False)

    def apply(self, entry: Entry) -> Iterator[tuple[str, RevisionEvents]]:
        """Applies the next entry. Yields the user, if one is recorded, and the events of each new revision."""
        if self._store is None:
            self._store = open_store(self._directory)
            self._store.watching(True, False)
        store = self._store
        if entry.type == CONFIG or not entry.data:
            _apply(store, entry, 0)
            return
        while store.backpressure:
            _wait_for_commit(store)
        store.set_durable_index(entry.index)
        for user, events in _apply_separately(store, entry, commands.decode_batch(entry.data)):
            yield from ((user, revision) for revision in events)
        _finish_compaction(store)


@contextmanager
def opened_chain(storage: Storage, found: Catalogue, chain: Chain) -> Iterator[Replay]:
    """Loads a chain's snapshot into a temporary store. Raises `Damaged` or another `StorageError`."""
    with scratch_directory("replay") as temporary, writing_to(temporary):
        directory, tail = temporary / "backend", _fetch_tail(storage, chain.segments)
        _load_base(storage, found.cluster_id, chain.base, directory)
        try:
            with closing(Replay(directory, _entries(storage, found.cluster_id, chain, tail))) as replay:
                yield replay
        except StoreError as error:
            raise _converted(f"the archived entries after {chain.base.name} cannot be applied", error) from error


def _check_revision(storage: Storage, chain: Chain, segment: Segment, store: Store, point: Point) -> None:
    """Raises `MixedHistories` if the replay contradicts the revision that the cluster had at the end of `segment`."""
    if 0 < point.revision <= store.revision:
        agrees = store.revision <= segment.revision
    else:
        agrees = store.applied_index < segment.last or store.revision == segment.revision
    if not agrees:
        evidence = f"it ends at revision {segment.revision}, but replaying it gives {store.revision}"
        raise MixedHistories(storage.place, chain, segment, evidence)


def _converted(what: str, error: StoreError) -> StorageError:
    """Converts a store error into `Newer`, `Damaged` or, for a fixable local problem, `StorageError`."""
    if isinstance(error, NewerRelease):
        return Newer(str(error))
    if isinstance(error, StoreUnusable):
        return StorageError(str(error))
    return Damaged(f"{what}: {error}")


def _load_base(storage: Storage, cluster_id: int, base: Base, directory: Path) -> None:
    sink = SnapshotSink(directory, cluster_id, map_bytes())
    try:
        storage.get(base.name, _SinkFile(sink))  # type: ignore[arg-type]  # only written to, in order
        if not sink.complete:
            raise Damaged(f"{storage.place}/{base.name} is truncated")
        sink.finish()
    except StoreError as error:
        raise _converted(f"{storage.place}/{base.name} is damaged", error) from error
    finally:
        sink.close()


class _SinkFile(RawIOBase):
    """Adapts a `SnapshotSink` to a writable file."""

    def __init__(self, sink: SnapshotSink) -> None:
        super().__init__()
        self._sink = sink

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self._sink.feed(bytes(data))
        return len(data)


def _entries(storage: Storage, cluster_id: int, chain: Chain, tail: list[bytes]) -> Iterator[Entry]:
    """Yields each entry after the snapshot once. Raises `Damaged` if a segment does not continue the previous file."""
    position = base_position(storage, chain.base)
    head = chain.segments[: len(chain.segments) - len(tail)]
    for segment, data in zip(chain.segments, itertools.chain(_fetched(storage, head), tail), strict=True):
        name = f"{storage.place}/{segment.name}"
        start, entries = decode_segment(name, data, cluster_id)
        overlap = max(0, position.index - start.index)
        joint, entries = start.after(entries[:overlap]), entries[overlap:]
        terms = [position.term, *(entry.term for entry in entries)]
        if (joint.index, joint.term) != (position.index, position.term) or terms != sorted(terms):
            raise Damaged(f"{name} does not continue the preceding file")
        if joint.anchor and position.anchor and joint.anchor != position.anchor:
            raise MixedHistories(
                storage.place, chain, segment, f"they disagree on the log up to entry {position.index}"
            )
        position = Position(joint.index, joint.term, joint.anchor or position.anchor).after(entries)
        yield from entries


def _fetch_tail(storage: Storage, segments: Sequence[Segment]) -> list[bytes]:
    """Fetches the last segments now, because a running archiver may replace them before the replay reaches them."""
    return list(_fetched(storage, segments[-_count_within(segments[::-1], _TAIL_BYTES) :]))


def _count_within(segments: Sequence[Segment], limit_bytes: int) -> int:
    """Returns how many of the first segments fit in `limit_bytes`, but at least 1."""
    return max(1, sum(size <= limit_bytes for size in itertools.accumulate(item.size_bytes for item in segments)))


def _fetched(storage: Storage, segments: Sequence[Segment]) -> Iterator[bytes]:
    """Yields the segments' bytes in order. Several are prefetched to hide the storage's latency."""
    with ThreadPoolExecutor(_PREFETCH_SEGMENTS) as threads:
        prefetched: deque[Future[bytes]] = deque()
        try:
            for number in range(len(segments)):
                window = segments[number : number + _PREFETCH_SEGMENTS]
                for segment in window[len(prefetched) : _count_within(window, _PREFETCH_BYTES)]:
                    prefetched.append(threads.submit(storage.get_bytes, segment.name))
                yield prefetched.popleft().result()
        finally:
            for future in prefetched:
                future.cancel()


def _until(entries: Iterator[Entry], time: int) -> Iterator[Entry]:
    """Yields the entries up to and including the last one whose timestamp is at or before `time`.

    An entry without a timestamp is yielded only if such an entry follows it.
    """
    buffered: list[Entry] = []
    for entry in entries:
        buffered.append(entry)
        timestamp = time_of(entry)
        if timestamp > time:
            return
        if timestamp:
            yield from buffered
            buffered.clear()


def time_of(entry: Entry) -> int:
    """Returns the timestamp that an entry carries, in Unix milliseconds, or 0 if it has none."""
    if entry.type == CONFIG or not commands.contains_kind(entry.data, commands.TIME):
        return 0
    batch = commands.decode_batch(entry.data)
    return int.from_bytes(batch.payloads[batch.kinds.index(commands.TIME)], "big")


def _finish_compaction(store: Store) -> None:
    """Completes a pending compaction immediately.

    A day of history could exceed memory and disk space if it were kept until the end of the replay.
    """
    while store.compacting:
        if not store.background() and store.compacting:
            _wait_for_commit(store)


def _check_commits(store: Store) -> None:
    """Raises if a commit has failed, which closing a store does not report. That is no damage of the archive."""
    if store.failed is not None:
        raise StorageError(f"{store.backend.path} cannot be written: {store.failed}; check the free space in TMPDIR")


def _wait_for_commit(store: Store) -> None:
    _check_commits(store)
    sleep(_WAIT_SECONDS)


def _apply(store: Store, entry: Entry, last_revision: int) -> None:
    """Applies an entry as a member would (`server/consensus/applier.py`), but stops at `last_revision` unless it is
    0."""
    while store.backpressure:
        _wait_for_commit(store)
    if not last_revision or entry.type == CONFIG or not entry.data:
        apply_offline(store, RaftEntry(entry.term, entry.index, entry.type, entry.data))
        return
    batch = commands.decode_batch(entry.data)
    store.set_durable_index(entry.index)
    if store.revision + len(batch.kinds) <= last_revision:
        store.apply(entry.index, entry.term, batch, want_results=False)
        return
    for _ in _apply_separately(store, entry, batch):  # The target revision may be inside this batch.
        if store.revision >= last_revision:
            return


def _apply_separately(store: Store, entry: Entry, batch: commands.Batch) -> Iterator[tuple[str, list[RevisionEvents]]]:
    """Applies each request as if it were the whole entry, and yields its user and its events."""
    caller = b""
    for number, (kind, payload) in enumerate(zip(batch.kinds, batch.payloads, strict=True)):
        if kind == commands.CALLER:
            caller = payload
            continue
        single = commands.Batch(
            batch.origin, batch.first_seq + number, bytes((commands.CALLER, kind)), [caller, payload]
        )
        store.applied_index = entry.index - 1
        events = store.apply(entry.index, entry.term, single, want_results=False).events
        author = None if kind in commands.INTERNAL_KINDS else decode_caller(caller)
        yield "" if author is None else author.user, events
