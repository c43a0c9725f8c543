"""Injected bugs (contracts D1 to D9). Crash-state exploration must detect each one, or it has a blind spot.

Each bug is an ordering mistake that is patched into the real code while a scenario is explored.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from raftkv_node.adr import local_disk_ring, next_generation
from raftkv_node.adr import log as log_module
from raftkv_node.adr.files import Files
from raftkv_node.adr.local_disk_ring import LocalDiskRing
from raftkv_node.adr.manifest import State
from raftkv_node.adr.records import RECORD_ALIGN_BYTES, hard_state
from raftkv_node.adr.ring_file import HEADER_PAGE_BYTES, RingFile, ring_files, zero_records
from raftkv_node.adr.ring_log import RingLog
from raftkv_node.adr.segments import SEGMENT_HEADER_BYTES, Segments

from tests.support.adr.crash import Traced
from tests.support.adr.crash_generations import SEED, cancelling_seed
from tests.support.adr.crash_generations import explore as explore_generations
from tests.support.adr.crash_scenarios import SCENARIOS, run
from tests.support.adr.crash_states import Bounds, Tally
from tests.support.adr.harness import last_lsn

Patch = Callable[[pytest.MonkeyPatch], None]


@dataclass(frozen=True)
class InjectedBug:
    name: str
    scenario: str
    patch: Patch | None = None
    options: dict[str, Any] = field(default_factory=dict)


def reclaim_before_manifest(patch: pytest.MonkeyPatch) -> None:
    write = RingLog._write_manifest

    def header_first(self: Any, manifest: Any) -> None:
        self._header = dataclasses.replace(
            self._header, sequence=self._header.sequence + 1, reclaimed_lsn=manifest.drained_lsn
        )
        self._ring.store_header(self._header.sequence % 2, self._header.encode())
        write(self, manifest)

    patch.setattr(RingLog, "_write_next_header", lambda self, **_: None)
    patch.setattr(RingLog, "_write_manifest", header_first)


def manifest_before_segment(patch: pytest.MonkeyPatch) -> None:
    def no_sync(self: Any, end_lsn: int) -> None:
        self._unsynced = False
        self._chain[-1].end_lsn = end_lsn

    patch.setattr(Segments, "sync", no_sync)


def segments_read_to_their_last_byte(patch: pytest.MonkeyPatch) -> None:
    read = Segments._read_segment

    def to_the_end(self: Any, path: Path, start: int, end: int, index: Any) -> Any:
        return read(self, path, start, max(end, last_lsn(path, start)), index)

    patch.setattr(Segments, "_read_segment", to_the_end)
    for files in (Files, Traced):
        patch.setattr(files, "truncate", lambda self, fd, size_bytes: None)


def segment_without_hard_state(patch: pytest.MonkeyPatch) -> None:
    preamble = log_module.Log._preamble
    patch.setattr(
        log_module.Log, "_preamble", lambda self: [r for r in preamble(self) if r[0] != hard_state(0, 0, 0)[0]]
    )


def scan_from_the_first_record(patch: pytest.MonkeyPatch) -> None:
    load = RingFile.load

    def wrong(self: RingFile) -> Any:
        image, first = load(self), self.header.start_lsn

        class FromTheFirst:
            holds_any, linear = image.holds_any, image.linear

            def scan(self, start_lsn: int, generation: int, seed: int) -> Any:
                return image.scan(first, generation, seed)

        return FromTheFirst()

    patch.setattr(RingFile, "load", wrong)


def no_generation_bump(patch: pytest.MonkeyPatch) -> None:
    following = next_generation._next_manifest

    def same(opened: Any, findings: Any, mode: Any) -> Any:
        manifest = following(opened, findings, mode)
        return manifest.replace(generation=manifest.generation - (findings.previous is not None))

    patch.setattr(next_generation, "_next_manifest", same)


def generation_reused_after_prepared(patch: pytest.MonkeyPatch) -> None:
    following = next_generation._next_manifest

    def reused(opened: Any, findings: Any, mode: Any) -> Any:
        manifest = following(opened, findings, mode)
        reuse = findings.previous is not None and findings.previous.state == State.PREPARED
        return manifest.replace(generation=manifest.generation - reuse)

    patch.setattr(next_generation, "_next_manifest", reused)


def old_ring_unlinked_first(patch: pytest.MonkeyPatch) -> None:
    prepare = next_generation._prepare

    def too_early(opened: Any, found: Any, folder: Path) -> Path:
        for ring in ring_files(folder):
            opened.options.files.unlink(ring)
        return prepare(opened, found, folder)

    patch.setattr(next_generation, "_prepare", too_early)


def clean_before_drained(patch: pytest.MonkeyPatch) -> None:
    def wrong(self: Any) -> None:
        self._write_manifest(self._manifest.replace(state=State.CLEAN))
        self.drain()

    patch.setattr(RingLog, "_mark_clean", wrong)


def zeroed_before_the_manifest(patch: pytest.MonkeyPatch) -> None:
    def wrong(self: Any, manifest: Any) -> None:
        if self._closing:
            zero_records(self._files, self._path, self._header.size_bytes, 0, manifest.drained_lsn)
        write(self, manifest)

    write = RingLog._write_manifest
    patch.setattr(RingLog, "_write_manifest", wrong)


def acknowledged_before_the_flush_of_the_disk(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Traced, "fdatasync", lambda self, fd: None)


def zeros_over_the_last_record(patch: pytest.MonkeyPatch) -> None:
    zero_ahead = Segments._zero_ahead
    patch.setattr(Segments, "_zero_ahead", lambda self, end: zero_ahead(self, end - RECORD_ALIGN_BYTES))


def zeros_over_durable_records(patch: pytest.MonkeyPatch) -> None:
    """Extends a segment's zeroed space from too early an offset, which overwrites durable records."""
    zero_ahead = Segments._zero_ahead

    def from_the_start(self: Any, end: int) -> None:
        segment = self._chain[-1]
        synced = segment.offset(segment.end_lsn)
        zero_ahead(self, end if synced == SEGMENT_HEADER_BYTES else min(end, synced - RECORD_ALIGN_BYTES))

    patch.setattr(Segments, "_zero_ahead", from_the_start)


