"""The state that is collected while a log is opened, and the result that is returned to the caller."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from raftkv_node._engine import LogIndex
from raftkv_node.adr.decision_table import Verdict
from raftkv_node.adr.environment import Medium, Probe
from raftkv_node.adr.level import Level
from raftkv_node.adr.manifest import Manifest
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.records import HardState, Mark, StoredEntry
from raftkv_node.adr.segments import Generation, Segments


@dataclass(slots=True)
class OpenState:
    """The state that is passed between the steps of opening a log. The `Log` is finally constructed from it."""

    options: LogOptions
    index: LogIndex
    segments: Segments
    locks: list[int]
    #: Whether `locks` includes the lock on this member's log buffer directory.
    ring_directory_locked: bool = False
    level: Level = Level.PROCESS
    #: The level that was compared with the minimum, which the manifest records. It exceeds `level` only if the log
    #: buffer's memory had the level `power` at an earlier start, and now needs a declaration.
    accepted_level: Level = Level.PROCESS
    medium: Medium = Medium.DISK
    #: Number of known bad sectors on the log buffer's device.
    bad_sectors: int = 0
    #: Log buffer files that exist, but are abandoned because the caller accepts their loss.
    abandoned_rings: list[Path] = field(default_factory=list)
    manifest: Manifest = field(init=False)
    generation: Generation = field(init=False)


@dataclass(slots=True)
class ScanResult:
    """The results of the read-only phase of opening a log."""

    previous: Manifest | None
    verdict: Verdict
    probe: Probe
    later: list[tuple[Path, int, int]]
    #: Size of the undrained records in the log buffer, which must be copied to segments. They end at `end_lsn`.
    tail_bytes: int = 0
    replayed: int = 0
    torn_tail_bytes: int = 0
    end_lsn: int = 0


@dataclass(frozen=True, slots=True)
class Recovered:
    """The contents of the log at the time it was opened.

    - `entries`: the newest entries, at most `recovered_entries_bytes` of them. `Log.read_entries` reads older ones.
    - `base_term`: the term of the entry before `first_index`, or 0 if it is unknown.
    - `torn_tail_bytes`: the size of the valid records that followed a torn record and were dropped with it. This is
      normal after a power loss.
    - `replayed`: the number of records found in the log buffer beyond the manifest's drained LSN.
    - `fresh`: whether the log was newly created.
    - `row`: the matching row of the decision table.
    - `ring_proof`: whether the log was recovered from an in-use log buffer in memory that is separate from the disk.
      That proves that the disk is not an older copy.
    """

    hard_state: HardState
    configuration: Mark | None
    snapshot: Mark | None
    marks: dict[int, Mark]
    first_index: int
    last_index: int
    last_term: int
    base_term: int
    entries: list[StoredEntry]
    torn_tail_bytes: int
    replayed: int
    duration_seconds: float
    generation: int
    nonce: bytes
    fresh: bool
    row: int
    ring_proof: bool = False
