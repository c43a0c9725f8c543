"""Opens the snapshot or the archived state at a location, for every command that reads a backup."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raftkv_node.backup.archive import catalogue
from raftkv_node.backup.archive.archiver import is_archive
from raftkv_node.backup.archive.packed_storage import PackedStorage
from raftkv_node.backup.archive.replay import PastState, Point, restored
from raftkv_node.backup.etcd_file import SnapshotFile
from raftkv_node.backup.keys import KeyFile
from raftkv_node.backup.packing import unpacked
from raftkv_node.backup.save import warn_if_disputed, warn_if_incomplete
from raftkv_node.backup.storage import Storage, downloaded, is_remote, local_path, open_storage
from raftkv_node.config import ConfigError

_ETCD_DATA_DIR = (
    "{} is part of an etcd data directory, whose newest writes may be only in the WAL. Start etcd on "
    "that directory and run `etcdctl snapshot save`"
)


def _open_snapshot(path: Path, skip_hash_check: bool) -> SnapshotFile:
    """Opens a snapshot file. Raises `ConfigError` if `path` is a directory.

    The `db` file in an etcd data directory is rejected too, unless `skip_hash_check` is set, because its newest writes
    may be only in the WAL.
    """
    if path.is_dir():
        if any((path / db).exists() for db in ("member/snap/db", "snap/db", "db")):
            raise ConfigError(_ETCD_DATA_DIR.format(path))
        raise ConfigError(f"{path} is a directory, not a snapshot file or an archive")
    if not skip_hash_check and path.name == "db" and path.absolute().parent.with_name("wal").is_dir():
        raise ConfigError(_ETCD_DATA_DIR.format(path))
    return SnapshotFile(path, has_digest=not skip_hash_check)


def open_archive(place: str, keys: KeyFile | None) -> Storage:
    """Returns the storage of an archive, which decrypts its files if necessary."""
    return PackedStorage(open_storage(place), keys)


def holds_archive(place: str) -> bool:
    """Returns whether the location is an archive."""
    return (is_remote(place) or local_path(place).is_dir()) and is_archive(open_storage(place))


@contextmanager
def open_source(
    place: str, point: Point, keys: KeyFile | None, skip_hash_check: bool = False
) -> Iterator[SnapshotFile | PastState]:
    """Yields the snapshot or the archived state at `point`. Temporary files are deleted on exit."""
    if holds_archive(place):
        storage = open_archive(place, keys)
        found = catalogue.read(storage)
        with restored(storage, point, found=found) as state:
            last = found.last()
            if point == Point() and last is not None and last.index > state.index:
                print(f"warning: revisions after {state.revision} are lost, because files are missing", file=sys.stderr)
            warn_if_disputed(state.is_disputed)
            yield state
        return
    if point != Point():
        raise ConfigError(f"{place} is not an archive, which --to-revision and --to-time require")
    with downloaded(place) as stored, unpacked(stored, keys) as path:
        opened = _open_snapshot(path, skip_hash_check)
        warn_if_incomplete(place)
        warn_if_disputed(opened.is_disputed)
        yield opened
