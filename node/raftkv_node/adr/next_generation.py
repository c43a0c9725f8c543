"""Starts the next generation of a recovered log: its manifest and its log buffer (D8, step 3 in `startup`)."""

from __future__ import annotations

import contextlib
import errno
import secrets
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from raftkv_node._engine import Ring
from raftkv_node.adr.disk_log import DiskLog
from raftkv_node.adr.environment import Medium
from raftkv_node.adr.errors import (
    DurabilityTooLow,
    Owned,
    Unusable,
)
from raftkv_node.adr.files import create_zeroed, make_directory, may_retry
from raftkv_node.adr.free_space import usage_of
from raftkv_node.adr.level import Level
from raftkv_node.adr.local_disk_log import LocalDiskLog
from raftkv_node.adr.local_disk_ring import LocalDiskRing
from raftkv_node.adr.log import Log
from raftkv_node.adr.manifest import (
    Manifest,
    Mode,
    State,
    write_manifest,
)
from raftkv_node.adr.open_state import OpenState, ScanResult
from raftkv_node.adr.pmem_devices import readable
from raftkv_node.adr.ring_directories import former_directories, remove_older
from raftkv_node.adr.ring_file import (
    DAMAGED_SUFFIX,
    RING_SUFFIX,
    RingHeader,
    ring_files,
)
from raftkv_node.adr.ring_log import RingLog, ring_size_bytes
from raftkv_node.adr.scan import (
    SHARED_PATH_REMEDY,
    generation_of,
    lock_ring_directory,
    own_ring_directory,
)

SECRET_BYTES = 16
UUID_BYTES = 16
NONCE_BYTES = 16
#: Maximum number of attempts to create a log buffer file without bad blocks.
CREATE_ATTEMPTS = 3


def _next_manifest(state: OpenState, scan: ScanResult, mode: Mode) -> Manifest:
    options, identity = state.options, state.options.identity
    uuid = secrets.token_bytes(UUID_BYTES)
    environment = options.environment
    return Manifest(
        state=State.PREPARED,
        mode=mode,
        generation=(scan.previous.generation if scan.previous is not None else 0) + 1,
        ring_uuid=uuid.hex(),
        ring_file=uuid.hex() + RING_SUFFIX if mode == Mode.RING else "",
        ring_size_bytes=ring_size_bytes(options) if mode == Mode.RING else 0,
        secret=secrets.token_bytes(SECRET_BYTES).hex(),
        drained_lsn=scan.end_lsn,
        level=state.accepted_level,
        host=environment.host(),
        boot_id=environment.boot_id(),
        file_system=scan.probe.identity,
        unsafe_shutdowns=scan.probe.unsafe_shutdowns,
        cluster_id=f"{identity.cluster_id:016x}",
        member_id=f"{identity.member_id:016x}",
        number=identity.number,
        disk_uuid=identity.disk_uuid.hex(),
        nonce=secrets.token_bytes(NONCE_BYTES).hex(),
        namespace=identity.namespace,
        cluster_name=identity.cluster_name,
        adr_path=str(options.adr_path.absolute()) if options.adr_path is not None else "",
        old_places=former_directories(scan.previous, options.adr_path),
        local_disk=options.on_local_disk,
    )


def use_manifest(state: OpenState, manifest: Manifest) -> None:
    state.manifest = manifest
    state.generation = generation_of(manifest)


def start_disk_log(state: OpenState, scan: ScanResult) -> DiskLog:
    options = state.options
    # Disk mode has no log buffer to prepare, so the manifest is written as `dirty` before the first records.
    manifest = _next_manifest(state, scan, Mode.DISK).replace(state=State.DIRTY)
    write_manifest(options.files, options.data_dir, manifest)
    use_manifest(state, manifest)
    log = DiskLog(state, scan.end_lsn)
    log.begin()
    _remove_older_rings(state, log, None)
    return log


def start_ring_log(state: OpenState, scan: ScanResult) -> RingLog | LocalDiskLog:
    options = state.options
    files = options.files
    directory = own_ring_directory(options)
    assert directory is not None
    make_directory(files, directory.parent)
    make_directory(files, directory)
    if not state.ring_directory_locked:
        lock_ring_directory(state, directory)
        if ring_files(directory):  # the directory did not exist during the read-only phase
            raise Owned(f"another member has just created its log buffer in {directory}: {SHARED_PATH_REMEDY}")
    path = _prepare(state, scan, directory)
    ring = open_ring(state, scan, path, state.manifest.ring_size_bytes)
    try:
        header = _header(state)
        ring.store_header(0, header.encode())
        header = _header(state, sequence=1)
        ring.store_header(1, header.encode())
        # The unsafe shutdown count and the in-use header must reach the persistent media before the first record.
        options.environment.deep_flush(directory)
        state.manifest = state.manifest.replace(state=State.DIRTY)
        write_manifest(files, options.data_dir, state.manifest)
        log: RingLog | LocalDiskLog
        if isinstance(ring, LocalDiskRing):
            log = LocalDiskLog(state, ring, header, path)
        else:
            log = RingLog(state, ring, header, path)
        log.create_ring = partial(_create_ring_again, state, scan, path)
        log.begin()
        _remove_older_rings(state, log, path)
    except BaseException:
        ring.close()
        raise
    return log


def _create_ring_again(state: OpenState, scan: ScanResult, path: Path, lsn: int) -> Any:
    """Replaces the drained log buffer of the current generation with an empty one of the same kind (D32)."""
    files, size_bytes = state.options.files, state.manifest.ring_size_bytes
    if path.exists():
        files.unlink(path)
    create_zeroed(files, path, size_bytes)
    if not _is_free_of_bad_blocks(state, scan, path):
        raise Unusable(f"the new log buffer {path} has bad blocks")
    return open_ring(state, replace(scan, end_lsn=lsn), path, size_bytes)


