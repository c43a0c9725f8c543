"""Makes the records that the scan found durable in segments (D3, step 2 in `startup`)."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

from raftkv_node.adr.errors import Unusable
from raftkv_node.adr.files import make_directory, sync_file
from raftkv_node.adr.manifest import (
    MANIFEST_FILE,
    Manifest,
    State,
    write_manifest,
)
from raftkv_node.adr.next_generation import open_ring, use_manifest
from raftkv_node.adr.open_state import OpenState, ScanResult
from raftkv_node.adr.ring_file import (
    DAMAGED_SUFFIX,
    HEADER_COPIES,
    zero_records,
)
from raftkv_node.adr.scan import (
    continues_segment,
    generation_of,
    ring_chunks,
)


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
    if scan.tail_bytes:
        _replay(state, scan)


def _free_space(state: OpenState, scan: ScanResult, proven_lsn: int, committed_index: Callable[[], int]) -> None:
    """Deletes old segments if the disk has too little free space for recovery (D14).

    Only segments that are kept for lagging members are deleted, and no more than necessary. The manifest must already
    be synced, so that a power loss cannot bring back an older manifest that depends on these segments.
    """
    options, segments = state.options, state.segments
    needed = scan.tail_bytes + max(0, segments.end_lsn - proven_lsn) + options.spare_bytes
    if options.files.free_bytes(options.segment_folder) >= needed:
        return
    committed = committed_index()
    while committed and options.files.free_bytes(options.segment_folder) < needed:
        if not segments.release(committed + 1, state.index, proven_lsn=proven_lsn, max_segments=1):
            return


def mark_clean(state: OpenState, scan: ScanResult, previous: Manifest) -> None:
    """Marks a log that is not open as clean (D9). All its records must already be in synced segments.

    The writes follow the same order as in a drain (D6), and the buffer is zeroed once the manifest is clean.
    """
    files, data_dir = state.options.files, state.options.data_dir
    drained = previous.replace(drained_lsn=scan.end_lsn)
    observed = scan.verdict.ring
    if observed is not None:
        write_manifest(files, data_dir, drained)
        use_manifest(state, drained)
        ring = open_ring(state, scan, observed.path, observed.header.size_bytes)
        try:
            # With only one new copy, damage to it would let an old disk take the zeroed buffer for a drained one.
            for sequence in range(observed.header.sequence + 1, observed.header.sequence + 1 + HEADER_COPIES):
                header = dataclasses.replace(observed.header, sequence=sequence, reclaimed_lsn=scan.end_lsn, clean=True)
                ring.store_header(sequence % HEADER_COPIES, header.encode())
        finally:
            ring.close()
    write_manifest(files, data_dir, drained.replace(state=State.CLEAN))
    if observed is not None:
        size_bytes = observed.header.size_bytes
        try:
            zero_records(files, observed.path, size_bytes, 0, size_bytes)  # A torn batch may follow the last record.
        except OSError as error:
            raise Unusable(
                f"the log is drained and marked clean, but its buffer {observed.path} cannot be zeroed "
                f"({error.strerror}): delete that file to remove the values in it"
            ) from error


def _replay(state: OpenState, scan: ScanResult) -> None:
    """Copies the log buffer's undrained records to segments and syncs them.

    No fence is needed, because the bytes that were read are copied whether or not their writer fenced them.
    """
    assert scan.previous is not None and scan.verdict.ring is not None
    generation = generation_of(scan.previous)
    segments, start = state.segments, scan.previous.drained_lsn
    if continues_segment(state, start, generation):
        segments.reopen()
    else:
        segments.start(generation, start)
    for lsn, data in ring_chunks(scan.verdict.ring, generation, start, scan.end_lsn):
        segments.write(data, lsn, state.index.last[0])
    segments.sync(scan.end_lsn)
