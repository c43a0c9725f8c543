"""Opens the snapshot or the archived state at a location, for every command that reads a backup."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum
from pathlib import Path

from raftkv_node.backup.archive import catalogue
from raftkv_node.backup.archive.archiver import is_archive
from raftkv_node.backup.archive.packed_storage import PackedStorage
from raftkv_node.backup.archive.replay import PastState, Point, restored
from raftkv_node.backup.archive.segments import Damaged
from raftkv_node.backup.etcd_file import SnapshotFile
from raftkv_node.backup.keys import KeyFile
from raftkv_node.backup.packing import unpacked
from raftkv_node.backup.storage.locations import downloaded, is_remote, local_path, open_storage
from raftkv_node.backup.storage.storage import Storage
from raftkv_node.backup.stored import warn_if_disputed, warn_if_incomplete
from raftkv_node.config.errors import ConfigError
from raftkv_node.util.usage import print_error

_ETCD_DATA_DIR = (
    "{} is part of an etcd data directory, whose newest writes may be only in the WAL. Start etcd on "
    "that directory and run `etcdctl snapshot save`"
)
_GAP = (
    "{place} lacks its newest state, because files of its log are missing after revision {revision}. To continue "
    "without the later writes, request that revision. For a restore, set --to-revision={revision}, or "
    "revision: {revision} in the manifest"
)


class Digest(Enum):
    """How a reader treats a snapshot's digest. The value is `SnapshotFile`'s `has_digest`.

    A copy of etcd's `member/snap/db` has no digest. As with etcdutl, only a restore requires a flag for such a file.
    """

    REQUIRED = True
    OPTIONAL = None
    SKIPPED = False


@contextmanager
def open_snapshot(place: str, stored: Path, keys: KeyFile | None, digest: Digest) -> Iterator[SnapshotFile]:
    """Opens `stored`, the local file of `place`, and prints its warnings. Raises `ConfigError` if it is not a file."""
    if stored.is_dir():
        if any((stored / db).exists() for db in ("member/snap/db", "snap/db", "db")):
            raise ConfigError(_ETCD_DATA_DIR.format(stored))
        raise ConfigError(
            f"{stored} is a directory, not a snapshot file or an archive. `raftkv snapshot list` shows its backups"
        )
    if stored.exists() and not stored.is_file():
        raise ConfigError(f"{stored} is a pipe or a device; copy the snapshot to a file")
    if digest is Digest.REQUIRED and stored.name == "db" and stored.absolute().parent.with_name("wal").is_dir():
        raise ConfigError(_ETCD_DATA_DIR.format(stored))
    with unpacked(stored, keys) as path:
        opened = SnapshotFile(path, has_digest=digest.value)
        if digest is Digest.OPTIONAL and not opened.has_digest:
            print_error(f"warning: {place} has no digest. A copy of etcd's db file may lack the newest writes")
        warn_if_incomplete(place)
        warn_if_disputed(opened.is_disputed)
        yield opened


def open_archive(place: str, keys: KeyFile | None) -> Storage:
    """Returns the storage of an archive, which decrypts its files if necessary."""
    return PackedStorage(open_storage(place), keys)


def holds_archive(place: str) -> bool:
    """Returns whether the location is an archive."""
    return (is_remote(place) or local_path(place).is_dir()) and is_archive(open_storage(place))


@contextmanager
def open_source(
    place: str, point: Point, keys: KeyFile | None, digest: Digest = Digest.REQUIRED
) -> Iterator[SnapshotFile | PastState]:
    """Yields the snapshot or the archived state at `point`. Temporary files are deleted on exit."""
    if holds_archive(place):
        storage = open_archive(place, keys)
        found = catalogue.read(storage)
        with restored(storage, point, found=found) as state:
            if point == Point() and state.index < found.reached_index:
                raise Damaged(_GAP.format(place=storage.place, revision=state.revision))
            warn_if_disputed(state.is_disputed)
            yield state
        return
    if point != Point():
        raise ConfigError(f"{place} is not an archive, which --to-revision and --to-time require")
    with downloaded(place) as stored, open_snapshot(place, stored, keys, digest) as opened:
        yield opened
