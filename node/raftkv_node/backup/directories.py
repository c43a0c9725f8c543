"""Opens the newest state in a cluster's directory, and finds the highest revision that a directory shows."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from time import time

from raftkv_node.backup.storage.locations import is_remote, join_place, local_path, open_storage, split_file
from raftkv_node.backup.storage.storage import Denied
from raftkv_node.config.errors import ConfigError
from raftkv_node.store.errors import StoreCorrupt
from raftkv_node.util.usage import print_error

from . import inventory
from .archive import catalogue
from .archive.replay import PastState, Point
from .archive.segments import Damaged, Newer
from .errors import SnapshotFileError
from .etcd_file import SnapshotFile
from .keys import KeyFile, WrongKey
from .newest import NothingToRestore, choose, choose_for_copy, unreadable
from .owners import Owner
from .packing import Undecodable
from .sources import Digest, holds_archive, open_source
from .stored import SUFFIXES

_ARCHIVE_NAME = re.compile(rf"{inventory.ARCHIVE_PREFIX}-[0-9a-f]{{16}}")


def _split(place: str) -> tuple[str, str]:
    """Returns the parent and the last name of a location. Both are empty for the root of a bucket or a volume."""
    path, mark, query = place.partition("?") if is_remote(place) else (str(local_path(place).absolute()), "", "")
    path = path.rstrip("/")
    return split_file(path + mark + query) if "/" in path.removeprefix("s3://") else ("", "")


def is_directory(place: str) -> bool:
    """Returns whether a location is a directory of backups, which need not exist.

    A missing location with the name of a snapshot or an archive is none, so that it never counts as empty.
    """
    parent, name = _split(place)
    if name.endswith(SUFFIXES) or _ARCHIVE_NAME.fullmatch(name) or holds_archive(place):
        return False
    if not is_remote(place):
        return local_path(place).is_dir() or not local_path(place).exists()
    # A policy that is limited to the directory's prefix denies a lookup of the directory's own name.
    return not name or any(open_storage(place).children()) or not _is_object(parent, name)


def _is_object(parent: str, name: str) -> bool:
    try:
        return open_storage(parent).find(name) is not None
    except Denied:
        return False


@contextmanager
def open_newest(
    place: str, owner: Owner, target: Owner | None, keys: KeyFile | None, digest: Digest
) -> Iterator[tuple[SnapshotFile | PastState, int]]:
    """Yields the owner's newest state in a directory, and the highest revision there. See `choose` for errors.

    `target` is the cluster that receives the state.
    """
    backups, shown = inventory.read(place), open_storage(place).place
    try:
        is_copy = target != owner
        chosen = choose_for_copy(shown, backups, owner, target) if is_copy else choose(shown, backups, owner, time())
    except NothingToRestore:
        _reject_wrong_level(place, owner)
        raise
    print_error(f"the newest state of the cluster {owner} is in {shown}/{chosen.name}")
    try:
        with open_source(join_place(place, chosen.name), Point(), keys, digest) as source:
            # A snapshot with a higher revision has replaced the file that the record describes.
            if source.revision < chosen.revision or (source.revision > chosen.revision and not chosen.is_archive):
                raise Damaged(f"it ends at revision {source.revision} instead of {chosen.revision}")
            yield source, _highest_revision(backups)
    except (SnapshotFileError, Damaged, Undecodable, Newer, WrongKey, StoreCorrupt) as error:
        raise unreadable(shown, chosen, backups, owner, error) from error


def _reject_wrong_level(place: str, owner: Owner) -> None:
    """Raises `ConfigError` if a directory without backups is evidently not the one that the user meant."""
    storage = open_storage(place)
    names = {child.name for child in storage.children()}
    if f"{owner.cluster_name}/" in names:
        raise ConfigError(f"{storage.place} is above the cluster's directory. Append /{owner.cluster_name} to the path")
    if names & {catalogue.BASES, catalogue.SEGMENTS}:
        raise ConfigError(f"{storage.place} is an archive that lacks {catalogue.ARCHIVE}. Name another backup")
    _, name = _split(place)
    if name.startswith(f"{inventory.ARCHIVE_PREFIX}-") and name != owner.cluster_name:
        raise ConfigError(f"{storage.place} is not an archive. Copy the archive's name from raftkv snapshot list")


def highest_revision_beside(place: str) -> int:
    """Returns the highest revision in the directory that holds a named snapshot or archive, or 0 for a directory."""
    parent, _ = _split(place)
    if not parent or is_directory(place):
        return 0
    try:
        return _highest_revision(inventory.read(parent))
    except Denied as error:  # Credentials for a restore may be limited to the one backup.
        print_error(f"warning: revisions of an earlier restore may repeat, because other backups are unknown: {error}")
        return 0


def _highest_revision(backups: Sequence[inventory.Backup]) -> int:
    return max((backup.revision for backup in backups), default=0)