def last_block_not_padded(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(local_disk_ring, "block_end", lambda lsn: lsn)


def buffer_written_without_sync(patch: pytest.MonkeyPatch) -> None:
    def write(self: Any, fd: int, *pieces: tuple[int, memoryview]) -> None:
        for offset, data in pieces:
            self._files.pwrite(fd, data, offset)
        if fd == self._header_fd:
            self._files.fdatasync(fd)

    patch.setattr(LocalDiskRing, "_write", write)


def both_headers_written_at_once(patch: pytest.MonkeyPatch) -> None:
    def store(self: Any, _copy: int, header: bytes) -> None:
        page = memoryview(header.ljust(HEADER_PAGE_BYTES, b"\0"))
        self._write(self._header_fd, (0, page), (HEADER_PAGE_BYTES, page))

    patch.setattr(LocalDiskRing, "store_header", store)


BUGS = (
    InjectedBug("missing flush", "batches of few words", options={"without": "flush"}),
    InjectedBug("missing fence", "batches of few words", options={"without": "fence"}),
    InjectedBug("acknowledged before the fence", "batches of few words", options={"early_ack": 1}),
    InjectedBug("drained past durable", "drain, header flip, reclaim", options={"early_drain": 1}),
    InjectedBug("reclaimed before the manifest", "drain, header flip, reclaim", reclaim_before_manifest),
    InjectedBug("manifest before the segment's sync", "drain, header flip, reclaim", manifest_before_segment),
    InjectedBug("segment bytes past drained_lsn", "recovery after a power cut", segments_read_to_their_last_byte),
    InjectedBug("segment without HardState", "segments released", segment_without_hard_state),
    InjectedBug("scan from the wrong start after a wrap", "drain, header flip, reclaim", scan_from_the_first_record),
    InjectedBug("no generation bump", "recovery after a power cut", no_generation_bump),
    InjectedBug("generation reused after prepared", "switch after a clean shutdown", generation_reused_after_prepared),
    InjectedBug("generation not in the checksum", ""),
    InjectedBug("old ring unlinked before the new one", "recovery after a kill", old_ring_unlinked_first),
    InjectedBug("marked clean before all is drained", "clean shutdown", clean_before_drained),
    InjectedBug("zeroed before the manifest", "clean shutdown", zeroed_before_the_manifest),
    InjectedBug(
        "disk mode: acknowledged before the sync", "disk mode, batches", acknowledged_before_the_flush_of_the_disk
    ),
    InjectedBug("disk mode: zeros over the last record", "disk mode, batches", zeros_over_the_last_record),
    InjectedBug("disk mode: zeros over durable records", "disk mode, batches", zeros_over_durable_records),
    InjectedBug("local disk: acknowledged before the sync", "local disk, clean shutdown", buffer_written_without_sync),
    InjectedBug("local disk: last block not padded", "local disk, snapshot installed", last_block_not_padded),
    InjectedBug("local disk: both headers written at once", "local disk, clean shutdown", both_headers_written_at_once),
)


def explore(plant: InjectedBug, seed: int, bounds: Bounds) -> Tally:
    """Explores the bug's scenario with the bug injected. The result should contain at least one violation."""
    if not plant.scenario:
        return explore_generations(cancelling_seed(SEED, 1, 2))
    (scenario,) = (found for found in SCENARIOS if found.name == plant.scenario)
    with pytest.MonkeyPatch.context() as patch:
        if plant.patch is not None:
            plant.patch(patch)
        return run(scenario, seed, bounds, **plant.options)
