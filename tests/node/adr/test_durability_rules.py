"""Tests for those of the durability rules D1 to D16 that involve only the log.

The decision table and the crash states are tested in separate files.
"""

from __future__ import annotations

import dataclasses
import errno
import itertools
import shutil
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from raftkv_node._engine import LogCorrupt, LogIndex, Ring, RingFull, RingImage, log_encode, log_scan
from raftkv_node.adr.errors import Refusal, Refused
from raftkv_node.adr.files import Files
from raftkv_node.adr.log import Log
from raftkv_node.adr.manifest import State
from raftkv_node.adr.records import entry, hard_state, record_bytes
from raftkv_node.adr.ring_file import DATA_OFFSET_BYTES, HEADER_PAGE_BYTES, decode_header, read_headers
from raftkv_node.adr.ring_log import RingLog
from raftkv_node.adr.segments import SEGMENT_HEADER_BYTES

from tests.support.adr.crash import laboratory, newest, ring_image
from tests.support.adr.harness import SMALL_RING_BYTES, Machine, Member, append_durably, entries, until

SEED = 0x5EED
EXHAUSTIVE_WORDS = 12


@pytest.fixture
def path() -> Iterator[Path]:
    folder = laboratory()
    file = folder / "a.ring"
    file.write_bytes(bytes(DATA_OFFSET_BYTES + 2048))
    yield file
    shutil.rmtree(folder)


def ring_at(path: Path, generation: int = 1, start_lsn: int = 0, seed: int = SEED) -> Ring:
    return Ring(str(path), path.stat().st_size, generation, seed, start_lsn)


def scan_end(path: Path, start: int = 0, generation: int = 1, seed: int = SEED) -> tuple[int, str | None]:
    image = RingImage.load(str(path), path.stat().st_size - DATA_OFFSET_BYTES)
    end, _, why, _ = image.scan(start, generation, seed)
    return end, why


