"""Opens a log: inspects it, applies the decision table, recovers it, and starts a new generation (D3, D8).

Correctness depends on the order of the steps:

1. The read-only phase takes the locks and reads the manifest, the log buffer's headers and the host's properties. It
   applies the decision table, compares the detected durability level with the required one, and scans the segments and
   the log buffer. A refusal in this phase leaves all files unchanged.
2. Recovery syncs the data that was found, truncates dropped tails, and copies the log buffer's undrained records to
   segments.
3. The next generation is created, and the files of older generations are deleted.
"""

from __future__ import annotations

import contextlib
import dataclasses
import errno
import os
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from raftkv_node._engine import LogCorrupt, LogIndex, Ring, RingImage
from raftkv_node.adr import os_errors
from raftkv_node.adr.decision_table import Action, Observed, Verdict, decide
from raftkv_node.adr.disk_durability import NETWORK_BOOTSTRAP_REASON, is_network
from raftkv_node.adr.disk_log import DiskLog
from raftkv_node.adr.environment import Medium, Probe
from raftkv_node.adr.errors import (
    LOST_RING_ROWS,
    REPLACE,
    DurabilityTooLow,
    Owned,
    Refusal,
    Refused,
    RingDamaged,
    Unusable,
    check_record_format,
)
from raftkv_node.adr.feature_level import LEVEL_FILE
from raftkv_node.adr.files import create_zeroed, is_directory, make_directory, may_retry, sync_file
from raftkv_node.adr.level import Level
from raftkv_node.adr.log import Log
from raftkv_node.adr.loss import LOSS_FILE
from raftkv_node.adr.manifest import (
    MANIFEST_FILE,
    Manifest,
    ManifestInvalid,
    Mode,
    State,
    read_manifest,
    write_manifest,
)
from raftkv_node.adr.open_state import OpenState, Recovered, ScanResult
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.pmem_devices import readable
from raftkv_node.adr.recovered import build_recovered
from raftkv_node.adr.ring_directories import former_directories, inspect_recorded_directory, lock, remove_older
from raftkv_node.adr.ring_file import (
    DAMAGED_SUFFIX,
    HEADER_COPIES,
    RING_SUFFIX,
    RingFile,
    RingHeader,
    find_rings,
    ring_directory,
    ring_files,
)
from raftkv_node.adr.ring_log import RingLog, check_ring_size
from raftkv_node.adr.segments import Generation, Segments, has_segments

SECRET_BYTES = 16
UUID_BYTES = 16
NONCE_BYTES = 16
#: Maximum number of attempts to create a log buffer file without bad blocks.
CREATE_ATTEMPTS = 3
SHARED_PATH_REMEDY = "give each member on a host its own --adr-path"
#: Files that, like the identity files, do not mark a data directory as used: entries that file systems create
#: themselves, and documents that do not imply that log data exists.
_DOCUMENTS = (MANIFEST_FILE, LOSS_FILE, LEVEL_FILE)
_IGNORED_FILES = frozenset({"lost+found", *(name + end for name in _DOCUMENTS for end in ("", ".tmp"))})


def open_log(options: LogOptions) -> tuple[Log, Recovered]:
    """Opens or creates a member's log, and returns it with its recovered contents. Implements `Log.open`."""
    options.check()
    started_at = time.monotonic()
    state = new_open_state(options)
    try:
        scan = scan_log(state)
        if options.adr_path is not None:
            check_ring_size(state.index, options.adr_size_bytes)
        log = _start_log(state, scan)
        recovered = build_recovered(state, scan, log, started_at)
        log.run()
        return log, recovered
    except BaseException as error:
        release_resources(state)
        if isinstance(error, OSError):
            raise Unusable(os_errors.describe_error(os_errors.with_path(options.segment_folder, error))) from error
        raise


def new_open_state(options: LogOptions) -> OpenState:
    segments = Segments(options.files, options.segment_folder, options.identity.member)
    return OpenState(options, LogIndex(), segments, locks=[])


def release_resources(state: OpenState) -> None:
    for fd in state.locks:
        os.close(fd)
    state.segments.close()


@dataclass(frozen=True, slots=True)
class ExaminedLog:
    """The state that a member would find in its log at startup.

    `replayed` is the number of records that were only in the log buffer, and `ring_bytes` is their size.
    """

    manifest: Manifest | None
    verdict: Verdict
    index: LogIndex
    segments: Segments
    end_lsn: int
    replayed: int
    ring_bytes: int
    torn_tail_bytes: int


