"""Lists an archive's contents from its file names, and derives the ranges that can be restored."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final, NamedTuple

from raftkv_node.adr.files import decode_document, encode_document
from raftkv_node.backup.packing import missing_key
from raftkv_node.backup.storage.storage import Denied, NotStored, Storage, StorageError
from raftkv_node.util.revisions import MIN_GAP

from .packed_storage import PackedStorage
from .segments import Damaged, Newer

FORMAT: Final = 1
PACKED_FORMAT: Final = 2
"""The format in `ARCHIVE` once files may be encrypted or compressed. Releases up to 0.4.0 refuse it."""
ARCHIVE: Final = "archive.json"
COMPLETE: Final = "complete.json"
BASES: Final = "base/"
SEGMENTS: Final = "log/"
_BASE = re.compile(r"base/(\d+)-(\d+)-(\d+)-(\d+)\.snapshot")
_ANCHOR = re.compile(r"base/(\d+)-(\d+)-(\d+)-(\d+)\.anchor")
_DISPUTED = re.compile(r"base/(\d+)-(\d+)-(\d+)-(\d+)\.disputed")
_SEGMENT = re.compile(r"log/(\d+)-(\d+)-(\d+)-(\d+)-(\d+)-(\d+)\.entries")


def format_time(milliseconds: int) -> str:
    """Formats Unix milliseconds as an ISO 8601 time in UTC."""
    return datetime.fromtimestamp(milliseconds / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


@dataclass(frozen=True, order=True, slots=True)
class Base:
    """An archived snapshot: the state after the entry at `index`, taken at `time` (Unix milliseconds)."""

    term: int
    index: int
    revision: int
    time: int

    @property
    def name(self) -> str:
        return f"{BASES}{self.term:020}-{self.index:020}-{self.revision}-{self.time}.snapshot"

    @property
    def anchor_name(self) -> str:
        return f"{self.name.removesuffix('.snapshot')}.anchor"

    @property
    def disputed_name(self) -> str:
        return f"{self.name.removesuffix('.snapshot')}.disputed"


@dataclass(frozen=True, slots=True)
class Segment:
    """An archived file with the log entries `first` to `last`.

    `revision` is the store's revision after the last entry. Every write acknowledged by `time` is in this segment or an
    earlier one. Both are 0 (unknown) if the cluster already had more entries.
    """

    first: int
    last: int
    previous_term: int
    last_term: int
    revision: int
    time: int
    size_bytes: int = field(default=0, compare=False)

    @property
    def index(self) -> int:
        """The index of the last entry."""
        return self.last

    @property
    def name(self) -> str:
        numbers = f"{self.previous_term}-{self.last_term}-{self.revision}-{self.time}"
        return f"{SEGMENTS}{self.first:020}-{self.last:020}-{numbers}.entries"


class Span(NamedTuple):
    """Consecutive revisions that can be restored, with their times in Unix milliseconds."""

    first_revision: int
    last_revision: int
    first_time: int
    last_time: int

    def __str__(self) -> str:
        times = f"{format_time(self.first_time)} to {format_time(self.last_time)}"
        return f"revisions {self.first_revision} to {self.last_revision} ({times})"


@dataclass(frozen=True, slots=True)
class Chain:
    """A snapshot and the segments that continue it without a gap."""

    base: Base
    segments: Sequence[Segment]
    complete: int = 0
    """The latest recorded time at which the cluster had no entry after the end of this chain, or 0."""

    @property
    def index(self) -> int:
        return self.segments[-1].last if self.segments else self.base.index

    @property
    def term(self) -> int:
        return self.segments[-1].last_term if self.segments else self.base.term

    @property
    def revision(self) -> int:
        """The newest revision that the chain is known to contain."""
        return max([self.base.revision, *(segment.revision for segment in self.segments)])

    @property
    def time(self) -> int:
        """The time (Unix milliseconds) up to which the chain contains every acknowledged write."""
        return max([self.complete, self.base.time, *(segment.time for segment in self.segments)])

    def spans(self) -> list[Span]:
        """Returns the chain's revisions, without those that a promotion or a restore has skipped.

        File names show only where a segment ends, so the other revisions of a segment with such a jump are omitted too.
        """
        spans = [Span(self.base.revision, self.base.revision, self.base.time, self.base.time)]
        for segment in self.segments:
            if segment.revision >= spans[-1].last_revision + MIN_GAP:
                spans.append(Span(segment.revision, segment.revision, segment.time, segment.time))
            elif segment.revision >= spans[-1].last_revision:
                spans[-1] = spans[-1]._replace(last_revision=segment.revision, last_time=segment.time)
        return [*spans[:-1], spans[-1]._replace(last_time=self.time)]

    def __str__(self) -> str:
        return "; ".join(map(str, self.spans()))


class Catalogue:
    """A listing of an archive's snapshots and segments."""

    def __init__(
        self,
        cluster_id: int,
        bases: Iterable[Base],
        segments: Iterable[Segment],
        complete: tuple[int, int, int],
        anchored: Iterable[Base] = (),
        disputed: Iterable[Base] = (),
    ) -> None:
        """`complete` is (index, term, time), and means that this entry was still the cluster's last at that time."""
        self.cluster_id = cluster_id
        self.bases = sorted(bases)
        self.segments = sorted(segments, key=lambda segment: (segment.first, segment.last_term, segment.last))
        self.anchored = frozenset(anchored)
        """The snapshots that have an anchor file. The snapshot itself may be missing."""
        self.disputed = frozenset(disputed)
        """The snapshots that were taken while the members held different data (D22)."""
        self.complete = complete

    def last(self) -> Base | Segment | None:
        """Returns the file that reaches furthest into the log, whether or not it is part of a chain."""
        files: list[Base | Segment] = [*reversed(self.segments), *reversed(self.bases)]
        return max(files, key=lambda file: file.index, default=None)

    @property
    def reached_index(self) -> int:
        """The last entry that the archive is known to have held, whether or not it can be restored."""
        last = self.last()
        return max(self.complete[0], last.index if last else 0)

    @property
    def highest_revision(self) -> int:
        """The highest revision that any file names, whether or not it can be restored."""
        return max((file.revision for files in (self.bases, self.segments) for file in files), default=0)

    def chain(self, base: Base) -> Chain:
        """Returns the chain that starts at the snapshot `base`.

        If the history forks, the branch with the higher term is used. That happens after a cluster was forced to
        continue with a shorter log.
        """
        found: list[Segment] = []
        index, term = base.index, base.term
        follows: dict[int, list[Segment]] = {}
        for segment in self.segments:
            follows.setdefault(segment.first, []).append(segment)
        firsts = sorted(follows)
        while True:
            fitting = [segment for segment in follows.get(index + 1, ()) if segment.previous_term == term]
            if not fitting:  # concurrent archivers may have split the log at different entries
                fitting = [
                    segment
                    for first in firsts
                    if first <= index
                    for segment in follows[first]
                    if segment.last > index and segment.last_term >= term
                ]
            if not fitting:
                break
            best = max(fitting, key=lambda segment: (segment.last_term, segment.last))
            found.append(best)
            index, term = best.last, best.last_term
        return Chain(base, found, self.complete[2] if self.complete[:2] == (index, term) else 0)

    def newest(self) -> Chain | None:
        """Returns the chain of the newest snapshot, or None if there is no snapshot."""
        return self.chain(self.bases[-1]) if self.bases else None

    def has_gap(self) -> bool:
        """Returns whether the archive reached an entry that it cannot restore, because files are missing."""
        chain = self.newest()
        return chain.index < self.reached_index if chain else self.reached_index > 0

    def chains(self) -> list[Chain]:
        """Returns the restorable chains. Of consecutive chains that end at the same entry, only the oldest is
        listed."""
        result: list[Chain] = []
        for base in self.bases:
            chain = self.chain(base)
            if not result or (chain.index, chain.term) != (result[-1].index, result[-1].term):
                result.append(chain)
        return result

    def __str__(self) -> str:
        return "; ".join(map(str, self.chains())) or "no complete snapshot"


