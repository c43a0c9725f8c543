"""Tracks a member's current and former log buffer directories, so that the buffer can be relocated (D8).

The manifest records the directory of the current generation's log buffer, and former directories that could not be
cleaned up yet. A member that is started with a different directory also checks the recorded one. After a crash, the log
is recovered from there before the next generation starts in the new directory.

A directory counts as the recorded one only on the recorded host and file system. The same path on another host is a
different location, even if both hosts share the storage behind it. A member that moved without its log buffer therefore
refuses to start with the reason "absent" (D10).

Old files are deleted only after the new generation is in use (`dirty`), and only if they certainly belong to this
member.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from pathlib import Path

from raftkv_node.adr.decision_table import RingDirectoryState
from raftkv_node.adr.environment import Environment, same_file_system
from raftkv_node.adr.errors import Newer, Owned, Refusal, Refused
from raftkv_node.adr.files import Files, is_directory
from raftkv_node.adr.manifest import MANIFEST_FILE, Manifest, ManifestInvalid, State, read_manifest
from raftkv_node.adr.os_errors import is_repairable
from raftkv_node.adr.ring_file import (
    KEEP_FILE,
    REMOVED_FILE,
    RingFile,
    find_rings,
    is_blank,
    ring_directory,
    ring_files,
)
from raftkv_node.adr.segments import wipe_segments

#: Maximum number of former directories in the manifest. The oldest is dropped first, and its files are never cleaned
#: up.
MAX_FORMER_DIRECTORIES = 4

RingDirectory = tuple[str, str]
"""A directory on persistent memory, and the identity of its file system."""


def lock(directory: Path, what: str) -> int:
    """Takes an exclusive lock on a directory (D11), and returns the file descriptor that holds it.

    Closing the descriptor or exiting releases the lock. Raises `Owned` if the directory is already locked.
    """
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        os.close(fd)
        raise Owned(f"another process uses the {what} {directory}: stop it first") from error
    return fd


def inspect_recorded_directory(
    manifest: Manifest, configured: Path | None, environment: Environment, locks: list[int]
) -> RingDirectoryState | None:
    """Locks and inspects the log buffer directory recorded in the manifest, if it differs from `configured`.

    The lock is appended to `locks`. Returns None if the directory is the given one, is missing, or is not on the
    recorded host and file system. If the directory may hold undrained records, raises `Owned` when another process uses
    it, and OSError when it cannot be accessed.
    """
    path = Path(manifest.adr_path)
    if not manifest.adr_path or _same(path, configured) or manifest.host != environment.host():
        return None
    directory = ring_directory(path, int(manifest.cluster_id, 16), manifest.number)
    try:
        if not is_directory(directory):
            return None
        found = environment.whereabouts(path)
        if not same_file_system(manifest.file_system, found.file_system, found.kind):
            return None
        locks.append(lock(directory, "former log buffer"))
    except Owned:
        if manifest.state == State.DIRTY:
            raise
        return None
    except OSError as error:
        if manifest.state == State.DIRTY and is_repairable(error):
            raise
        return None
    flags = environment.media.failure_flags(path)
    return RingDirectoryState(found.file_system, found.unsafe_shutdowns, find_rings(directory), found.kind, flags)


def _is_on_recorded_file_system(place: RingDirectory, environment: Environment) -> bool:
    """Returns whether the directory is on its recorded file system. Raises OSError if it does not exist."""
    path, file_system = place
    found = environment.whereabouts(Path(path))
    return same_file_system(file_system, found.file_system, found.kind)


def _same(path: Path, other: Path | None) -> bool:
    if other is None:
        return False
    try:
        return path.samefile(other)
    except OSError:
        return path == other


def former_directories(manifest: Manifest | None, configured: Path | None) -> tuple[RingDirectory, ...]:
    """Returns the directories, other than `configured`, that may hold log buffers up to the manifest's generation."""
    if manifest is None:
        return ()
    places = [*manifest.old_places, (manifest.adr_path, manifest.file_system)]
    left = [place for place in places if place[0] and not _same(Path(place[0]), configured)]
    return tuple(dict.fromkeys(left))[-MAX_FORMER_DIRECTORIES:]


