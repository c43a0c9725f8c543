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
from raftkv_node.adr.decision_table import Action, Seen, Verdict, decide
from raftkv_node.adr.disk_durability import NO_PLACE_TO_BEGIN, is_network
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
    check_known,
)
from raftkv_node.adr.feature_level import LEVEL_FILE
from raftkv_node.adr.files import create_zeroed, is_folder, make_folder, may_retry, sync_file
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
from raftkv_node.adr.open_state import Findings, Opened, Recovered
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.pmem_devices import readable
from raftkv_node.adr.recovered import recovered_of
from raftkv_node.adr.ring_directories import lock, places_left, recorded_place, remove_older
from raftkv_node.adr.ring_file import (
    DAMAGED_SUFFIX,
    HEADER_COPIES,
    RING_SUFFIX,
    RingHeader,
    RingSeen,
    find_rings,
    ring_files,
    ring_folder,
)
from raftkv_node.adr.ring_log import RingLog, check_room
from raftkv_node.adr.segments import Generation, Segments, has_segments

SECRET_BYTES = 16
UUID_BYTES = 16
NONCE_BYTES = 16
#: Maximum number of attempts to create a log buffer file without bad blocks.
MEDIA_TRIES = 3
SHARED = "give each member on a host its own --adr-path"
#: Files that, like the identity files, do not mark a data directory as used: entries that file systems create
#: themselves, and documents that do not imply that log data exists.
_DOCUMENTS = (MANIFEST_FILE, LOSS_FILE, LEVEL_FILE)
_HARMLESS = frozenset({"lost+found", *(name + end for name in _DOCUMENTS for end in ("", ".tmp"))})


def open_log(options: LogOptions) -> tuple[Log, Recovered]:
    """Opens or creates a member's log, and returns it with its recovered contents. Implements `Log.open`."""
    options.check()
    began = time.monotonic()
    opened = _to_open(options)
    try:
        found = _look(opened)
        if options.adr_path is not None:
            check_room(opened.index, options.adr_size_bytes)
        log = _begin(opened, found)
        recovered = recovered_of(opened, found, log, began)
        log.run()
        return log, recovered
    except BaseException as error:
        _give_back(opened)
        if isinstance(error, OSError):
            raise Unusable(os_errors.sentence(os_errors.at(options.segment_folder, error))) from error
        raise


def _to_open(options: LogOptions) -> Opened:
    segments = Segments(options.files, options.segment_folder, options.identity.member)
    return Opened(options, LogIndex(), segments, locks=[])


def _give_back(opened: Opened) -> None:
    for fd in opened.locks:
        os.close(fd)
    opened.segments.close()


@dataclass(frozen=True, slots=True)
class Examined:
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


def examine(options: LogOptions, *, bring_to_disk: bool = False) -> Examined:
    """Reads a stopped member's entire log, with the same checks and errors as `Log.open`.

    If `bring_to_disk` is true, all records are also copied to segments and the log is marked clean (D9), without
    starting a new generation. The member then no longer needs its log buffer. Otherwise nothing is changed.
    """
    opened = _to_open(options)
    try:
        found = _look(opened)
        if bring_to_disk and found.previous is not None and found.previous.state == State.DIRTY:
            _settle(opened, found)
            _mark_clean(opened, found, found.previous)
    except OSError as error:
        raise Unusable(os_errors.sentence(os_errors.at(options.segment_folder, error))) from error
    finally:
        _give_back(opened)
    return Examined(
        found.previous,
        found.verdict,
        opened.index,
        opened.segments,
        found.end_lsn,
        found.replayed,
        len(found.tail),
        found.torn_tail_bytes,
    )


# --- read-only phase ---


