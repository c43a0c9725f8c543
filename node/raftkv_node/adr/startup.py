"""Opens a log: inspects it, applies the decision table, recovers it, and starts a new generation (D3, D8).

Correctness depends on the order of the steps:

1. `scan` takes the locks and reads the manifest, the log buffer's headers and the host's properties. It applies the
   decision table, compares the detected durability level with the required one, and scans the segments and the log
   buffer. A refusal in this read-only phase leaves all files unchanged.
2. `recovery` syncs the data that was found, truncates dropped tails, and copies the log buffer's undrained records to
   segments.
3. `next_generation` creates the next generation, and deletes the files of older generations.
"""

from __future__ import annotations

import os
import time
from dataclasses import dataclass

from raftkv_node._engine import LogIndex
from raftkv_node.adr import os_errors
from raftkv_node.adr.decision_table import Verdict
from raftkv_node.adr.disk_log import DiskLog
from raftkv_node.adr.errors import (
    Unusable,
)
from raftkv_node.adr.local_disk_log import LocalDiskLog
from raftkv_node.adr.log import Log
from raftkv_node.adr.manifest import (
    Manifest,
    State,
)
from raftkv_node.adr.next_generation import start_disk_log, start_ring_log
from raftkv_node.adr.open_state import OpenState, Recovered, ScanResult
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.recovered import build_recovered
from raftkv_node.adr.recovery import mark_clean, recover, set_aside_abandoned_rings
from raftkv_node.adr.ring_log import RingLog, check_ring_size
from raftkv_node.adr.scan import (
    new_open_state,
    scan_log,
)
from raftkv_node.adr.segments import Segments


def open_log(options: LogOptions) -> tuple[Log, Recovered]:
    """Opens or creates a member's log, and returns it with its recovered contents. Implements `Log.open`."""
    options.check()
    started_at = time.monotonic()
    state = new_open_state(options)
    try:
        scan = scan_log(state)
        if options.adr_path is not None:
            check_ring_size(state.index, options)
        log = _start_log(state, scan)
        recovered = build_recovered(state, scan, log, started_at)
        log.run()
        return log, recovered
    except BaseException as error:
        release_resources(state)
        if isinstance(error, OSError):
            raise Unusable(os_errors.describe_error(os_errors.with_path(options.segment_folder, error))) from error
        raise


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
        scan.tail_bytes,
        scan.torn_tail_bytes,
    )


def _start_log(state: OpenState, scan: ScanResult) -> RingLog | LocalDiskLog | DiskLog:
    """Completes recovery (D3), then starts the next generation (D8). This is the first step that changes the log."""
    set_aside_abandoned_rings(state)
    recover(state, scan)
    disk_log = state.options.adr_path is None
    return start_disk_log(state, scan) if disk_log else start_ring_log(state, scan)
