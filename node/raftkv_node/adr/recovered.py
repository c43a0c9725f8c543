"""Builds the `Recovered` result that `Log.open` returns."""

from __future__ import annotations

import time

from raftkv_node.adr.disk_durability import VOLATILE_FILE_SYSTEMS
from raftkv_node.adr.environment import Medium
from raftkv_node.adr.errors import Refusal, Refused
from raftkv_node.adr.log import Log
from raftkv_node.adr.open_state import OpenState, Recovered, ScanResult
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.records import MARK_SNAPSHOT, MARK_USER, HardState, Mark, StoredEntry


def build_recovered(state: OpenState, scan: ScanResult, log: Log, started_at: float) -> Recovered:
    """Returns the recovered contents of a log that was just opened.

    Raises `Refused` (corrupt) if an entry that recovery found cannot be read back.
    """
    index = state.index
    last_index, last_term = index.last
    first_index = index.first_index
    lo = max(first_index, index.tail(state.options.recovered_entries_bytes))
    entries: list[StoredEntry] = []
    while lo <= last_index:
        read = log.read_entries(lo, last_index + 1, state.options.recovered_entries_bytes)
        if not read:
            raise Refused(Refusal.CORRUPT, f"entry {lo} of the log cannot be read back")
        entries += read
        lo = read[-1].index + 1
    membership = index.configuration
    snapshot = index.mark(MARK_SNAPSHOT)
    return Recovered(
        hard_state=HardState(*index.hard_state),
        configuration=Mark(*membership) if membership is not None else None,
        snapshot=Mark(*snapshot) if snapshot is not None else None,
        marks={item[0]: Mark(*item[1:]) for item in index.marks_from(MARK_USER)},
        first_index=first_index,
        last_index=last_index,
        last_term=last_term,
        base_term=index.term(first_index - 1) or 0,
        entries=entries,
        torn_tail_bytes=scan.torn_tail_bytes,
        replayed=scan.replayed,
        duration_seconds=time.monotonic() - started_at,
        generation=state.generation.number,
        nonce=bytes.fromhex(state.manifest.nonce),
        fresh=scan.previous is None,
        row=scan.verdict.row,
        ring_proof=_ring_proves(state.options, scan),
    )


def _ring_proves(options: LogOptions, scan: ScanResult) -> bool:
    """Returns whether the recovered log buffer proves that this disk is not an older copy (M5).

    An in-use log buffer belongs to the newest generation (rows 5 to 7 of the decision table), and the disk has every
    record that the buffer has reclaimed (row 12). A buffer that is marked clean proves nothing, because the member may
    have left it behind when it moved to another host. Neither does a buffer in an ordinary file, on the disk's own
    file system or on a restorable volume, because it may have been restored together with the disk.
    """
    ring = scan.verdict.ring
    if ring is None or ring.header.clean or options.adr_restorable:
        return False
    if scan.previous is not None and scan.previous.local_disk:
        return False
    outside = scan.probe.identity != options.environment.probe_disk(options.data_dir).identity
    memory = scan.probe.medium == Medium.PMEM or scan.probe.file_system in VOLATILE_FILE_SYSTEMS
    return outside and memory
