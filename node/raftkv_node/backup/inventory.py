"""Describes the snapshots and archives in a directory, from their names and owner records. No key is required."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from raftkv_node.backup.storage.locations import join_place, open_storage
from raftkv_node.backup.storage.storage import NotStored, Storage, StorageError, Stored

from .archive import catalogue
from .archive.segments import Damaged, Newer
from .owners import ARCHIVE_RECORD, RECORD_SUFFIX, Owner, Record, read_record
from .stored import INCOMPLETE, SUFFIXES

ARCHIVE_PREFIX: Final = "archive"
"""Only subdirectories whose names start with this are read, because the directory may hold anything else."""
_READER_THREADS: Final = 8


@dataclass(frozen=True, slots=True)
class Backup:
    """A snapshot or an archive. Times are Unix milliseconds. An ID or a revision of 0 is unknown."""

    name: str
    time: int
    """The time of the newest state."""
    first_time: int
    """The earliest time at which the cluster is known to have existed."""
    cluster_id: int = 0
    revision: int = 0
    owner: Owner | None = None
    has_record: bool = False
    is_archive: bool = False
    has_data: bool = True
    """False for an archive that has not stored a snapshot or a segment yet."""
    is_incomplete: bool = False
    """Whether the snapshot was taken without a quorum, and so may be older than its time."""
    is_afresh: bool = False
    is_disputed: bool = False
    changed: float = 0.0
    """When an archive was last written, in Unix seconds on the storage's clock."""
    every_seconds: float = 0.0
    problem: StorageError | None = None
    """Why the newest state of an archive cannot be restored."""


def read(place: str) -> list[Backup]:
    """Returns the backups directly in a directory, newest first. A missing directory has none.

    Raises `StorageError` if the directory or a record cannot be read.
    """
    storage = open_storage(place)
    children = {child.name: child for child in storage.children()}
    snapshots = [child for name, child in children.items() if name.endswith(SUFFIXES)]
    with ThreadPoolExecutor(_READER_THREADS) as threads:
        backups = list(threads.map(partial(_snapshot, storage, children), snapshots))
    archives = [name.removesuffix("/") for name in children if name.startswith(ARCHIVE_PREFIX) and name.endswith("/")]
    backups += [_archive(open_storage(join_place(place, name)), name) for name in archives]
    return sorted((_attributed(backup, backups) for backup in backups), key=lambda backup: -backup.time)


def _snapshot(storage: Storage, children: dict[str, Stored], file: Stored) -> Backup:
    record_name = file.name + RECORD_SUFFIX
    record = read_record(storage, record_name) if record_name in children else None
    backup = _recorded(file.name, record, int(file.changed * 1000))
    return replace(backup, is_incomplete=file.name + INCOMPLETE in children)


def _recorded(name: str, record: Record | None, default_time: int) -> Backup:
    if record is None:
        return Backup(name, default_time, default_time)
    return Backup(
        name,
        record.time,
        record.time,
        record.cluster_id,
        record.revision,
        record.owner,
        has_record=True,
        is_afresh=record.is_afresh,
        is_disputed=record.is_disputed,
        every_seconds=record.every_seconds,
    )


def _archive(storage: Storage, name: str) -> Backup:
    archive = replace(_recorded(name, read_record(storage, ARCHIVE_RECORD), 0), is_archive=True)
    try:
        found = catalogue.read(storage)
    except (NotStored, Damaged, Newer) as error:
        # The archive may have reached any revision, at any time up to its last change.
        changed = max((file.changed for file in storage.list()), default=0.0)
        problem = Damaged(str(error)) if isinstance(error, NotStored) else error
        return replace(archive, time=int(changed * 1000), changed=changed, has_data=bool(changed), problem=problem)
    last, chain = found.last(), found.newest()
    newest_files = map(storage.find, (catalogue.COMPLETE, last.name if last else catalogue.ARCHIVE))
    changed = max((file.changed for file in newest_files if file), default=0.0)
    times = [file.time for files in (found.bases, found.segments) for file in files if file.time]
    complete_index, _, complete_time = found.complete  # Shows the end of an archive that has lost its newest files.
    times += filter(None, (archive.time, complete_time))
    has_data = last is not None or complete_index > 0
    return replace(
        archive,
        time=max(times, default=int(changed * 1000)),
        first_time=min(times, default=0),
        cluster_id=found.cluster_id,
        revision=max(archive.revision, found.highest_revision),
        has_data=has_data,
        is_disputed=chain is not None and chain.base in found.disputed,
        changed=changed,
        problem=Damaged("files are missing (see raftkv archive status)") if found.has_gap() else None,
    )


def _attributed(backup: Backup, backups: list[Backup]) -> Backup:
    """Gives an archive without a record the owner that the records of its cluster ID agree on."""
    if backup.has_record or not backup.cluster_id:
        return backup
    owners = {other.owner for other in backups if other.has_record and other.cluster_id == backup.cluster_id}
    return replace(backup, owner=owners.pop()) if len(owners) == 1 else backup