def read(storage: Storage) -> Catalogue:
    """Lists the archive in `storage`. Raises `NotStored` if there is no archive."""
    cluster_id = int(_document(storage, ARCHIVE)["cluster_id"], 16)
    # A running archiver records an entry after its file. Reading the record first therefore shows no false gap.
    try:
        document = _document(storage, COMPLETE)
        complete = int(document["index"]), int(document["term"]), int(document["time"])
    except (NotStored, Damaged):  # The file only extends the time range of an idle cluster.
        complete = 0, 0, 0
    names = [file.name for file in storage.list(BASES)]
    bases, anchored, disputed = (
        [Base(*map(int, found.groups())) for name in names if (found := pattern.fullmatch(name))]
        for pattern in (_BASE, _ANCHOR, _DISPUTED)
    )
    segments = [
        Segment(*[*map(int, found.groups()), file.size_bytes])
        for file in storage.list(SEGMENTS)
        if (found := _SEGMENT.fullmatch(file.name))
    ]
    return Catalogue(cluster_id, bases, segments, complete, anchored, disputed)


def _document(storage: Storage, name: str) -> dict[str, str]:
    data = storage.get_bytes(name)
    try:
        document = decode_document(data)
        if int(document["format"]) > PACKED_FORMAT:
            raise Newer(f"{storage.place}/{name} was written by a newer release: use that release")
    except (ValueError, KeyError) as error:
        raise Damaged(f"{storage.place}/{name} is damaged") from error
    return {key: str(value) for key, value in document.items()}


def claim(storage: Storage, cluster_id: int) -> None:
    """Marks the location as this cluster's archive, with the format in which `storage` writes.

    Raises `StorageError` if it belongs to another cluster, or if it is encrypted and `storage` has no key.
    """
    desired: dict[str, object] = {"format": FORMAT, "cluster_id": f"{cluster_id:x}"}
    if isinstance(storage, PackedStorage) and (storage.keys or storage.compress):
        desired |= {"format": PACKED_FORMAT, **({"encryption": "age"} if storage.keys else {})}
    try:
        found = _document(storage, ARCHIVE)
    except NotStored:
        storage.put_bytes(ARCHIVE, encode_document(desired))
        return
    if (owner := int(found["cluster_id"], 16)) != cluster_id:
        raise StorageError(
            f"{storage.place} is the archive of cluster {owner:x}, but the endpoints belong to cluster "
            f"{cluster_id:x}: use a separate location for each cluster"
        )
    if "encryption" in found and "encryption" not in desired:
        raise missing_key(storage.place)
    if desired["format"] == PACKED_FORMAT and any(found.get(key) != str(value) for key, value in desired.items()):
        try:
            storage.put_bytes(ARCHIVE, encode_document(desired))
        except Denied as error:
            raise StorageError(
                f"{error}. If the bucket forbids overwrites, enable encryption or compression in a new location"
            ) from error


def record_complete(storage: Storage, index: int, term: int, time: int) -> None:
    """Records that the entry (`index`, `term`) was still the cluster's last entry at `time`."""
    document = {"format": FORMAT, "index": index, "term": term, "time": time}
    storage.put_bytes(COMPLETE, encode_document(document))