def examine(options: LogOptions, *, drain_to_disk: bool = False) -> ExaminedLog:
    """Reads a stopped member's entire log, with the same checks and errors as `Log.open`.

    If `drain_to_disk` is true, all records are also copied to segments and the log is marked clean (D9), without
    starting a new generation. The member then no longer needs its log buffer. Otherwise nothing is changed.
    """
    state = new_open_state(options)
    try:
        scan = scan_log(state)
        if drain_to_disk and scan.previous is not None and scan.previous.state == State.DIRTY:
            recover(state, scan)
            mark_clean(state, scan, scan.previous)
    except OSError as error:
        raise Unusable(os_errors.describe_error(os_errors.with_path(options.segment_folder, error))) from error
    finally:
        release_resources(state)
    return ExaminedLog(
        scan.previous,
        scan.verdict,
        state.index,
        state.segments,
        scan.end_lsn,
        scan.replayed,
        len(scan.tail),
        scan.torn_tail_bytes,
    )


# --- read-only phase ---


def scan_log(state: OpenState) -> ScanResult:
    options = state.options
    environment = options.environment
    if not is_directory(options.data_dir):
        raise Unusable(f"the data directory {options.data_dir} does not exist")
    state.locks.append(lock(options.data_dir, "data directory"))
    mode = Mode.DISK if options.adr_path is None else Mode.RING
    directory = own_ring_directory(options)
    if directory is not None and is_directory(directory):
        lock_ring_directory(state, directory)
    manifest: Manifest | str | None
    try:
        manifest = read_manifest(options.data_dir)
    except ManifestInvalid as error:
        manifest = str(error)
    rings = find_rings(directory) if directory is not None else []
    recorded_directory = None
    if isinstance(manifest, Manifest):
        recorded_directory = inspect_recorded_directory(manifest, options.adr_path, environment, state.locks)
    ring_probe = None
    if options.adr_path is not None and is_directory(options.adr_path):
        ring_probe = environment.probe_ring(options.adr_path)
    observed = Observed(
        member=options.identity.member,
        manifest=manifest,
        others=_has_other_data(options),
        rings=rings,
        mode=mode,
        host=environment.host(),
        boot_id=environment.boot_id(),
        file_system=ring_probe.identity if ring_probe is not None else None,
        kind=ring_probe.file_system if ring_probe is not None else "",
        unsafe_shutdowns=ring_probe.unsafe_shutdowns if ring_probe is not None else None,
        begun=options.begun,
        recorded_directory=recorded_directory,
        holds_records=lambda ring: isinstance(manifest, Manifest) and _holds_records(ring, manifest),
    )
    verdict = _apply_decision_table(state, observed)
    previous = manifest if isinstance(manifest, Manifest) else None
    _check_cluster_name(options, previous)
    if mode == Mode.RING and ring_probe is None:
        raise Refused(
            Refusal.ABSENT,
            f"the log buffer directory {options.adr_path} does not exist on {observed.host}: is it mounted?",
        )
    probe = _check_durability(state, ring_probe)
    scan = ScanResult(previous, verdict, probe, later=[])
    _read_log(state, scan)
    known = state.index.configuration
    if known is not None and options.check_configuration is not None:
        options.check_configuration(known[-1])
    return scan


def lock_ring_directory(state: OpenState, directory: Path) -> None:
    """Locks the member's log buffer directory, which is required before any write to it.

    Without the lock, two members that start at the same time would both write there, and neither would accept the
    directory at its next start.
    """
    try:
        state.locks.append(lock(directory, "log buffer"))
    except Owned as error:
        raise Owned(f"{error}, or {SHARED_PATH_REMEDY}") from error
    state.ring_directory_locked = True


def _apply_decision_table(state: OpenState, observed: Observed) -> Verdict:
    """Returns the decision table's verdict, or raises `Refused`.

    If the caller accepts the loss of the log buffer (`accept_loss`), a lost or damaged buffer is abandoned instead, and
    the log continues from the data on disk.
    """
    try:
        verdict = decide(observed)
    except RingDamaged as damaged:  # raised while the log buffer was read to check row 7
        if not state.options.accept_loss:
            raise
        state.abandoned_rings.append(damaged.path)
        return Verdict(0, Action.SWITCH)
    if verdict.refusal is None:
        return verdict
    if not state.options.accept_loss or verdict.row not in LOST_RING_ROWS:
        raise Refused(verdict.refusal, verdict.message, verdict.row, verdict.remedy)
    if verdict.ring is not None:
        state.abandoned_rings.append(verdict.ring.path)
    return Verdict(verdict.row, Action.SWITCH)