def _look(opened: Opened) -> Findings:
    options = opened.options
    environment = options.environment
    if not is_folder(options.data_dir):
        raise Unusable(f"the data directory {options.data_dir} does not exist")
    opened.locks.append(lock(options.data_dir, "data directory"))
    mode = Mode.DISK if options.adr_path is None else Mode.RING
    folder = _own_ring_folder(options)
    if folder is not None and is_folder(folder):
        _lock_ring_folder(opened, folder)
    manifest: Manifest | str | None
    try:
        manifest = read_manifest(options.data_dir)
    except ManifestInvalid as error:
        manifest = str(error)
    rings = find_rings(folder) if folder is not None else []
    elsewhere = None
    if isinstance(manifest, Manifest):
        elsewhere = recorded_place(manifest, options.adr_path, environment, opened.locks)
    ring_probe = None
    if options.adr_path is not None and is_folder(options.adr_path):
        ring_probe = environment.probe_ring(options.adr_path)
    seen = Seen(
        member=options.identity.member,
        manifest=manifest,
        others=_others(options),
        rings=rings,
        mode=mode,
        host=environment.host(),
        boot_id=environment.boot_id(),
        file_system=ring_probe.identity if ring_probe is not None else None,
        kind=ring_probe.file_system if ring_probe is not None else "",
        unsafe_shutdowns=ring_probe.unsafe_shutdowns if ring_probe is not None else None,
        begun=options.begun,
        elsewhere=elsewhere,
        holds_records=lambda ring: isinstance(manifest, Manifest) and _holds_records(ring, manifest),
    )
    verdict = _judged(opened, seen)
    previous = manifest if isinstance(manifest, Manifest) else None
    _check_place(options, previous)
    if mode == Mode.RING and ring_probe is None:
        raise Refused(
            Refusal.ABSENT,
            f"the log buffer directory {options.adr_path} does not exist on {seen.host}: is it mounted?",
        )
    probe = _check_durability(opened, ring_probe)
    found = Findings(previous, verdict, probe, later=[])
    _read_log(opened, found)
    known = opened.index.configuration
    if known is not None and options.check_configuration is not None:
        options.check_configuration(known[-1])
    return found


def _lock_ring_folder(opened: Opened, folder: Path) -> None:
    """Locks the member's log buffer directory, which is required before any write to it.

    Without the lock, two members that start at the same time would both write there, and neither would accept the
    directory at its next start.
    """
    try:
        opened.locks.append(lock(folder, "log buffer"))
    except Owned as error:
        raise Owned(f"{error}, or {SHARED}") from error
    opened.has_ring_folder = True


def _judged(opened: Opened, seen: Seen) -> Verdict:
    """Returns the decision table's verdict, or raises `Refused`.

    If the caller accepts the loss of the log buffer (`accept_loss`), a lost or damaged buffer is abandoned instead, and
    the log continues from the data on disk.
    """
    try:
        verdict = decide(seen)
    except RingDamaged as damaged:  # raised while the log buffer was read to check row 7
        if not opened.options.accept_loss:
            raise
        opened.given_up.append(damaged.path)
        return Verdict(0, Action.SWITCH)
    if verdict.refusal is None:
        return verdict
    if not opened.options.accept_loss or verdict.row not in LOST_RING_ROWS:
        raise Refused(verdict.refusal, verdict.message, verdict.row, verdict.remedy)
    if verdict.ring is not None:
        opened.given_up.append(verdict.ring.path)
    return Verdict(verdict.row, Action.SWITCH)


def _own_ring_folder(options: LogOptions) -> Path | None:
    if options.adr_path is None:
        return None
    return ring_folder(options.adr_path, options.identity.cluster_id, options.identity.number)


def _others(options: LogOptions) -> bool:
    """Returns whether there is data besides the identity files: segments, or any file that could be a backend."""
    ignored = options.identity_files | _HARMLESS | {name + ".tmp" for name in options.identity_files}
    if has_segments(options.segment_folder):
        return True
    for path in options.data_dir.iterdir():
        if path.name in ignored:
            continue
        if path.is_dir() and not any(path.iterdir()):
            continue
        return True
    return False


def _holds_records(ring: RingSeen, manifest: Manifest) -> bool:
    return _load(ring, manifest).holds_any(manifest.generation, manifest.seed)


def _load(ring: RingSeen, manifest: Manifest) -> RingImage:
    why = ring.damage(manifest.ring_size_bytes)
    if why is not None:
        raise RingDamaged(ring.path, why)
    return ring.load()