def poke(path: Path, offset: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


# --- D1 ---


def test_d1_record_forged_inside_a_payload_is_not_recovered(path: Path) -> None:
    """A client writes an encoded record with the right alignment and LSN. It is invalid without the secret."""
    index = LogIndex()
    forged = log_encode([entry(9, 9, 0, b"forged")], 128, 0, 1, SEED + 1, LogIndex())
    ring = ring_at(path)
    ring.append([entry(1, 1, 0, bytes(64) + forged)], index)
    poke(path, DATA_OFFSET_BYTES, bytes(64))
    assert scan_end(path) == (0, None)
    image = RingImage.load(str(path), 2048)
    assert not image.holds_any(1, SEED)


def test_d1_records_are_aligned_and_never_wrap_around_the_ring(path: Path) -> None:
    ring, index = ring_at(path), LogIndex()
    for number in range(1, 40):
        start, end = ring.append([entry(1, number, 0, bytes(300))], index)
        assert start % 64 == end % 64 == 0
        _, lsn, size = index.locate(number, number + 1, 1)[0]
        assert lsn % 2048 + size <= 2048
        ring.set_reclaimed(end)


def test_d1_a_record_larger_than_half_of_the_ring_is_refused(path: Path) -> None:
    ring, index = ring_at(path), LogIndex()
    ring.append([entry(1, 1, 0, bytes(1024 - 64))], index)
    with pytest.raises(ValueError, match="half"):
        ring.append([entry(1, 2, 0, bytes(1024))], index)


def test_d1_record_of_half_the_ring_size_fits_at_any_position(path: Path) -> None:
    ring, index = ring_at(path), LogIndex()
    for number in range(1, 40):
        size = 1024 - 64 if number % 3 == 0 else 64 * (number % 7)
        _, end = ring.append([entry(1, number, 0, bytes(size))], index)
        ring.set_reclaimed(end)


# --- D2 ---


def three_batches(path: Path) -> list[int]:
    ring, index = ring_at(path), LogIndex()
    return [ring.append(entries(1, 1 + 2 * n, 2), index)[0] for n in range(3)] + [ring.durable_lsn]


def test_d2_recovery_stops_at_a_torn_record_in_the_last_batch(path: Path) -> None:
    starts = three_batches(path)
    poke(path, DATA_OFFSET_BYTES + starts[2] + 70, b"torn")
    assert scan_end(path) == (starts[2], None), "the valid record after it is also dropped"


def test_d2_damaged_record_before_the_last_batch_is_corruption(path: Path) -> None:
    starts = three_batches(path)
    poke(path, DATA_OFFSET_BYTES + starts[1] + 70, b"rot")
    end, why = scan_end(path)
    assert end == starts[1]
    assert why is not None
    assert "durable" in why


def test_d2_recovery_scan_ignores_already_drained_records(path: Path) -> None:
    starts = three_batches(path)
    poke(path, DATA_OFFSET_BYTES, bytes(64))
    assert scan_end(path, starts[1]) == (starts[3], None)
    assert scan_end(path, starts[3]) == (starts[3], None)


def test_d2_a_log_buffer_read_error_during_recovery_is_reported_as_corruption(path: Path) -> None:
    """A read beyond the end of the file fails like a read of a poisoned page."""
    starts = three_batches(path)
    image = RingImage.load(str(path), 2048)
    assert image.scan(0, 1, SEED)[2] is None
    with path.open("r+b") as file:
        file.truncate(DATA_OFFSET_BYTES + starts[3])
    assert RingImage.load(str(path), 2048).scan(0, 1, SEED)[2] == f"the log buffer cannot be read at LSN {0}"
    with path.open("r+b") as file:
        file.truncate(DATA_OFFSET_BYTES)
    assert "cannot be read" in str(RingImage.load(str(path), 2048).scan(0, 1, SEED)[2])


@pytest.mark.parametrize("page", [1, 2])
def test_d2_a_partly_unreadable_record_is_reported_as_corruption(path: Path, page: int) -> None:
    """Only the header of the last record is readable, and no later record proves that it was durable."""
    path.write_bytes(bytes(DATA_OFFSET_BYTES + 32768))
    ring, index = ring_at(path), LogIndex()
    ring.append([entry(1, 1, 0, b"one")], index)
    last = ring.durable_lsn
    ring.append([entry(1, 2, 0, b"2" * 9000)], index)
    ring.close()
    with path.open("r+b") as file:
        file.truncate(DATA_OFFSET_BYTES + page * 4096)
    end, count, why, _ = RingImage.load(str(path), 32768).scan(0, 1, SEED)
    assert (end, count) == (last, 1)
    assert why == f"the log buffer cannot be read at LSN {last}"


def test_d2_segment_scan_distinguishes_a_torn_tail_from_corruption() -> None:
    index = LogIndex()
    first = log_encode(entries(1, 1, 2), 0, 0, 1, SEED, index)
    second = log_encode(entries(1, 3, 2), len(first), len(first), 1, SEED, index)
    whole = first + second
    assert log_scan(whole, 0, 1, SEED)[:3] == (len(whole), 4, None)
    torn = whole[: len(first) + 70] + b"torn" + whole[len(first) + 74 :]
    assert log_scan(torn, 0, 1, SEED)[:3] == (len(first), 2, None)
    rotten = b"rot" + whole[3:]
    assert log_scan(rotten, 0, 1, SEED)[2] is not None


def test_d2_an_unreadable_segment_is_reported_as_corrupt_in_disk_mode(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = Member(folder, Machine(), ring=False).make()
    log, _ = member.open()
    append_durably(log, entries(1, 1, 3))
    log.close(clean=False)
    read = Path.open

    def fails(path: Path, *arguments: Any, **options: Any) -> Any:
        if path.suffix == ".seg":
            raise OSError(errno.EIO, "Input/output error")
        return read(path, *arguments, **options)

    monkeypatch.setattr(Path, "open", fails)
    with pytest.raises(Refused) as refused:
        member.open()
    assert refused.value.kind == Refusal.CORRUPT


# --- D3 ---


def test_d3_truncated_torn_tail_does_not_reappear_after_a_restart(folder: Path) -> None:
    """Disk mode: a batch of three is torn in its first record."""
    member = Member(folder, Machine(), ring=False).make()
    log, _ = member.open()
    keep = append_durably(log, entries(1, 1, 2))
    append_durably(log, entries(1, 3, 3))
    log.close(clean=False)
    poke(member.segments()[0], SEGMENT_HEADER_BYTES + keep + 66, b"torn")
    log, recovered = member.open()
    assert (recovered.last_index, recovered.torn_tail_bytes) == (2, 2 * 128)
    assert member.segments()[0].stat().st_size == SEGMENT_HEADER_BYTES + keep, "cut off"
    append_durably(log, entries(2, 3, 1))
    log.close(clean=False)
    log, recovered = member.open()
    assert [(item.term, item.index) for item in recovered.entries] == [(1, 1), (1, 2), (2, 3)]
    log.close()


def test_d3_a_reopened_log_continues_at_its_previous_end_position(either: Member) -> None:
    log, _ = either.open()
    end = append_durably(log, entries(1, 1, 4))
    log.close(clean=False)
    log, _ = either.open()
    assert log.durable_lsn >= end
    if isinstance(log, RingLog):
        assert log._header.start_lsn == end
        assert log.stats()["drained_lsn"] == end, "recovered records are on disk before open returns"
    log.close()


# --- D4 ---


def test_d4_each_batch_issues_one_memory_fence(member: Member) -> None:
    log, _ = member.open()
    for count in (1, 5, 20):
        before = log.stats()["fences"]
        log.append(entries(1, log.last_index + 1, count))
        assert log.stats()["fences"] == before + 1
    log.close()


def test_d4_memory_writes_and_cache_line_flushes_precede_the_memory_fence(path: Path) -> None:
    ring, index = ring_at(path), LogIndex()
    recording = ring.record()
    ring.append(entries(1, 1, 3), index)
    assert recording.kinds() == "sfF"
    assert recording.uncertain(len(recording)) == []
    assert recording.uncertain(2) != []


@pytest.mark.parametrize("payload_bytes", [0, 1, 64, 100, 900])
def test_d4_every_cache_line_of_a_batch_is_flushed_before_the_fence(path: Path, payload_bytes: int) -> None:
    """The recorder counts the lines that the flush's loop reaches, not the range that it was asked for."""
    ring, index = ring_at(path), LogIndex()
    recording = ring.record()
    for number in (1, 2):
        ring.append([entry(1, number, 0, b"x" * payload_bytes)], index)
        assert recording.uncertain(len(recording)) == []
        assert recording.uncertain(len(recording) - 1) != []
    assert recording.image(len(recording), []) == path.read_bytes(), "the recorded image equals the mapped file"
    ring.close()


def test_d4_disk_mode_reports_durability_only_after_the_sync(folder: Path) -> None:
    class Slow(Files):
        syncing: Any = None

        def fdatasync(self, fd: int) -> None:
            assert self.syncing is None or self.syncing(), "durability was reported before the sync finished"
            super().fdatasync(fd)

    files = Slow()
    member = Member(folder, Machine(), ring=False).make()
    log, _ = member.open(files=files)
    seen: list[int] = []
    log.on_durable = seen.append
    before = log.durable_lsn
    files.syncing = lambda: log.durable_lsn == before and not seen
    lsn = log.append(entries(1, 1, 2))
    until(lambda: seen or log.failed)
    assert (log.failed, log.durable_lsn, seen) == (None, lsn, [lsn])
    files.syncing = None
    log.close()


# --- D5 ---


def test_d5_every_segment_begins_with_hard_state_membership_and_log_position_records(either: Member) -> None:
    log, _ = either.open(segment_size_bytes=1024)
    for first in range(1, 41, 2):
        append_durably(log, [hard_state(first, 7, first - 1), *entries(first, first, 2)])
        if isinstance(log, RingLog):
            log.drain()
    log.close(clean=False)
    assert len(either.segments()) > 3
    for segment in either.segments():
        data = segment.read_bytes()[SEGMENT_HEADER_BYTES:]
        types = [data[at + 9] for at in (0, 64, 128)]
        assert types == [2, 3, 4], segment


# --- D6 ---


class OrderRecorder(Files):
    """Records segment syncs and manifest updates in order."""

    def __init__(self) -> None:
        self.done: list[str] = []

    def fdatasync(self, fd: int) -> None:
        super().fdatasync(fd)
        self.done.append("segment synced")

    def rename(self, source: Path, target: Path) -> None:
        super().rename(source, target)
        self.done.append("manifest")


def test_d6_log_buffer_space_is_reclaimed_after_segment_manifest_and_header_writes(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = OrderRecorder()
    log, _ = member.open(files=files)
    assert isinstance(log, RingLog)
    log.append(entries(1, 1, 3))
    files.done.clear()
    flip = RingLog._write_next_header

    def flipped(self: RingLog, **changes: Any) -> None:
        assert self._ring.reclaimed_lsn < self._ring.durable_lsn
        flip(self, **changes)
        files.done.append("header")

    monkeypatch.setattr(RingLog, "_write_next_header", flipped)
    log.drain()
    assert files.done == ["segment synced", "manifest", "header"]
    assert log._ring.reclaimed_lsn == log.durable_lsn
    log.close(clean=False)


def test_d6_undrained_bytes_are_never_overwritten(path: Path) -> None:
    ring, index = ring_at(path), LogIndex()
    kept = []
    with pytest.raises(RingFull):
        for number in range(1, 100):
            kept.append(ring.append([entry(1, number, 0, b"%d" % number)], index)[1])
    assert scan_end(path) == (kept[-1], None)
    with pytest.raises(ValueError, match="exceed the durable LSN"):
        ring.set_reclaimed(kept[-1] + 64)


# --- D7 ---


def test_d7_recovery_uses_the_newest_valid_copy_of_the_log_buffer_header(member: Member) -> None:
    log, _ = member.open()
    assert isinstance(log, RingLog)
    for first in range(1, 6):
        log.append(entries(1, first, 1))
        log.drain()
    log.close(clean=False)
    ring = member.rings()[0]
    both = read_headers(ring.path)
    assert [header.sequence for header in both] == [ring.header.sequence, ring.header.sequence - 1]
    poke(ring.path, ring.header.sequence % 2 * HEADER_PAGE_BYTES + 20, b"\xff\xff")
    older = member.rings()[0].header
    assert older.sequence == ring.header.sequence - 1
    assert older.reclaimed_lsn < ring.header.reclaimed_lsn
    log, recovered = member.open()
    assert recovered.last_index == 5, "an older copy only reclaims less"
    log.close()


@pytest.mark.parametrize("size_bytes", [0, DATA_OFFSET_BYTES, DATA_OFFSET_BYTES + 1, 1 << 40, 1 << 62])
def test_d7_header_copy_with_an_invalid_ring_size_is_ignored(member: Member, size_bytes: int) -> None:
    log, _ = member.open()
    log.append([hard_state(1, 1, 0)])
    log.close(clean=False)
    (ring,) = member.rings()
    bad = dataclasses.replace(ring.header, size_bytes=size_bytes, sequence=9)
    poke(ring.path, HEADER_PAGE_BYTES, bad.encode())
    assert decode_header(bad.encode()) is None
    log, recovered = member.open()
    assert recovered.hard_state.term == 1, "the other copy is used"
    log.close()


def test_d7_torn_header_update_leaves_a_valid_header(path: Path) -> None:
    """Tries every subset of the words that a header update writes."""
    from raftkv_node.adr.ring_file import RingHeader

    header = RingHeader(0, 1, 2, 3, b"u" * 16, b"d" * 16, 16384, 5, 0, 0, None, False, "power", "b", "h", "f")
    ring = ring_at(path)
    ring.store_header(0, header.encode())
    ring.store_header(1, dataclasses.replace(header, sequence=1).encode())
    recording = ring.record()
    ring.store_header(0, dataclasses.replace(header, sequence=2, reclaimed_lsn=640).encode())
    counts = recording.uncertain(1)
    assert len(counts) <= EXHAUSTIVE_WORDS
    for choices in itertools.product((0, 1), repeat=len(counts)):
        image = recording.image(1, choices)
        copies = [decode_header(image[at : at + HEADER_PAGE_BYTES]) for at in (0, HEADER_PAGE_BYTES)]
        sequences = {copy.sequence for copy in copies if copy is not None}
        assert 1 in sequences
        assert 2 not in sequences or all(choices)


@pytest.mark.slow
def test_d7_any_partially_persisted_batch_recovers_to_a_prefix(path: Path) -> None:
    ring, index = ring_at(path), LogIndex()
    ring.append([hard_state(1, 1, 0)], index)
    recording = ring.record()
    start, end = ring.append([hard_state(2, 1, 0), hard_state(2, 1, 1)], index)
    counts = recording.uncertain(2)
    assert len(counts) <= 16
    prefixes = {start, start + 64, end}
    for choices in itertools.product((0, 1), repeat=len(counts)):
        path.write_bytes(recording.image(2, choices))
        found, why = scan_end(path)
        assert why is None
        assert found in prefixes
        assert found != end or all(choices)
    path.write_bytes(ring_image(recording, len(recording), newest))
    assert scan_end(path) == (end, None)


def test_d7_torn_write_over_old_records_is_never_accepted_as_a_record(path: Path) -> None:
    """Any mix of words from reclaimed and new records makes the scan stop at a record boundary."""
    ring, index = ring_at(path), LogIndex()
    for number in range(1, 33):
        ring.append([hard_state(1, 1, number)], index)
        ring.set_reclaimed(ring.durable_lsn)
    recording = ring.record()
    start, end = ring.append([hard_state(1, 1, 40)], index)
    assert start == 2048
    counts = recording.uncertain(2)
    for choices in itertools.product((0, 1), repeat=len(counts)):
        path.write_bytes(recording.image(2, choices))
        assert scan_end(path, start) == (end if all(choices) else start, None)


# --- D8 and generations ---


def test_d8_reused_ring_file_exposes_no_record_of_the_previous_generation(path: Path) -> None:
    """A torn record at the LSN of a dropped record from the previous generation is never read as a mix of both."""
    first, index = ring_at(path, 1), LogIndex()
    first.append([hard_state(1, 1, 1), hard_state(1, 1, 2)], index)
    first.close()
    second = ring_at(path, 2, 0)
    recording = second.record()
    second.append([hard_state(1, 1, 9)], LogIndex())
    counts = recording.uncertain(2)
    for choices in itertools.product((0, 1), repeat=len(counts)):
        path.write_bytes(recording.image(2, choices))
        assert scan_end(path, 0, 2) == (64 if all(choices) else 0, None)


def test_d8_each_log_generation_uses_a_new_log_buffer_file_with_a_new_uuid_and_secret(member: Member) -> None:
    seen = []
    for _ in range(3):
        log, _ = member.open()
        manifest = member.manifest()
        seen.append((manifest.ring_uuid, manifest.secret, manifest.ring_file, manifest.nonce))
        assert [ring.path.name for ring in member.rings()] == [manifest.ring_file]
        log.close(clean=False)
    assert all(len(set(column)) == 3 for column in zip(*seen, strict=True))


# --- D9 ---


def test_d9_clean_shutdown_is_recorded_in_log_buffer_and_manifest(member: Member) -> None:
    log, _ = member.open()
    end = append_durably(log, entries(1, 1, 3))
    assert member.manifest().state == State.DIRTY
    assert not member.rings()[0].header.clean
    log.close()
    manifest, header = member.manifest(), member.rings()[0].header
    assert (manifest.state, manifest.drained_lsn) == (State.CLEAN, end)
    assert (header.clean, header.reclaimed_lsn) == (True, end)


# --- D11 ---


def test_d11_log_files_are_accessible_only_to_their_owner(member: Member) -> None:
    log, _ = member.open()
    append_durably(log, entries(1, 1, 1))
    log.close()
    for found in member.folder.rglob("*"):
        if found.is_file():
            assert found.stat().st_mode & 0o777 == 0o600, found
    assert member.ring_directory == member.pmem / "00000000000000c1" / "3"


def test_d11_missing_log_buffer_directory_is_reported_and_not_created(member: Member) -> None:
    shutil.rmtree(member.pmem)
    with pytest.raises(Refused, match="does not exist") as caught:
        member.open()
    assert caught.value.kind == Refusal.ABSENT
    assert not member.pmem.exists()


# --- D14 ---


def test_d14_the_newest_segment_is_never_deleted(either: Member) -> None:
    log, _ = either.open()
    append_durably(log, entries(1, 1, 5))
    if isinstance(log, RingLog):
        log.drain()
    log.release(1000)
    log._release_segments()
    assert log.stats()["segments"] == 1
    log.close()
    log, recovered = either.open()
    assert recovered.last_index == 5
    log.close()


def test_d16_record_with_a_newer_format_version_is_an_error(path: Path) -> None:
    """A record from a newer release has a valid checksum but an unknown version."""
    from raftkv_node._engine import crc32c

    three_batches(path)
    data = bytearray(path.read_bytes()[DATA_OFFSET_BYTES : DATA_OFFSET_BYTES + 128])
    data[8] = 2
    (length,) = struct.unpack_from("<I", data, 4)
    struct.pack_into("<I", data, 0, crc32c(bytes(data[4 : 64 + length]), SEED))
    poke(path, DATA_OFFSET_BYTES, bytes(data))
    end, why = scan_end(path)
    assert end == 0
    assert why is not None
    assert "version 2" in why
    with pytest.raises(LogCorrupt):
        LogIndex().absorb(bytes(data), 0, 1, SEED)


def test_record_sizes_match_the_documented_format() -> None:
    assert record_bytes(0) == 64
    assert record_bytes(1) == 128
    assert SMALL_RING_BYTES > DATA_OFFSET_BYTES
    assert Log.open is RingLog.open