def own_ring_directory(options: LogOptions) -> Path | None:
    if options.adr_path is None:
        return None
    return ring_directory(options.adr_path, options.identity.cluster_id, options.identity.number)


def _has_other_data(options: LogOptions) -> bool:
    """Returns whether there is data besides the identity files: segments, or any file that could be a backend."""
    ignored = options.identity_files | _IGNORED_FILES | {name + ".tmp" for name in options.identity_files}
    if has_segments(options.segment_folder):
        return True
    for path in options.data_dir.iterdir():
        if path.name in ignored:
            continue
        if path.is_dir() and not any(path.iterdir()):
            continue
        return True
    return False


def _holds_records(ring: RingFile, manifest: Manifest) -> bool:
    return _load(ring, manifest).holds_any(manifest.generation, manifest.seed)


def _load(ring: RingFile, manifest: Manifest) -> RingImage:
    reason = ring.damage(manifest.ring_size_bytes)
    if reason is not None:
        raise RingDamaged(ring.path, reason)
    return ring.load()


def _check_cluster_name(options: LogOptions, previous: Manifest | None) -> None:
    """Raises `Refused` if the manifest records a different namespace or cluster name.

    A volume that appears in another cluster must not be used until it is adopted under a new cluster ID (M5).
    """
    if previous is None:
        return
    place = (options.identity.namespace, options.identity.cluster_name)
    recorded = (previous.namespace, previous.cluster_name)
    if place != recorded:
        raise Refused(
            Refusal.MISMATCH,
            # Released operators match the start of this text, so it must not change.
            f"the data folder belongs to cluster {'/'.join(recorded)}, not to {'/'.join(place)}",
        )


def _check_durability(state: OpenState, ring_probe: Probe | None) -> Probe:
    """Sets the log's durability level to the weaker of the log buffer's and the disk's level (D12).

    Returns the log buffer's probe, or the disk's in disk mode. Raises `DurabilityTooLow` if the level is below the
    minimum, or if a new cluster would be bootstrapped on a network file system.
    """
    options = state.options
    disk = options.environment.probe_disk(options.data_dir)
    if options.begins_cluster and is_network(disk.file_system):
        raise DurabilityTooLow(
            f"{options.data_dir} is on a network file system ({disk.file_system}): {NETWORK_BOOTSTRAP_REASON}; "
            "give the new cluster a local disk, or a volume that is a block device"
        )
    probe = ring_probe if ring_probe is not None else disk
    places = [(probe, options.adr_path or options.data_dir), (disk, options.data_dir)]
    if (segments := options.drain_dir) is not None:
        existing = next(path for path in (segments, *segments.absolute().parents) if is_directory(path))
        places.append((options.environment.probe_disk(existing), segments))
    weaker, where = min(places, key=lambda place: place[0].level.rank)
    state.level, state.medium, state.bad_sectors = weaker.level, probe.medium, probe.bad_sectors
    if weaker.level.rank < options.minimum_durability.rank:
        reason = f", {weaker.because}" if weaker.because else ""
        raise DurabilityTooLow(
            f"{where} ({weaker.file_system}{reason}) provides durability level {weaker.level}, weaker than the minimum "
            f"{options.minimum_durability}: use more durable storage, or lower --minimum-durability"
        )
    return probe


def _read_log(state: OpenState, scan: ScanResult) -> None:
    """Reads the entire log from the segments and the log buffer, without changing any file.

    Raises `Refused` if the log is corrupt.
    """
    previous, verdict = scan.previous, scan.verdict
    if previous is None:
        state.index.reset(0, 0)
        return
    drained = previous.drained_lsn
    _check_segments(state.options, previous)
    scan.later = state.segments.load(drained, state.index, may_start_at_drained_lsn=previous.mode == Mode.DISK)
    scan.end_lsn = drained
    if verdict.action != Action.RECOVER:
        return
    generation = generation_of(previous)
    if verdict.ring is None:
        scan.end_lsn, scan.torn_tail_bytes = state.segments.scan_tail(scan.later, generation, state.index)
        return
    try:
        _read_ring(state, scan, verdict.ring, generation)
    except RingDamaged as damaged:
        if not state.options.accept_loss:
            raise
        state.abandoned_rings.append(damaged.path)
        _read_without_ring(state, scan)