def _check_place(options: LogOptions, previous: Manifest | None) -> None:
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


def _check_durability(opened: Opened, ring_probe: Probe | None) -> Probe:
    """Sets the log's durability level to the weaker of the log buffer's and the disk's level (D12).

    Returns the log buffer's probe, or the disk's in disk mode. Raises `DurabilityTooLow` if the level is below the
    minimum, or if a new cluster would be bootstrapped on a network file system.
    """
    options = opened.options
    disk = options.environment.probe_disk(options.data_dir)
    if options.begins_cluster and is_network(disk.file_system):
        raise DurabilityTooLow(
            f"{options.data_dir} is on a network file system ({disk.file_system}): {NO_PLACE_TO_BEGIN}; give the new "
            "cluster a local disk, or a volume that is a block device"
        )
    probe = ring_probe if ring_probe is not None else disk
    places = [(probe, options.adr_path or options.data_dir), (disk, options.data_dir)]
    if (segments := options.drain_dir) is not None:
        existing = next(path for path in (segments, *segments.absolute().parents) if is_folder(path))
        places.append((options.environment.probe_disk(existing), segments))
    weaker, where = min(places, key=lambda place: place[0].level.rank)
    opened.level, opened.medium, opened.bad_sectors = weaker.level, probe.medium, probe.bad_sectors
    if weaker.level.rank < options.minimum_durability.rank:
        why = f", {weaker.because}" if weaker.because else ""
        raise DurabilityTooLow(
            f"{where} ({weaker.file_system}{why}) provides durability level {weaker.level}, weaker than the minimum "
            f"{options.minimum_durability}: use more durable storage, or lower --minimum-durability"
        )
    return probe


def _read_log(opened: Opened, found: Findings) -> None:
    """Reads the entire log from the segments and the log buffer, without changing any file.

    Raises `Refused` if the log is corrupt.
    """
    previous, verdict = found.previous, found.verdict
    if previous is None:
        opened.index.reset(0, 0)
        return
    drained = previous.drained_lsn
    _check_segments(opened.options, previous)
    found.later = opened.segments.load(drained, opened.index, log_may_begin_there=previous.mode == Mode.DISK)
    found.end_lsn = drained
    if verdict.action != Action.RECOVER:
        return
    generation = _generation_of(previous)
    if verdict.ring is None:
        found.end_lsn, found.torn_tail_bytes = opened.segments.scan_tail(found.later, generation, opened.index)
        return
    try:
        _read_ring(opened, found, verdict.ring, generation)
    except RingDamaged as damaged:
        if not opened.options.accept_loss:
            raise
        opened.given_up.append(damaged.path)
        _read_without_ring(opened, found)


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


def _read_without_ring(opened: Opened, found: Findings) -> None:
    """Reads the log again from the segments alone, and discards all state that was read from the log buffer."""
    anew = _to_open(opened.options)
    opened.index, opened.segments = anew.index, anew.segments
    found.verdict = Verdict(found.verdict.row, Action.SWITCH)
    found.tail, found.replayed, found.torn_tail_bytes = b"", 0, 0
    _read_log(opened, found)


def _generation_of(manifest: Manifest) -> Generation:
    return Generation(manifest.generation, bytes.fromhex(manifest.ring_uuid), bytes.fromhex(manifest.secret))


def _read_ring(opened: Opened, found: Findings, ring: RingSeen, generation: Generation) -> None:
    assert found.previous is not None
    start = found.previous.drained_lsn
    number, seed = generation.number, generation.seed
    image = _load(ring, found.previous)
    end, found.replayed, why, found.torn_tail_bytes = image.scan(start, number, seed)
    if why is not None:
        check_known(ring.path, why)
        raise RingDamaged(ring.path, why)
    try:
        found.tail = image.linear(start, end, number, seed)
        # Records that will start a new segment must begin with a preamble, or the next start could not read them.
        begins = not _goes_on(opened, start, generation)
        opened.index.absorb(found.tail, start, number, seed, begins)
    except LogCorrupt as error:
        check_known(ring.path, error)
        raise RingDamaged(ring.path, str(error)) from error
    found.tail_lsn, found.end_lsn = start, end


