"""The read-only phase of opening a log (step 1 in `startup`).

It takes the locks, applies the decision table, checks the durability level, and reads the segments and the log buffer.
A refusal in this phase leaves all files unchanged.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from raftkv_node._engine import LogCorrupt, LogIndex, RingImage
from raftkv_node.adr.decision_table import Action, Observed, Verdict, decide
from raftkv_node.adr.disk_durability import NETWORK_BOOTSTRAP_REASON
from raftkv_node.adr.environment import Medium, Probe, same_file_system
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
from raftkv_node.adr.files import is_directory
from raftkv_node.adr.level import Level
from raftkv_node.adr.loss import LOSS_FILE
from raftkv_node.adr.manifest import (
    MANIFEST_FILE,
    Manifest,
    ManifestInvalid,
    Mode,
    read_manifest,
)
from raftkv_node.adr.open_state import OpenState, ScanResult
from raftkv_node.adr.options import LogOptions, is_unrelated
from raftkv_node.adr.ring_directories import inspect_recorded_directory, lock
from raftkv_node.adr.ring_file import (
    DATA_OFFSET_BYTES,
    RingFile,
    find_rings,
    ring_directory,
)
from raftkv_node.adr.segments import READ_CHUNK_BYTES, Generation, Segments, has_segments

SHARED_PATH_REMEDY = "give each member on a host its own --adr-path"
#: Files that, like the identity files, do not mark a data directory as used: entries that file systems create
#: themselves, and documents that do not imply that log data exists.
_DOCUMENTS = (MANIFEST_FILE, LOSS_FILE, LEVEL_FILE)
_IGNORED_FILES = frozenset(name + end for name in _DOCUMENTS for end in ("", ".tmp"))


def new_open_state(options: LogOptions) -> OpenState:
    segments = Segments(options.files, options.segment_folder, options.identity.member)
    return OpenState(options, LogIndex(), segments, locks=[])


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
    ring_probe, failure_flags = None, ""
    if options.adr_path is not None and is_directory(options.adr_path):
        ring_probe = _probe_buffer(options, options.adr_path)
        failure_flags = environment.media.failure_flags(options.adr_path)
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
        failure_flags=failure_flags,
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
    probe = _check_durability(state, ring_probe, had_level_power=_had_level_power(previous, ring_probe))
    scan = ScanResult(previous, verdict, probe, later=[])
    _read_log(state, scan)
    known = state.index.configuration
    if known is not None and options.check_configuration is not None:
        options.check_configuration(known[-1])
    return scan


def _probe_buffer(options: LogOptions, directory: Path) -> Probe:
    """Returns the durability properties of a log buffer in `directory`, on the configured medium."""
    if options.on_local_disk:
        return options.environment.probe_local_disk(directory, options.adr_survives_power_loss)
    probe = options.environment.probe_ring(directory)
    if options.adr_medium == Medium.MEMORY:
        return replace(probe, level=Level.PROCESS, medium=Medium.MEMORY, because="", needs_declaration=False)
    return probe.declared() if options.adr_survives_power_loss else probe


def _had_level_power(previous: Manifest | None, ring_probe: Probe | None) -> bool:
    """Returns whether the last start accepted the level `power` for a log buffer on the probed file system."""
    if previous is None or ring_probe is None or previous.mode != Mode.RING or previous.level != Level.POWER:
        return False
    return same_file_system(previous.file_system, ring_probe.identity, ring_probe.file_system)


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
        if path.name in ignored or is_unrelated(path.name):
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


def _check_durability(state: OpenState, ring_probe: Probe | None, *, had_level_power: bool) -> Probe:
    """Sets the log's durability level to the weaker of the log buffer's and the disk's level (D12).

    Returns the log buffer's probe, or the disk's in disk mode. Raises `DurabilityTooLow` if the level is below the
    minimum, or if a new cluster would be bootstrapped on a network file system. A missing declaration does not stop a
    member that `had_level_power` on the same device.
    """
    options = state.options
    disk = options.environment.probe_disk(options.data_dir)
    if options.begins_cluster and disk.on_network:
        raise DurabilityTooLow(
            f"{options.data_dir} is on a network file system ({disk.file_system}): {NETWORK_BOOTSTRAP_REASON}; "
            "give the new cluster a local disk, or a volume that is a block device"
        )
    probe = ring_probe if ring_probe is not None else disk
    accepted = probe.declared() if had_level_power else probe
    places = [(accepted, options.adr_path or options.data_dir), (disk, options.data_dir)]
    if (segments := options.drain_dir) is not None:
        existing = next(path for path in (segments, *segments.absolute().parents) if is_directory(path))
        places.append((options.environment.probe_disk(existing), segments))
    weaker, where = min(places, key=lambda place: place[0].level.rank)
    state.level = min(weaker.level, probe.level, key=lambda level: level.rank)
    state.accepted_level, state.medium, state.bad_sectors = weaker.level, probe.medium, probe.bad_sectors
    if weaker.level.rank < options.minimum_durability.rank:
        reason = f", {weaker.because}" if weaker.because else ""
        is_log_buffer = ring_probe is not None and weaker is accepted
        role = "log buffer" if is_log_buffer else "data" if weaker is disk else "segment"
        advice = _durability_advice(options, weaker, is_log_buffer=is_log_buffer)
        raise DurabilityTooLow(
            f"the {role} directory {where} ({weaker.file_system}{reason}) provides durability level {weaker.level}, "
            f"weaker than the minimum {options.minimum_durability}: {advice}"
        )
    return probe


def _durability_advice(options: LogOptions, weaker: Probe, *, is_log_buffer: bool) -> str:
    """Returns the remedies for storage that is too weak. The remedy that loses nothing comes first."""
    setting = f"--minimum-durability={weaker.level}"
    if not options.identity.cluster_name:
        safe = "remove --adr-path to use disk mode, use" if is_log_buffer else "use"
        event = "a reboot" if weaker.level is Level.PROCESS else "a power failure"
        return f"{safe} more durable storage, or set {setting}, with which {event} can lose acknowledged writes"
    # The operator truncates this message, and adds the weaker choices with their risks.
    if is_log_buffer:
        return "use disk mode or more durable storage"
    medium = "" if options.adr_path else ", with spec.logBuffer.medium Disk"  # The CRD requires both fields.
    return f"use more durable storage, or set spec.logBuffer.minimumDurability to {weaker.level}{medium} ({setting})"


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
    scan.tail_bytes, scan.replayed, scan.torn_tail_bytes = 0, 0, 0
    _read_log(state, scan)


def generation_of(manifest: Manifest) -> Generation:
    return Generation(manifest.generation, bytes.fromhex(manifest.ring_uuid), bytes.fromhex(manifest.secret))


def _read_ring(state: OpenState, scan: ScanResult, ring: RingFile, generation: Generation) -> None:
    assert scan.previous is not None
    start = scan.previous.drained_lsn
    number, seed = generation.number, generation.seed
    end, scan.replayed, reason, scan.torn_tail_bytes = _load(ring, scan.previous).scan(start, number, seed)
    if reason is not None:
        check_record_format(ring.path, reason)
        raise RingDamaged(ring.path, reason)
    _check_no_record(ring, generation, end)
    if end == start:
        _check_not_older(ring, start, generation)
    try:
        # Records that will start a new segment must begin with a preamble, or the next start could not read them.
        begins = not continues_segment(state, start, generation)
        for lsn, data in ring_chunks(ring, generation, start, end):
            state.index.absorb(data, lsn, number, seed, begins and lsn == start)
    except LogCorrupt as error:
        check_record_format(ring.path, error)
        raise RingDamaged(ring.path, str(error)) from error
    scan.tail_bytes, scan.end_lsn = end - start, end


def ring_chunks(ring: RingFile, generation: Generation, lo: int, hi: int) -> Iterator[tuple[int, bytes]]:
    """Yields the LSN and the bytes of the records that a scan found in [lo, hi), in chunks of whole records.

    Raises `Unusable` if a record has vanished since the scan. The kernel may drop the pages of a failed sync at any
    time (D15), so only another scan can show whether the log is damaged.
    """
    while lo < hi:
        try:
            data = ring.load().linear(lo, hi, generation.number, generation.seed, READ_CHUNK_BYTES)
        except LogCorrupt as error:
            raise _changed(ring, str(error)) from error
        yield lo, data
        lo += len(data)


def _check_no_record(ring: RingFile, generation: Generation, lsn: int) -> None:
    """Reads the end of the log again. One wrong read of the last batch would otherwise pass for a torn write (D2)."""
    limit = lsn + ring.header.size_bytes - DATA_OFFSET_BYTES
    try:
        ring.load().linear(lsn, limit, generation.number, generation.seed, 1)
    except LogCorrupt:
        return
    raise _changed(ring, f"the record at LSN {lsn} was invalid only in the first read")


def _changed(ring: RingFile, detail: str) -> Unusable:
    return Unusable(f"the log buffer {ring.path} changed during recovery ({detail}): check its device, and start again")


def _check_not_older(ring: RingFile, drained_lsn: int, generation: Generation) -> None:
    """Raises `RingDamaged` if a log buffer without undrained records is an older copy of itself.

    Such a copy would pass for a fully drained buffer. Records are not overwritten before the header has reclaimed them
    (D6), so the real buffer still holds those between its reclaimed LSN and the manifest's drained LSN.
    """
    reclaimed_lsn = ring.header.reclaimed_lsn
    if reclaimed_lsn == drained_lsn:
        return
    end = ring.load().scan(reclaimed_lsn, generation.number, generation.seed)[0]
    if end < drained_lsn:
        raise RingDamaged(
            ring.path,
            f"it ends at LSN {end}, but records up to LSN {drained_lsn} were drained from it (a restored volume?)",
        )


def continues_segment(state: OpenState, lsn: int, generation: Generation) -> bool:
    """Returns whether the records at `lsn` continue the last segment. If not, they must start a new segment."""
    last = state.segments.segment_at(lsn - 1) if lsn else None
    return last is not None and last.generation == generation
