"""The decision table, which checks that the log buffer and the disk are both present, intact and of the same age.

The decision is a pure function of the observed state. Rows are numbered as in docs/internals/durability-rules.md, and
the first matching row applies. While the log buffer holds acknowledged entries or votes that are not on disk, the log
needs both the buffer and the disk. A member that cannot prove that it has both must not vote.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from raftkv_node.adr.disk_durability import VOLATILE_FILE_SYSTEMS
from raftkv_node.adr.environment import same_file_system
from raftkv_node.adr.errors import REPLACE, Refusal
from raftkv_node.adr.level import Level
from raftkv_node.adr.manifest import Manifest, Mode, State
from raftkv_node.adr.ring_file import RingFile
from raftkv_node.util.boot import is_same_boot


class Action(StrEnum):
    #: No log exists yet. Start generation 1.
    START = "start"
    #: The entire log is on disk. Start the next generation without replaying the old log buffer.
    SWITCH = "switch"
    #: Recover the log's tail from the log buffer or, in disk mode, from the segments after the manifest's drained LSN.
    RECOVER = "recover"
    REFUSE = "refuse"


@dataclass(frozen=True, slots=True)
class Owner:
    """The identity of the member that owns a log."""

    cluster_id: int
    member_id: int
    number: int
    disk_uuid: bytes


@dataclass(frozen=True, slots=True)
class RingDirectoryState:
    """The observed state of the log buffer directory in the manifest, when it differs from the configured one."""

    file_system: str
    unsafe_shutdowns: int | None
    rings: Sequence[RingFile]
    kind: str = ""
    failure_flags: str = ""


@dataclass(frozen=True, slots=True)
class Observed:
    """The observed state on which the decision is based.

    If the manifest is invalid, `manifest` is a string that describes the damage. `others` is whether there is data
    besides the identity files, such as segments or a backend. `holds_records` returns whether a log buffer holds a
    valid record of the manifest's generation, and is called only when the decision depends on that.
    """

    member: Owner
    manifest: Manifest | str | None
    others: bool
    rings: Sequence[RingFile]
    mode: Mode
    host: str
    boot_id: str
    file_system: str | None
    unsafe_shutdowns: int | None
    holds_records: Callable[[RingFile], bool]
    begun: bool = False
    """Whether the member's identity file records that its log was opened before."""
    recorded_directory: RingDirectoryState | None = None
    """The manifest's log buffer directory, if it is not the configured one and exists on the recorded file system."""
    kind: str = ""
    """The type of `file_system`."""
    failure_flags: str = ""
    """The failure flags of the memory modules beneath `file_system`."""

    def all_rings(self) -> list[RingFile]:
        """Returns this member's log buffers in the configured and the recorded directory.

        Those in the configured directory need no filter, because row 1 has already refused any foreign buffer.
        """
        more = self.recorded_directory.rings if self.recorded_directory is not None else []
        return [*self.rings, *(ring for ring in more if _is_own(self, ring))]


@dataclass(frozen=True, slots=True)
class Verdict:
    row: int
    action: Action
    refusal: Refusal | None = None
    message: str = ""
    ring: RingFile | None = None
    remedy: str = ""


def _refuse(row: int, refusal: Refusal, message: str, remedy: str = "", ring: RingFile | None = None) -> Verdict:
    return Verdict(row, Action.REFUSE, refusal, message, ring, remedy)


def decide(observed: Observed) -> Verdict:
    """Returns the verdict of the first matching row of the decision table."""
    verdict = _before_manifest(observed)
    if verdict is not None:
        return verdict
    assert isinstance(observed.manifest, Manifest)
    manifest = observed.manifest
    return (
        _wrong_disk(observed, manifest)
        or _wrong_mode(observed, manifest)
        or _newer_ring(observed, manifest)
        or (
            _decide_not_in_use(observed, manifest)
            if manifest.state != State.DIRTY
            else _decide_in_use(observed, manifest)
        )
    )


def _is_own(observed: Observed, ring: RingFile) -> bool:
    header, member = ring.header, observed.member
    return (header.cluster_id, header.member_id) == (member.cluster_id, member.member_id)