def _goes_on(opened: Opened, lsn: int, generation: Generation) -> bool:
    """Returns whether the records at `lsn` continue the last segment. If not, they must start a new segment."""
    last = opened.segments.segment_at(lsn - 1) if lsn else None
    return last is not None and last.generation == generation


# --- recovery and the next generation ---


def _begin(opened: Opened, found: Findings) -> RingLog | DiskLog:
    """Completes recovery (D3), then starts the next generation (D8). This is the first step that changes the log."""
    _set_aside(opened)
    _settle(opened, found)
    disk_log = opened.options.adr_path is None
    return _begin_disk(opened, found) if disk_log else _begin_ring(opened, found)


def _set_aside(opened: Opened) -> None:
    """Renames abandoned log buffers, so that they are kept for inspection but never opened or cleaned up (D10)."""
    for path in opened.given_up:
        opened.options.files.rename(path, path.with_name(path.name + DAMAGED_SUFFIX))
        opened.options.files.sync_folder(path.parent)


def _settle(opened: Opened, found: Findings) -> None:
    """Syncs the recovered data, truncates dropped tails, and copies the log buffer's tail to segments (D3)."""
    options = opened.options
    if found.previous is not None:
        sync_file(options.files, options.data_dir / MANIFEST_FILE)
        options.files.sync_folder(options.data_dir)
    make_folder(options.files, options.segment_folder)
    if found.previous is not None and options.committed_index is not None:
        _make_room(opened, found, found.previous.drained_lsn, options.committed_index)
    opened.segments.settle(found.later, found.previous.drained_lsn if found.previous is not None else 0)
    if found.tail:
        _replay(opened, found)


def _make_room(opened: Opened, found: Findings, proven_lsn: int, committed_index: Callable[[], int]) -> None:
    """Deletes old segments if the disk has too little free space for recovery (D14).

    Only segments that are kept for lagging members are deleted, and no more than necessary. The manifest must already
    be synced, so that a power loss cannot bring back an older manifest that depends on these segments.
    """
    options, segments = opened.options, opened.segments
    needed = len(found.tail) + max(0, segments.end_lsn - proven_lsn) + options.spare_bytes
    if options.files.free_bytes(options.segment_folder) >= needed:
        return
    committed = committed_index()
    while committed and options.files.free_bytes(options.segment_folder) < needed:
        if not segments.release(committed + 1, opened.index, proven_lsn=proven_lsn, most=1):
            return


def _mark_clean(opened: Opened, found: Findings, previous: Manifest) -> None:
    """Marks a log that is not open as clean (D9). All its records must already be in synced segments.

    The writes follow the same order as in a drain (D6), and the manifest is marked clean last.
    """
    files, data_dir = opened.options.files, opened.options.data_dir
    drained = previous.replace(drained_lsn=found.end_lsn)
    seen = found.verdict.ring
    if seen is not None:
        write_manifest(files, data_dir, drained)
        _take(opened, drained)
        header = dataclasses.replace(
            seen.header, sequence=seen.header.sequence + 1, reclaimed_lsn=found.end_lsn, clean=True
        )
        ring = _map(opened, found, seen.path, seen.header.size_bytes)
        try:
            ring.store_header(header.sequence % HEADER_COPIES, header.encode())
        finally:
            ring.close()
    write_manifest(files, data_dir, drained.replace(state=State.CLEAN))


def _replay(opened: Opened, found: Findings) -> None:
    """Copies the log buffer's undrained records to segments and syncs them.

    No fence is needed, because the bytes that were read are copied whether or not their writer fenced them.
    """
    assert found.previous is not None
    generation = _generation_of(found.previous)
    segments = opened.segments
    if _goes_on(opened, found.tail_lsn, generation):
        segments.reopen()
    else:
        segments.start(generation, found.tail_lsn)
    segments.write(found.tail, found.tail_lsn, opened.index.last[0])
    segments.sync(found.end_lsn)