def _remove_older_rings(state: OpenState, log: Log, current: Path | None) -> None:
    """Deletes the log buffers of older generations, once the new generation is in use (D8).

    Directories that cannot be reached stay listed in the manifest.
    """
    left = remove_older(state.options.files, state.manifest, current, state.options.environment)
    log.left_places(left)


def _prepare(state: OpenState, scan: ScanResult, directory: Path) -> Path:
    """Creates the new log buffer file, writes the manifest as `prepared`, and returns the file's path.

    Normally the file is created first. If there is no space for two log buffers, the manifest is written first, and the
    old buffer is deleted to free space. That is safe because the entire log is already on disk. A crash in between
    leaves a `prepared` manifest without its log buffer, which row 8 of the decision table handles. If the old buffer is
    in another directory, deleting it would not help, so nothing is changed.
    """
    files, data_dir = state.options.files, state.options.data_dir
    use_manifest(state, _next_manifest(state, scan, Mode.RING))
    size_bytes = state.manifest.ring_size_bytes
    try:
        try:
            path = _create_ring(state, scan, directory)
        except OSError as error:
            if not may_retry(error) or not ring_files(directory):
                raise
            write_manifest(files, data_dir, state.manifest)
            remove_older(files, state.manifest, directory / state.manifest.ring_file, state.options.environment)
            path = _create_ring(state, scan, directory)
    except OSError as error:
        if may_retry(error):
            raise Unusable(_no_space_message(directory, size_bytes)) from error
        raise
    write_manifest(files, data_dir, state.manifest)
    return path


def _create_ring(state: OpenState, scan: ScanResult, directory: Path) -> Path:
    """Creates a zero-filled log buffer file without bad blocks, and sets its name in the pending manifest.

    A file with bad blocks is kept until the last attempt is over, so that the next file is not allocated the same
    blocks.
    """
    files, bad = state.options.files, []
    try:
        for _ in range(CREATE_ATTEMPTS):
            path = directory / state.manifest.ring_file
            try:
                create_zeroed(files, path, state.manifest.ring_size_bytes)
            except OSError as error:
                if error.errno != errno.EIO:
                    raise
            else:
                if _is_free_of_bad_blocks(state, scan, path):
                    return path
                bad.append(path)
            uuid = secrets.token_bytes(UUID_BYTES).hex()
            use_manifest(state, state.manifest.replace(ring_uuid=uuid, ring_file=uuid + RING_SUFFIX))
        raise Unusable(
            f"every attempt to create the log buffer in {directory} hit bad blocks ({scan.probe.bad_sectors} sectors "
            "are known to be bad): repair the memory (ndctl clear-errors), or choose another --adr-path"
        )
    finally:
        for path in bad:
            with contextlib.suppress(OSError):
                files.unlink(path)


def _is_free_of_bad_blocks(state: OpenState, scan: ScanResult, path: Path) -> bool:
    """Returns whether the new file has no known bad blocks and can be read.

    Reading bad memory through a mapping would raise a signal.
    """
    environment = state.options.environment
    bad = environment.bad_blocks(path.parent)
    if bad.sectors and bad.overlap_sectors(environment.extents(path)):
        return False
    # If the file's extents are unknown, the read test alone decides.
    return scan.probe.medium != Medium.PMEM or readable(path)


def _no_space_message(directory: Path, size_bytes: int) -> str:
    others = len(list(directory.parent.parent.glob(f"*/*/*{RING_SUFFIX}")))
    damaged_count = len(list(directory.parent.parent.glob(f"*/*/*{DAMAGED_SUFFIX}")))
    first = f"move the {damaged_count} damaged log buffers (*{DAMAGED_SUFFIX}) elsewhere, " if damaged_count else ""
    return (
        f"a log buffer of {size_bytes} bytes does not fit into {directory.parent.parent} "
        f"({usage_of(directory).free_bytes} bytes are free, {others} log buffers are there): {first}free some "
        "space, lower --adr-size, or choose another --adr-path"
    )


def open_ring(state: OpenState, scan: ScanResult, path: Path, size_bytes: int) -> Ring | LocalDiskRing:
    """Opens the log buffer of `state.manifest` for writing."""
    generation = state.generation
    if state.manifest.local_disk:
        return LocalDiskRing(state.options.files, path, size_bytes, generation, scan.end_lsn)
    ring = Ring(
        str(path),
        size_bytes,
        generation.number,
        generation.seed,
        scan.end_lsn,
        "none" if scan.probe.flush == "none" else None,
    )
    if scan.probe.map_sync and not ring.map_sync and state.level != Level.PROCESS:
        ring.close()
        raise DurabilityTooLow(
            f"{path} cannot be mapped with MAP_SYNC, although a test file in the same directory could"
        )
    return ring


def _header(state: OpenState, sequence: int = 0) -> RingHeader:
    manifest, identity = state.manifest, state.options.identity
    return RingHeader(
        sequence=sequence,
        cluster_id=identity.cluster_id,
        member_id=identity.member_id,
        number=identity.number,
        uuid=state.generation.ring_uuid,
        disk_uuid=identity.disk_uuid,
        size_bytes=manifest.ring_size_bytes,
        generation=manifest.generation,
        start_lsn=manifest.drained_lsn,
        reclaimed_lsn=manifest.drained_lsn,
        unsafe_shutdowns=manifest.unsafe_shutdowns,
        clean=False,
        level=manifest.level,
        boot_id=manifest.boot_id,
        host=manifest.host,
        file_system=manifest.file_system,
    )
