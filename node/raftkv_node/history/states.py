"""The keys of a prefix at one revision of a cluster or a backup, and the comparison of two such states."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from itertools import takewhile

from raftkv_node.backup.archive.replay import PastState, Point
from raftkv_node.backup.keys import KeyFile
from raftkv_node.backup.sources import Digest, holds_archive, open_source
from raftkv_node.history.cluster import Cluster
from raftkv_node.history.selection import Selection
from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.store.encoding import is_tombstone, main_of, record_key
from raftkv_node.util.progress import Progress
from raftkv_node.util.scratch import scratch_directory


@dataclass(frozen=True)
class State:
    """The keys of a range at one revision."""

    name: str
    revision: int
    items: Iterator[KeyValue]
    """The keys in ascending order. They can be read once."""
    cluster_id: int = 0
    member_ids: frozenset[int] = frozenset()
    """Identifies the cluster of a snapshot, which has no cluster ID."""

    def __str__(self) -> str:
        return f"revision {self.revision} of {self.name}"


def cluster_state(cluster: Cluster, revision: int = 0) -> State:
    """Returns the cluster's state at a revision, or its current state."""
    current = cluster.revision()
    if revision > current:
        raise ValueError(f"{cluster} is only at revision {current}; choose an earlier revision than {revision}")
    return State(str(cluster), revision or current, cluster.read(revision or current), cluster.cluster_id)


@contextmanager
def backup_state(
    place: str, point: Point, keys: Selection, key_file: KeyFile | None, digest: Digest, progress: Progress
) -> Iterator[State]:
    """Yields the state of a snapshot or an archive. Its records are sorted by key in a temporary file."""
    progress.begin(f"opening {place}")
    is_archive = holds_archive(place)
    if point.time and not is_archive:
        raise ValueError(f"{place} is not an archive, and only an archive records times; specify a revision")
    with scratch_directory("state") as directory, closing(sqlite3.connect(directory / "state")) as index:
        index.executescript(
            "PRAGMA journal_mode=OFF; PRAGMA synchronous=OFF; CREATE TABLE state (key BLOB PRIMARY KEY, record BLOB)"
        )
        with open_source(place, point if is_archive else Point(), key_file, digest) as source, index:
            revision = point.revision or source.revision
            if not source.compact_revision <= revision <= source.revision:
                first = max(1, source.compact_revision)
                raise ValueError(f"{place} has only the revisions {first} to {source.revision}; choose one of them")
            records = takewhile(lambda item: main_of(item[0]) <= revision, source.records())
            index.executemany(
                "REPLACE INTO state VALUES (?, ?)",
                (
                    (key, None if is_tombstone(rid) else record)
                    for rid, record in progress.counted(f"reading the records of {place}", records)
                    if keys.include(key := record_key(record))
                ),
            )
            cluster_id = source.cluster_id if isinstance(source, PastState) else 0
            member_ids = frozenset() if isinstance(source, PastState) else source.voter_ids()
        rows = index.execute("SELECT record FROM state WHERE record IS NOT NULL ORDER BY key")
        yield State(place, revision, (KeyValue.FromString(record) for (record,) in rows), cluster_id, member_ids)


def pairs(first: State, second: State) -> Iterator[tuple[bytes, KeyValue | None, KeyValue | None]]:
    """Yields each key of either state in order, with its record in both."""
    left, right = next(first.items, None), next(second.items, None)
    while left is not None or right is not None:
        key = min(side.key for side in (left, right) if side is not None)
        in_left, in_right = (side if side is not None and side.key == key else None for side in (left, right))
        yield key, in_left, in_right
        if in_left is not None:
            left = next(first.items, None)
        if in_right is not None:
            right = next(second.items, None)


def differ(left: KeyValue | None, right: KeyValue | None) -> bool:
    """Returns whether a key's existence, value or lease differs. Its revisions do not count."""
    return left is None or right is None or (left.value, left.lease) != (right.value, right.lease)


def value_of(found: KeyValue | None) -> bytes | None:
    """Returns a key's value, or None if the key does not exist."""
    return None if found is None else found.value