def _before_manifest(observed: Observed) -> Verdict | None:
    for ring in observed.rings:
        if not _is_own(observed, ring):
            return _refuse(
                1,
                Refusal.MISMATCH,
                f"the log buffer {ring.path} belongs to member {ring.header.member_id:016x} of cluster "
                f"{ring.header.cluster_id:016x}, not to this member: point --adr-path elsewhere, or move that "
                "file away",
            )
    if isinstance(observed.manifest, str) and not observed.others:
        # Even a damaged manifest shows that a log existed here, so the directory does not count as empty.
        return _refuse(
            2, Refusal.CORRUPT, f"the manifest is damaged: {observed.manifest}; the files were left as they are"
        )
    if not isinstance(observed.manifest, Manifest) and observed.others:
        what = "there is no manifest" if observed.manifest is None else f"the manifest is damaged ({observed.manifest})"
        return _refuse(
            2,
            Refusal.CORRUPT,
            f"{what}, but the data directory contains segments or a backend",
            f"{REPLACE} (its files were left as they are)",
        )
    if observed.manifest is None and observed.rings:
        return _refuse(
            3,
            Refusal.MISMATCH,
            f"the data directory is empty but this member's log buffer {observed.rings[0].path} exists: the disk was "
            "lost, or the wrong volume is mounted. If you emptied the directory to create a new cluster, delete the "
            "log buffer too",
        )
    if observed.manifest is None and observed.begun:
        return _refuse(
            4,
            Refusal.PROVEN_LOST,
            "the data directory contains only the identity of a member that has run before: its log was lost, "
            "including its votes and the entries that it acknowledged",
            REPLACE,
        )
    if observed.manifest is None:
        return Verdict(4, Action.START)
    return None


def _wrong_disk(observed: Observed, manifest: Manifest) -> Verdict | None:
    member = observed.member
    if (manifest.cluster_id, manifest.member_id) != (f"{member.cluster_id:016x}", f"{member.member_id:016x}"):
        return _refuse(
            0,
            Refusal.MISMATCH,
            f"the data directory belongs to member {manifest.member_id} of cluster {manifest.cluster_id}, not to "
            f"member {member.member_id:016x} of cluster {member.cluster_id:016x}",
        )
    if manifest.disk_uuid != member.disk_uuid.hex():
        return _refuse(
            0,
            Refusal.MISMATCH,
            f"the manifest belongs to disk {manifest.disk_uuid}, not to disk {member.disk_uuid.hex()}",
        )
    return None


def _wrong_mode(observed: Observed, manifest: Manifest) -> Verdict | None:
    """Returns a refusal if the member changes between ring and disk mode with a `dirty` manifest (D12), else None."""
    if manifest.state == State.CLEAN or manifest.mode == observed.mode:
        return None
    if manifest.state == State.PREPARED:
        return None
    if manifest.mode == Mode.RING:
        message = (
            f"this member's log is partly in its log buffer on host {manifest.host}, but it was started without "
            "--adr-path: start it with the log buffer, and stop it cleanly before changing to disk mode"
        )
    else:
        message = (
            "this member was not stopped cleanly in disk mode, but it was started with --adr-path: start it without "
            "--adr-path, and stop it cleanly before changing to a log buffer"
        )
    return _refuse(0, Refusal.MISMATCH, message)


def _newer_ring(observed: Observed, manifest: Manifest) -> Verdict | None:
    newest = max((ring.header.generation for ring in observed.all_rings()), default=0)
    if newest > manifest.generation:
        return _refuse(
            5,
            Refusal.MISMATCH,
            f"the log buffer is at generation {newest}, but the disk is at generation {manifest.generation}: the disk "
            "is older than the log buffer (a restored or wrong volume?)",
        )
    return None


def _same(ring: RingFile, manifest: Manifest) -> bool:
    header = ring.header
    return (header.generation, header.uuid.hex(), header.disk_uuid.hex()) == (
        manifest.generation,
        manifest.ring_uuid,
        manifest.disk_uuid,
    )


def _decide_not_in_use(observed: Observed, manifest: Manifest) -> Verdict:
    for ring in observed.all_rings():
        if ring.header.generation == manifest.generation and not _same(ring, manifest):
            return _refuse(
                6,
                Refusal.MISMATCH,
                f"the log buffer and the disk are both at generation {manifest.generation}, but their histories "
                "differ: one of them is a copy",
            )
    if manifest.state == State.PREPARED:
        for ring in observed.all_rings():
            if not _same(ring, manifest):
                continue
            if ring.header.reclaimed_lsn > manifest.drained_lsn or observed.holds_records(ring):
                return _refuse(
                    7,
                    Refusal.MISMATCH,
                    f"the log buffer was in use in generation {manifest.generation}, but the disk records that "
                    "generation as not yet started: the disk is older than the log buffer (a restored volume?)",
                )
    return Verdict(8, Action.SWITCH)