def _next_manifest(opened: Opened, found: Findings, mode: Mode) -> Manifest:
    options, identity = opened.options, opened.options.identity
    uuid = secrets.token_bytes(UUID_BYTES)
    environment = options.environment
    return Manifest(
        state=State.PREPARED,
        mode=mode,
        generation=(found.previous.generation if found.previous is not None else 0) + 1,
        ring_uuid=uuid.hex(),
        ring_file=uuid.hex() + RING_SUFFIX if mode == Mode.RING else "",
        ring_size_bytes=options.adr_size_bytes // 64 * 64 if mode == Mode.RING else 0,
        secret=secrets.token_bytes(SECRET_BYTES).hex(),
        drained_lsn=found.end_lsn,
        level=opened.level,
        host=environment.host(),
        boot_id=environment.boot_id(),
        file_system=found.probe.identity,
        unsafe_shutdowns=found.probe.unsafe_shutdowns,
        cluster_id=f"{identity.cluster_id:016x}",
        member_id=f"{identity.member_id:016x}",
        number=identity.number,
        disk_uuid=identity.disk_uuid.hex(),
        nonce=secrets.token_bytes(NONCE_BYTES).hex(),
        namespace=identity.namespace,
        cluster_name=identity.cluster_name,
        adr_path=str(options.adr_path.absolute()) if options.adr_path is not None else "",
        old_places=places_left(found.previous, options.adr_path),
    )


def _take(opened: Opened, manifest: Manifest) -> None:
    opened.manifest = manifest
    opened.generation = _generation_of(manifest)


def _begin_disk(opened: Opened, found: Findings) -> DiskLog:
    options = opened.options
    # Disk mode has no log buffer to prepare, so the manifest is written as `dirty` before the first records.
    manifest = _next_manifest(opened, found, Mode.DISK).replace(state=State.DIRTY)
    write_manifest(options.files, options.data_dir, manifest)
    _take(opened, manifest)
    log = DiskLog(opened, found.end_lsn)
    log.begin()
    _leave_older(opened, log, None)
    return log


def _begin_ring(opened: Opened, found: Findings) -> RingLog:
    options = opened.options
    files = options.files
    folder = _own_ring_folder(options)
    assert folder is not None
    make_folder(files, folder.parent)
    make_folder(files, folder)
    if not opened.has_ring_folder:
        _lock_ring_folder(opened, folder)
        if ring_files(folder):  # the directory did not exist during the read-only phase
            raise Owned(f"another member has just created its log buffer in {folder}: {SHARED}")
    path = _prepare(opened, found, folder)
    ring = _map(opened, found, path, opened.manifest.ring_size_bytes)
    header = _header(opened)
    ring.store_header(0, header.encode())
    header = _header(opened, sequence=1)
    ring.store_header(1, header.encode())
    # The unsafe shutdown count and the in-use header must reach the persistent media before the first record.
    options.environment.deep_flush(folder)
    opened.manifest = opened.manifest.replace(state=State.DIRTY)
    write_manifest(files, options.data_dir, opened.manifest)
    log = RingLog(opened, ring, header, path)
    log.begin()
    _leave_older(opened, log, path)
    return log


def _leave_older(opened: Opened, log: RingLog | DiskLog, current: Path | None) -> None:
    """Deletes the log buffers of older generations, once the new generation is in use (D8).

    Directories that cannot be reached stay listed in the manifest.
    """
    left = remove_older(opened.options.files, opened.manifest, current, opened.options.environment)
    log.left_places(left)


