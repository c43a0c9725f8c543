"""Lists the changes of a range of keys, from a cluster's watch, a snapshot's records or an archive's log."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from raftkv_node.backup.archive import catalogue
from raftkv_node.backup.archive.replay import PointNotCovered, opened_chain, time_of
from raftkv_node.backup.archive.segments import Entry
from raftkv_node.backup.restore import Source
from raftkv_node.backup.storage.storage import NotStored, Storage
from raftkv_node.history.cluster import Cluster
from raftkv_node.history.selection import Selection
from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.remote.client import RemoteError
from raftkv_node.store.encoding import is_tombstone, main_of, record_key
from raftkv_node.util.progress import Progress
from raftkv_node.util.usage import print_error

MAX_LISTINGS: Final = 5
MAX_UNDATED_BYTES: Final = 64 << 20
"""Maximum size of the entries that wait for the log's next timestamp. Beyond it, they are listed without a time."""


class Change(NamedTuple):
    """A put or a deletion of one key."""

    record: KeyValue
    deleted: bool
    time: int = 0
    """The log's next timestamp in Unix milliseconds, or 0 if it is unknown."""
    user: str = ""


class History:
    """Reads changes in revision order, and tracks the revisions that it has seen completely."""

    def __init__(self, keys: Selection, first_revision: int, progress: Progress, first_time: int = 0) -> None:
        """`first_time` is in Unix milliseconds, and applies only to an archive."""
        self.first_revision, self._first_time = first_revision, first_time
        self.covered: list[tuple[int, int]] = []
        """The first and last revision of each range whose changes were all listed."""
        self._keys, self._progress = keys, progress
        self._next = first_revision

    def _cover(self, first: int, last: int) -> None:
        if first <= last:
            if self.covered and self.covered[-1][1] + 1 == first:
                first = self.covered.pop()[0]
            self.covered.append((first, last))
            self._next = last + 1

    def _skip_if_early(self, revision: int, time: int) -> None:
        """Starts the list after `revision` if that revision precedes the first requested time."""
        if time < self._first_time and not self.covered:
            self.first_revision = self._next = max(self._next, revision + 1)

    def of_cluster(self, cluster: Cluster) -> Iterator[Change]:
        """Yields the changes up to the cluster's current revision."""
        if cluster.reports_progress_early():
            print_error("warning: this etcd release may end the list early; read a snapshot of it with --from")
        self._progress.begin("reading changes")
        last = cluster.revision()
        while self._next <= last:
            for response in cluster.watch(self._next):
                if response.compact_revision:
                    self._next = response.compact_revision + 1
                    break
                if response.canceled:
                    raise RemoteError(f"{cluster} rejected the watch: {response.cancel_reason}")
                events = response.events
                self._progress.count += len(events)
                for event in events:
                    if event.kv.mod_revision <= last:
                        yield Change(event.kv, event.type == event.DELETE)
                if not response.created and not response.fragment:
                    reached = events[-1].kv.mod_revision if events else response.header.revision
                    self._cover(self._next, min(reached, last))
                if self._next > last:
                    return
            else:
                raise RemoteError(f"{cluster} closed the watch; run the command again")

    def of_snapshot(self, source: Source) -> Iterator[Change]:
        """Yields the changes after the snapshot's last compaction."""
        first = max(self._next, source.compact_revision + 1)
        for rid, record in self._progress.counted("reading records", source.records()):
            if main_of(rid) >= first and self._keys.include(record_key(record)):
                yield Change(KeyValue.FromString(record), is_tombstone(rid))
        self._cover(first, source.revision)

    def of_archive(self, storage: Storage) -> Iterator[Change]:
        """Yields the changes by replaying the log, which compactions do not affect."""
        for left in reversed(range(MAX_LISTINGS)):
            try:
                yield from self._replay(storage)
                return
            except NotStored:  # A running archiver merges and prunes files. The next attempt continues at `_next`.
                if not left:
                    raise

    def _replay(self, storage: Storage) -> Iterator[Change]:
        found = catalogue.read(storage)
        if not found.bases:
            raise PointNotCovered(f"{storage.place} has no complete snapshot yet; check the archiver")
        for base in found.bases:
            self._skip_if_early(base.revision, base.time)
        start = max((base for base in found.bases if base.revision < self._next), default=found.bases[0])
        reached_index = -1
        for chain in (found.chain(base) for base in found.bases if base >= start):
            if chain.index <= reached_index:
                continue
            reached_index = chain.index
            self._progress.begin(f"loading the snapshot of revision {chain.base.revision}")
            with opened_chain(storage, found, chain) as replay:
                yield from self.of_snapshot(replay.base)
                total = chain.index - chain.base.index
                for entry, time in self._progress.counted("replaying log entries", _dated(replay.entries), total):
                    for user, (revision, events) in replay.apply(entry):
                        self._skip_if_early(revision, time or chain.time)
                        if revision >= self._next:
                            self._cover(revision, revision)
                            yield from (
                                Change(KeyValue.FromString(event.record), event.deleted, time, user)
                                for event in events
                                if self._keys.include(event.key)
                            )


def _dated(entries: Iterator[Entry]) -> Iterator[tuple[Entry, int]]:
    """Yields each entry with the next timestamp in the log, or with 0 if none follows."""
    waiting: list[Entry] = []
    waiting_bytes = 0
    for entry in entries:
        waiting.append(entry)
        waiting_bytes += len(entry.data)
        if (time := time_of(entry)) or waiting_bytes > MAX_UNDATED_BYTES:
            yield from ((earlier, time) for earlier in waiting)
            waiting, waiting_bytes = [], 0
    yield from ((entry, 0) for entry in waiting)