def _decide_in_use(observed: Observed, manifest: Manifest) -> Verdict:
    if manifest.mode == Mode.DISK:
        return Verdict(13, Action.RECOVER)
    here = _directories_on_recorded_file_system(observed, manifest)
    matching = next((ring for place in here for ring in place.rings if _same(ring, manifest)), None)
    # A host that has the matching log buffer is the recorded host, even if it was renamed.
    on_recorded_host = observed.host == manifest.host or matching is not None
    reboot = _reboot(observed, manifest, here)
    if manifest.level == Level.PROCESS and reboot and on_recorded_host:
        named = manifest.host if observed.host == manifest.host else f"{manifest.host} (now {observed.host})"
        return _refuse(
            9,
            Refusal.PROVEN_LOST,
            f"host {named} {reboot} while this member ran at durability level process: the contents of its log "
            "buffer may be lost",
            REPLACE,
            matching,
        )
    before = manifest.unsafe_shutdowns
    now = max((place.unsafe_shutdowns for place in here if place.unsafe_shutdowns is not None), default=None)
    if on_recorded_host and before is not None and now is not None and now > before:
        return _refuse(
            10,
            Refusal.PROVEN_LOST,
            f"the platform reports {now - before} unsafe shutdown(s) of the persistent memory since this member "
            "started: its log buffer may have lost data",
            REPLACE,
            matching,
        )
    flags = next((place.failure_flags for place in here if place.failure_flags), "")
    if on_recorded_host and flags and reboot:
        return _refuse(
            10,
            Refusal.PROVEN_LOST,
            f"the host {reboot} while this member's log buffer was in use, and the persistent memory reports a "
            f"failure ({flags}): the log buffer may have lost data",
            REPLACE,
            matching,
        )
    if matching is None:
        return _refuse(11, Refusal.ABSENT, *_absent(observed, manifest, bool(here)))
    if matching.header.reclaimed_lsn > manifest.drained_lsn:
        return _refuse(
            12,
            Refusal.MISMATCH,
            "the log buffer has already drained records that are missing on this disk: the disk is an old copy of "
            "this member's volume",
        )
    return Verdict(13, Action.RECOVER, ring=matching)


def _reboot(observed: Observed, manifest: Manifest, places: Sequence[RingDirectoryState]) -> str:
    """Returns the words that report a reboot since the manifest was written, or "" if there was none."""
    if is_same_boot(manifest.boot_id, observed.boot_id):
        return ""
    if observed.boot_id and manifest.boot_id:
        return "was rebooted"
    # A reboot empties a tmpfs, so the matching log buffer on one proves that there was no reboot.
    if any(place.kind in VOLATILE_FILE_SYSTEMS and _same(ring, manifest) for place in places for ring in place.rings):
        return ""
    return "may have been rebooted (its boot ID is unknown)"


def _directories_on_recorded_file_system(observed: Observed, manifest: Manifest) -> list[RingDirectoryState]:
    """Returns those of the configured and the recorded directory that are on the manifest's file system."""
    places = []
    if observed.file_system is not None:
        places.append(
            RingDirectoryState(
                observed.file_system, observed.unsafe_shutdowns, observed.rings, observed.kind, observed.failure_flags
            )
        )
    if observed.recorded_directory is not None:
        rings = [ring for ring in observed.recorded_directory.rings if _is_own(observed, ring)]
        places.append(replace(observed.recorded_directory, rings=rings))
    return [place for place in places if same_file_system(manifest.file_system, place.file_system, place.kind)]


def _absent(observed: Observed, manifest: Manifest, is_mounted: bool) -> tuple[str, str]:
    """Returns the message and the remedy for an absent log buffer: where to find it, and what to do if it is lost."""
    ring = f"this member's log buffer (generation {manifest.generation}, {manifest.ring_file})"
    where = manifest.adr_path
    if observed.host != manifest.host:
        return (
            f"{ring} is on host {manifest.host} in {where} and not here ({observed.host}): start it on that host, "
            "with the same --adr-path mounted",
            "",
        )
    if is_mounted:
        missing = f"is missing in {where} on this host ({observed.host}): restore the file"
    else:
        missing = f"was in {where} on this host ({observed.host}), on a file system that is no longer mounted: mount it"
    return f"{ring} {missing} and start again", f"if it is lost, {REPLACE}"