def _prepare(opened: Opened, found: Findings, folder: Path) -> Path:
    """Creates the new log buffer file, writes the manifest as `prepared`, and returns the file's path.

    Normally the file is created first. If there is no space for two log buffers, the manifest is written first, and the
    old buffer is deleted to free space. That is safe because the entire log is already on disk. A crash in between
    leaves a `prepared` manifest without its log buffer, which row 8 of the decision table handles. If the old buffer is
    in another directory, deleting it would not help, so nothing is changed.
    """
    files, data_dir = opened.options.files, opened.options.data_dir
    _take(opened, _next_manifest(opened, found, Mode.RING))
    size_bytes = opened.manifest.ring_size_bytes
    try:
        try:
            path = _make_ring(opened, found, folder)
        except OSError as error:
            if not may_retry(error) or not ring_files(folder):
                raise
            write_manifest(files, data_dir, opened.manifest)
            remove_older(files, opened.manifest, folder / opened.manifest.ring_file, opened.options.environment)
            path = _make_ring(opened, found, folder)
    except OSError as error:
        if may_retry(error):
            raise Unusable(_no_room(folder, size_bytes)) from error
        raise
    write_manifest(files, data_dir, opened.manifest)
    return path


def _make_ring(opened: Opened, found: Findings, folder: Path) -> Path:
    """Creates a zero-filled log buffer file without bad blocks, and sets its name in the pending manifest.

    A file with bad blocks is kept until the last attempt is over, so that the next file is not allocated the same
    blocks.
    """
    files, bad = opened.options.files, []
    try:
        for _ in range(MEDIA_TRIES):
            path = folder / opened.manifest.ring_file
            try:
                create_zeroed(files, path, opened.manifest.ring_size_bytes)
            except OSError as error:
                if error.errno != errno.EIO:
                    raise
            else:
                if _is_good(opened, found, path):
                    return path
                bad.append(path)
            uuid = secrets.token_bytes(UUID_BYTES).hex()
            _take(opened, opened.manifest.replace(ring_uuid=uuid, ring_file=uuid + RING_SUFFIX))
        raise Unusable(
            f"every attempt to create the log buffer in {folder} hit bad blocks ({found.probe.bad_sectors} sectors "
            "are known to be bad): repair the memory (ndctl clear-errors), or choose another --adr-path"
        )
    finally:
        for path in bad:
            with contextlib.suppress(OSError):
                files.unlink(path)


def _is_good(opened: Opened, found: Findings, path: Path) -> bool:
    """Returns whether the new file has no known bad blocks and can be read.

    Reading bad memory through a mapping would raise a signal.
    """
    environment = opened.options.environment
    bad = environment.bad_blocks(path.parent)
    if bad.sectors and bad.overlap_sectors(environment.extents(path)):
        return False
    # If the file's extents are unknown, the read test alone decides.
    return found.probe.medium != Medium.PMEM or readable(path)


def _no_room(folder: Path, size_bytes: int) -> str:
    status = os.statvfs(folder)
    others = len(list(folder.parent.parent.glob(f"*/*/*{RING_SUFFIX}")))
    aside = len(list(folder.parent.parent.glob(f"*/*/*{DAMAGED_SUFFIX}")))
    first = f"move the {aside} damaged log buffers (*{DAMAGED_SUFFIX}) elsewhere, " if aside else ""
    return (
        f"a log buffer of {size_bytes} bytes does not fit into {folder.parent.parent} "
        f"({status.f_bavail * status.f_frsize} bytes are free, {others} log buffers are there): {first}free some "
        "space, lower --adr-size, or choose another --adr-path"
    )


def _map(opened: Opened, found: Findings, path: Path, size_bytes: int) -> Ring:
    generation = opened.generation
    ring = Ring(
        str(path),
        size_bytes,
        generation.number,
        generation.seed,
        found.end_lsn,
        "none" if found.probe.flush == "none" else None,
    )
    if found.probe.map_sync and not ring.map_sync and opened.level != Level.PROCESS:
        ring.close()
        raise DurabilityTooLow(
            f"{path} cannot be mapped with MAP_SYNC, although a test file in the same directory could"
        )
    return ring


def _header(opened: Opened, sequence: int = 0) -> RingHeader:
    manifest, identity = opened.manifest, opened.options.identity
    return RingHeader(
        sequence=sequence,
        cluster_id=identity.cluster_id,
        member_id=identity.member_id,
        number=identity.number,
        uuid=opened.generation.ring_uuid,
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