def _check_segments(options: LogOptions, previous: Manifest) -> None:
    """Raises `Refused` if segments are expected but there are none.

    With a separate segment directory, the reason is "absent" rather than "corrupt", because that directory may not be
    mounted yet.
    """
    is_expected = previous.drained_lsn > 0 or (previous.mode == Mode.DISK and options.begun)
    if not is_expected or has_segments(options.segment_folder):
        return
    if options.drain_dir is None:
        raise Refused(Refusal.CORRUPT, f"the log's segments are missing in {options.segment_folder}", remedy=REPLACE)
    raise Refused(
        Refusal.ABSENT,
        f"the log's segments are not in {options.segment_folder}: mount their volume there, or correct --wal-dir or "
        "--adr-drain-dir, and start again",
        remedy=f"if they are lost, {REPLACE}",
    )


def _read_without_ring(state: OpenState, scan: ScanResult) -> None:
    """Reads the log again from the segments alone, and discards all state that was read from the log buffer."""
    fresh = new_open_state(state.options)
    state.index, state.segments = fresh.index, fresh.segments
    scan.verdict = Verdict(scan.verdict.row, Action.SWITCH)
    scan.tail, scan.replayed, scan.torn_tail_bytes = b"", 0, 0
    _read_log(state, scan)


def generation_of(manifest: Manifest) -> Generation:
    return Generation(manifest.generation, bytes.fromhex(manifest.ring_uuid), bytes.fromhex(manifest.secret))


def _read_ring(state: OpenState, scan: ScanResult, ring: RingFile, generation: Generation) -> None:
    assert scan.previous is not None
    start = scan.previous.drained_lsn
    number, seed = generation.number, generation.seed
    image = _load(ring, scan.previous)
    end, scan.replayed, reason, scan.torn_tail_bytes = image.scan(start, number, seed)
    if reason is not None:
        check_record_format(ring.path, reason)
        raise RingDamaged(ring.path, reason)
    try:
        scan.tail = image.linear(start, end, number, seed)
        # Records that will start a new segment must begin with a preamble, or the next start could not read them.
        begins = not _continues_segment(state, start, generation)
        state.index.absorb(scan.tail, start, number, seed, begins)
    except LogCorrupt as error:
        check_record_format(ring.path, error)
        raise RingDamaged(ring.path, str(error)) from error
    scan.tail_lsn, scan.end_lsn = start, end


def _continues_segment(state: OpenState, lsn: int, generation: Generation) -> bool:
    """Returns whether the records at `lsn` continue the last segment. If not, they must start a new segment."""
    last = state.segments.segment_at(lsn - 1) if lsn else None
    return last is not None and last.generation == generation


# --- recovery and the next generation ---


def _start_log(state: OpenState, scan: ScanResult) -> RingLog | DiskLog:
    """Completes recovery (D3), then starts the next generation (D8). This is the first step that changes the log."""
    set_aside_abandoned_rings(state)
    recover(state, scan)
    disk_log = state.options.adr_path is None
    return start_disk_log(state, scan) if disk_log else start_ring_log(state, scan)


def set_aside_abandoned_rings(state: OpenState) -> None:
    """Renames abandoned log buffers, so that they are kept for inspection but never opened or cleaned up (D10)."""
    for path in state.abandoned_rings:
        state.options.files.rename(path, path.with_name(path.name + DAMAGED_SUFFIX))
        state.options.files.sync_folder(path.parent)


def recover(state: OpenState, scan: ScanResult) -> None:
    """Syncs the recovered data, truncates dropped tails, and copies the log buffer's tail to segments (D3)."""
    options = state.options
    if scan.previous is not None:
        sync_file(options.files, options.data_dir / MANIFEST_FILE)
        options.files.sync_folder(options.data_dir)
    make_directory(options.files, options.segment_folder)
    if scan.previous is not None and options.committed_index is not None:
        _free_space(state, scan, scan.previous.drained_lsn, options.committed_index)
    state.segments.settle(scan.later, scan.previous.drained_lsn if scan.previous is not None else 0)
    if scan.tail:
        _replay(state, scan)