def remove_older(
    files: Files, manifest: Manifest, current: Path | None, environment: Environment
) -> tuple[RingDirectory, ...]:
    """Deletes this member's log buffers of older generations, and buffer files that were never initialized.

    Both the directory of `current` and the former directories are cleaned up. Other files are left in place. Returns
    the former directories that could not be checked.
    """
    if current is not None:
        _remove_in(files, manifest, current.parent, current)
    left = []
    for place in manifest.old_places:
        directory = ring_directory(Path(place[0]), int(manifest.cluster_id, 16), manifest.number)
        try:
            if not _is_on_recorded_file_system(place, environment):
                left.append(place)
            elif directory.is_dir():
                _clean_directory(files, manifest, directory)
        except (OSError, Owned, Newer):
            left.append(place)
    return tuple(left)


def _clean_directory(files: Files, manifest: Manifest, directory: Path) -> None:
    """Deletes this member's log buffers from a former directory, and then the directories that became empty."""
    held: list[int] = []
    with contextlib.suppress(Owned):  # this process already took the lock while opening the log
        held.append(lock(directory, "former log buffer"))
    try:
        _remove_in(files, manifest, directory, None)
        _remove_directory(files, directory)
    finally:
        for fd in held:
            os.close(fd)


def _remove_directory(files: Files, directory: Path) -> None:
    """Removes a member's directory if it holds at most marker files, and then its cluster's directory if empty."""
    with contextlib.suppress(OSError):
        left = list(directory.iterdir())
        for marker in left if all(path.name in (KEEP_FILE, REMOVED_FILE) for path in left) else ():
            files.unlink(marker)
        directory.rmdir()
        directory.parent.rmdir()


def _remove_in(files: Files, manifest: Manifest, directory: Path, current: Path | None) -> None:
    older = {ring.path for ring in find_rings(directory) if _is_older(ring, manifest)}
    removed = False
    for path in ring_files(directory):
        if path != current and (path in older or is_blank(path)):
            with contextlib.suppress(FileNotFoundError):
                files.unlink(path)
                removed = True
    if removed:
        files.sync_folder(directory)


def _is_older(ring: RingFile, manifest: Manifest) -> bool:
    header = ring.header
    owner = (f"{header.cluster_id:016x}", f"{header.member_id:016x}", header.disk_uuid.hex())
    return owner == (manifest.cluster_id, manifest.member_id, manifest.disk_uuid) and (
        header.generation < manifest.generation
    )


def leave_rings(files: Files, adr_path: Path, member: tuple[int, int]) -> None:
    """Deletes a member's log buffers under `adr_path`. Buffers that were renamed as damaged are kept.

    `member` is the cluster ID and the member number.
    """
    directory = ring_directory(adr_path, *member)
    for path in ring_files(directory):
        files.unlink(path)
    _remove_directory(files, directory)


def wipe(
    files: Files,
    data_dir: Path,
    segment_folder: Path,
    adr_path: Path | None,
    member: tuple[int, int],
    environment: Environment,
) -> None:
    """Deletes a member's log: the log buffers in all known directories, the segments, and finally the manifest.

    It can be run again after an interruption. `member` is the cluster ID and the member number. Raises `Refused`
    (mismatch) if a log buffer belongs to another cluster. Raises `Newer` if a newer release wrote the manifest or a log
    buffer, because only that release knows what else must be deleted.
    """
    cluster_id, number = member
    try:
        manifest = read_manifest(data_dir)
    except ManifestInvalid:
        manifest = None
    directories = [] if adr_path is None else [ring_directory(adr_path, cluster_id, number)]
    for place in former_directories(manifest, adr_path):
        with contextlib.suppress(OSError):
            if _is_on_recorded_file_system(place, environment):
                directories.append(ring_directory(Path(place[0]), cluster_id, number))
    wipe_rings(files, directories, cluster_id)
    wipe_segments(files, segment_folder)
    with contextlib.suppress(FileNotFoundError):
        files.unlink(data_dir / MANIFEST_FILE)
    files.sync_folder(data_dir)


def wipe_rings(files: Files, directories: list[Path], cluster_id: int) -> None:
    """Deletes a member's log buffers and their `directories`. Raises the same errors as `wipe`."""
    for directory in directories:
        for ring in find_rings(directory):
            if ring.header.cluster_id != cluster_id:
                raise Refused(
                    Refusal.MISMATCH, f"the log buffer {ring.path} belongs to cluster {ring.header.cluster_id:016x}", 1
                )
    for directory in directories:
        paths = ring_files(directory)
        for ring_path in paths:
            with contextlib.suppress(FileNotFoundError):
                files.unlink(ring_path)
        if paths:
            files.sync_folder(directory)
        _remove_directory(files, directory)