def _free_space(state: OpenState, scan: ScanResult, proven_lsn: int, committed_index: Callable[[], int]) -> None:
    """Deletes old segments if the disk has too little free space for recovery (D14).

    Only segments that are kept for lagging members are deleted, and no more than necessary. The manifest must already
    be synced, so that a power loss cannot bring back an older manifest that depends on these segments.
    """
    options, segments = state.options, state.segments
    needed = len(scan.tail) + max(0, segments.end_lsn - proven_lsn) + options.spare_bytes
    if options.files.free_bytes(options.segment_folder) >= needed:
        return
    committed = committed_index()
    while committed and options.files.free_bytes(options.segment_folder) < needed:
        if not segments.release(committed + 1, state.index, proven_lsn=proven_lsn, max_segments=1):
            return


def mark_clean(state: OpenState, scan: ScanResult, previous: Manifest) -> None:
    """Marks a log that is not open as clean (D9). All its records must already be in synced segments.

    The writes follow the same order as in a drain (D6), and the manifest is marked clean last.
    """
    files, data_dir = state.options.files, state.options.data_dir
    drained = previous.replace(drained_lsn=scan.end_lsn)
    observed = scan.verdict.ring
    if observed is not None:
        write_manifest(files, data_dir, drained)
        use_manifest(state, drained)
        header = dataclasses.replace(
            observed.header, sequence=observed.header.sequence + 1, reclaimed_lsn=scan.end_lsn, clean=True
        )
        ring = map_ring(state, scan, observed.path, observed.header.size_bytes)
        try:
            ring.store_header(header.sequence % HEADER_COPIES, header.encode())
        finally:
            ring.close()
    write_manifest(files, data_dir, drained.replace(state=State.CLEAN))


def _replay(state: OpenState, scan: ScanResult) -> None:
    """Copies the log buffer's undrained records to segments and syncs them.

    No fence is needed, because the bytes that were read are copied whether or not their writer fenced them.
    """
    assert scan.previous is not None
    generation = generation_of(scan.previous)
    segments = state.segments
    if _continues_segment(state, scan.tail_lsn, generation):
        segments.reopen()
    else:
        segments.start(generation, scan.tail_lsn)
    segments.write(scan.tail, scan.tail_lsn, state.index.last[0])
    segments.sync(scan.end_lsn)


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
        ring_size_bytes=options.adr_size_bytes // 64 * 64 if mode == Mode.RING else 0,
        secret=secrets.token_bytes(SECRET_BYTES).hex(),
        drained_lsn=scan.end_lsn,
        level=state.level,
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


def start_ring_log(state: OpenState, scan: ScanResult) -> RingLog:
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
    ring = map_ring(state, scan, path, state.manifest.ring_size_bytes)
    header = _header(state)
    ring.store_header(0, header.encode())
    header = _header(state, sequence=1)
    ring.store_header(1, header.encode())
    # The unsafe shutdown count and the in-use header must reach the persistent media before the first record.
    options.environment.deep_flush(directory)
    state.manifest = state.manifest.replace(state=State.DIRTY)
    write_manifest(files, options.data_dir, state.manifest)
    log = RingLog(state, ring, header, path)
    log.begin()
    _remove_older_rings(state, log, path)
    return log


def _remove_older_rings(state: OpenState, log: RingLog | DiskLog, current: Path | None) -> None:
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
    status = os.statvfs(directory)
    others = len(list(directory.parent.parent.glob(f"*/*/*{RING_SUFFIX}")))
    damaged_count = len(list(directory.parent.parent.glob(f"*/*/*{DAMAGED_SUFFIX}")))
    first = f"move the {damaged_count} damaged log buffers (*{DAMAGED_SUFFIX}) elsewhere, " if damaged_count else ""
    return (
        f"a log buffer of {size_bytes} bytes does not fit into {directory.parent.parent} "
        f"({status.f_bavail * status.f_frsize} bytes are free, {others} log buffers are there): {first}free some "
        "space, lower --adr-size, or choose another --adr-path"
    )


def map_ring(state: OpenState, scan: ScanResult, path: Path, size_bytes: int) -> Ring:
    generation = state.generation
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
