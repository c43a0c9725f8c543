"""Failing, stalled and full disks (D6, D15). The log keeps acknowledged entries and reports the fault."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from raftkv_node._engine import RingFull
from raftkv_node.adr.errors import LogFailed, Refused, Unusable
from raftkv_node.adr.files import DirectorySyncFailed, Files, PagedBytes, SyncFailed
from raftkv_node.adr.log import (
    ALARM_FAILING,
    ALARM_FULL,
    ALARM_NO_SPACE,
    ALARM_STALLED,
    PRESSURE_FULL,
    PRESSURE_SHRINK,
    Log,
)
from raftkv_node.adr.records import entry
from raftkv_node.adr.ring_log import DRAIN_TRIES, RingLog
from raftkv_node.adr.segments import (
    LARGE_WRITE_BYTES,
    REBUILT_SUFFIX,
    SEGMENT_HEADER_BYTES,
    Segments,
    decode_header,
    encode_header,
    segment_name,
)

from tests.support.adr.faults import FaultyDisk
from tests.support.adr.harness import NEVER_BYTES, Machine, Member, append_durably, contents, entries, until

SOON_SECONDS = 0.005


def open_log(member: Member, disk: Files, **changes: Any) -> Log:
    log, _ = member.open(files=disk, drain_interval_seconds=SOON_SECONDS, stalled_after_seconds=0.05, **changes)
    return log


def drained(log: Log) -> bool:
    return not log._behind and not log.alarms()


def assert_recovers(member: Member, last_index: int) -> None:
    log, recovered = member.open()
    assert recovered.last_index == last_index
    assert [item.payload for item in recovered.entries] == [b"value-%d" % n for n in range(1, last_index + 1)]
    log.close(clean=False)


# --- failed syncs and writes ---


class EverySecondSyncFails(Files):
    calls = 0

    def fdatasync(self, fd: int) -> None:
        self.calls += 1
        if self.calls % 2 == 0:
            raise SyncFailed(errno.EIO, "Input/output error")
        super().fdatasync(fd)


def test_d15_intermittent_sync_failures_do_not_fail_the_log(member: Member) -> None:
    """Regression: a drain that wrote a segment before it failed counted as another consecutive failure."""
    log, _ = member.open(files=EverySecondSyncFails(), segment_size_bytes=256)
    assert isinstance(log, RingLog)
    for index in range(1, 21):
        log.append(entries(1, index, 1))
    failures = 0
    while log._behind:
        failures += log.background_pass() is not None
        assert log.failed is None, f"after {failures} failures"
    assert failures > 2 * DRAIN_TRIES
    log.close(clean=False)
    assert_recovers(member, 20)


@pytest.mark.parametrize("what", ["failing_syncs", "failing_writes"])
def test_d15_segment_is_rebuilt_after_a_failed_sync_or_write(member: Member, what: str) -> None:
    """The new file is built from the synced prefix and the log buffer. The failed file is never synced again."""
    disk = FaultyDisk()
    log = open_log(member, disk)
    append_durably(log, entries(1, 1, 5))
    until(lambda: drained(log))
    setattr(disk, what, 1)
    append_durably(log, entries(1, 6, 5))
    until(lambda: log.stats()["drain_errors"] == 1)
    until(lambda: drained(log))
    append_durably(log, entries(1, 11, 5))
    until(lambda: drained(log))
    assert log.failed is None
    assert log.stats()["segment_rebuilds"] == 1
    assert disk.synced_again == []
    assert len(log.read_entries(1, 16, 1 << 20)) == 15
    log.close(clean=False)
    disk.power_cut(member.data)
    assert not list(member.data.rglob("*" + REBUILT_SUFFIX))
    assert_recovers(member, 15)


def test_d15_segment_file_is_not_reused_after_its_creation_and_removal_fail(member: Member) -> None:
    """The file of the first attempt still exists, because its header sync and then its removal failed."""
    disk = FaultyDisk()
    log, _ = member.open(files=disk, segment_size_bytes=1024)
    assert isinstance(log, RingLog)
    first = 1
    hit = False
    while not hit:
        assert first < 100, "no segment was created"
        log.append(entries(1, first, 3))
        first += 3
        disk.failing_syncs = disk.failing_unlinks = 1
        with contextlib.suppress(SyncFailed):
            log.drain()
        hit = disk.failing_unlinks == 0
        disk.failing_syncs = disk.failing_unlinks = 0
        log.drain()
    assert disk.synced_again == []
    log.close(clean=False)
    assert_recovers(member, first - 1)


def test_d15_injected_bug_that_retries_a_failed_sync_on_the_same_file_is_detected(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Injected bug: the failed file is kept. The next sync succeeds, and a power cut exposes the lost data."""
    monkeypatch.setattr(Segments, "_suspect", property(lambda self: False, lambda self, value: None), raising=False)
    disk = FaultyDisk()
    log = open_log(member, disk)
    append_durably(log, entries(1, 1, 5))
    until(lambda: drained(log))
    disk.failing_syncs = 1
    append_durably(log, entries(1, 6, 20))
    until(lambda: drained(log))
    log.close(clean=False)
    assert disk.synced_again != []
    disk.power_cut(member.data)
    with pytest.raises(Refused, match="damaged"):
        member.open()


def test_d15_persistent_sync_failures_fail_the_log_after_limited_retries(member: Member) -> None:
    disk = FaultyDisk()
    log = open_log(member, disk)
    append_durably(log, entries(1, 1, 2))
    until(lambda: drained(log))
    reported_errors: list[Exception] = []
    log.on_failed = reported_errors.append
    disk.failing_syncs = 1000
    append_durably(log, entries(1, 3, 1))
    until(lambda: log.failed is not None)
    assert (len(reported_errors), disk.tries) == (1, DRAIN_TRIES)
    with pytest.raises(LogFailed):
        log.append(entries(1, 4, 1))
    with pytest.raises(LogFailed):
        log.close()
    assert disk.tries == DRAIN_TRIES
    disk.failing_syncs = 0
    disk.power_cut(member.data)
    assert_recovers(member, 3)


def test_d15_first_failed_sync_fails_the_log_in_disk_mode(folder: Path) -> None:
    member = Member(folder, Machine(), ring=False).make()
    disk = FaultyDisk()
    log = open_log(member, disk)
    append_durably(log, entries(1, 1, 2))
    before = log.durable_lsn
    disk.failing_syncs = 1
    log.append(entries(1, 3, 1))
    until(lambda: log.failed is not None)
    assert (disk.tries, log.durable_lsn) == (1, before), "what was not synced is not durable"
    with pytest.raises(LogFailed):
        log.append(entries(1, 4, 1))
    with pytest.raises(LogFailed):
        log.close()


def after_a_failed_sync(folder: Path) -> tuple[Member, FaultyDisk, int]:
    """In disk mode, fails a sync, restarts the member without a reboot, and then cuts the power."""
    member = Member(folder, Machine(), ring=False).make()
    disk = FaultyDisk()
    log = open_log(member, disk)
    append_durably(log, entries(1, 1, 2))
    disk.failing_syncs = 1
    log.append(entries(1, 3, 20))
    until(lambda: log.failed is not None)
    log.close(clean=False)
    log, recovered = member.open(files=disk)
    log.close(clean=False)
    disk.power_cut(member.data)
    return member, disk, recovered.last_index


def test_d15_entries_recovered_after_a_failed_sync_survive_a_power_cut(folder: Path) -> None:
    """The page cache still holds the data that the failed sync dropped. Recovery must copy it to a new file."""
    member, disk, shown = after_a_failed_sync(folder)
    assert disk.synced_again == []
    assert_recovers(member, shown)


def test_d15_injected_bug_where_recovery_syncs_a_segment_instead_of_rewriting_it_is_detected(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def sync_again(self: Segments, segment: Any) -> None:
        fd = self._files.open(segment.path)
        self._files.fsync(fd)
        self._files.close(fd)

    monkeypatch.setattr(Segments, "_replace", sync_again)
    with pytest.raises((AssertionError, Refused)):
        assert_recovers(*after_a_failed_sync(folder)[::2])


class UnsyncedBytes(Files):
    """Records the most bytes that were written between two syncs."""

    current = most = 0

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> None:
        self.current += len(data)
        self.most = max(self.most, self.current)
        super().pwrite(fd, data, offset)

    def fsync(self, fd: int) -> None:
        self.current = 0
        super().fsync(fd)

    fdatasync = fsync


def killed_with_a_large_segment(folder: Path) -> tuple[Member, list[bytes]]:
    member = Member(folder, Machine(), ring=False).make()
    log, _ = member.open(segment_size_bytes=64 << 20)
    payloads = [bytes([index]) * (100 << 10) for index in range(1, 71)]
    append_durably(log, [entry(1, index, 0, payload) for index, payload in enumerate(payloads, 1)])
    log.close(clean=False)
    return member, payloads


def test_recovery_syncs_its_copy_of_a_large_segment_in_steps(folder: Path) -> None:
    member, payloads = killed_with_a_large_segment(folder)
    disk = UnsyncedBytes()
    log, _ = member.open(files=disk)
    assert 1 << 20 < disk.most <= SEGMENT_HEADER_BYTES + (2 << 20)
    assert [item.payload for item in log.read_entries(1, 71, 64 << 20)] == payloads
    log.close(clean=False)


def test_d15_a_failed_sync_in_the_middle_of_recoverys_copy_loses_no_entry(folder: Path) -> None:
    member, payloads = killed_with_a_large_segment(folder)
    disk = Files()
    failure = SyncFailed(errno.EIO, "Input/output error")
    with patch.object(disk, "fdatasync", side_effect=failure), pytest.raises(Unusable, match="Input/output error"):
        member.open(files=disk)
    assert not list(member.data.rglob("*" + REBUILT_SUFFIX))
    log, _ = member.open()
    assert [item.payload for item in log.read_entries(1, 71, 64 << 20)] == payloads
    log.close(clean=False)


def test_d15_failed_directory_sync_fails_the_log(member: Member) -> None:
    disk = FaultyDisk()
    log = open_log(member, disk)
    disk.failing_folder_syncs = 1
    append_durably(log, entries(1, 1, 3))
    until(lambda: log.failed is not None)
    log.close(clean=False)
    assert_recovers(member, 3)


def test_unreadable_log_buffer_fails_the_log_immediately(member: Member) -> None:
    """Rebuilding a segment cannot help. The next start reports the loss of acknowledged entries."""
    disk = FaultyDisk()
    log = open_log(member, disk)
    assert isinstance(log, RingLog)
    ring = log._ring

    class Poisoned:
        def copy_out(self, *_: Any) -> bytes:
            raise OSError(errno.EIO, "Input/output error")

        def __getattr__(self, name: str) -> Any:
            return getattr(ring, name)

    with log._draining:
        log._ring = Poisoned()  # type: ignore[assignment]
    with contextlib.suppress(LogFailed):
        log.append(entries(1, 1, 1))
    until(lambda: log.failed is not None)
    assert "cannot be read" in str(log.failed)
    assert log.stats()["segment_rebuilds"] == 0
    log._ring = ring
    log.close(clean=False)


# --- full disk ---


def test_d6_full_disk_raises_alarms_while_the_log_buffer_accepts_appends(member: Member) -> None:
    disk = FaultyDisk()
    log = open_log(member, disk)
    disk.full = True
    log.append(entries(1, 1, 3))
    until(lambda: log.stats()["drain_errors_space"] > 2 * DRAIN_TRIES)
    log.append(entries(1, 4, 3))
    until(lambda: {ALARM_NO_SPACE, ALARM_STALLED} <= log.alarms().keys())
    assert "free disk space" in log.alarms()[ALARM_NO_SPACE]
    assert log.failed is None
    disk.full = False
    until(lambda: drained(log))
    assert log.stats()["segment_rebuilds"] == 0, "no sync has failed: the file is good"
    log.close()
    assert_recovers(member, 6)


def test_d6_segment_rebuild_waits_for_free_space(member: Member) -> None:
    disk = FaultyDisk()
    log = open_log(member, disk)
    append_durably(log, entries(1, 1, 3))
    until(lambda: drained(log))
    disk.failing_syncs, disk.full = 1, False
    append_durably(log, entries(1, 4, 3))
    until(lambda: log.stats()["drain_errors_sync"] == 1)
    disk.full = True
    append_durably(log, entries(1, 7, 3))
    disk.full = False
    until(lambda: drained(log))
    assert disk.synced_again == []
    log.close(clean=False)
    disk.power_cut(member.data)
    assert_recovers(member, 9)


def test_disk_mode_waits_for_free_space_and_resumes(folder: Path) -> None:
    member = Member(folder, Machine(), ring=False).make()
    disk = FaultyDisk()
    log = open_log(member, disk, segment_size_bytes=1024)
    append_durably(log, entries(1, 1, 8))
    before = log.durable_lsn
    disk.full = True
    log.append(entries(1, 9, 12))
    log.append(entries(1, 21, 12))
    until(lambda: ALARM_NO_SPACE in log.alarms())
    assert log.durable_lsn == before, "unwritten entries must not be reported as durable"
    disk.full = False
    until(lambda: drained(log))
    append_durably(log, entries(1, 33, 8))
    assert log.failed is None
    log.close(clean=False)
    assert_recovers(member, 40)


# --- stalls and back-pressure ---


def fill(log: Log, index: int, until_pressure: float) -> int:
    while log.pressure() < until_pressure:
        log.append([entry(1, index, 0, b"value-%d" % index)])
        index += 1
    return index


def test_d6_log_buffer_absorbs_a_disk_stall_until_full_and_then_recovers(member: Member) -> None:
    """At 75%, 90% and 100% usage, no entry is overwritten, reads succeed and alarms report the stall."""
    disk = FaultyDisk()
    log = open_log(member, disk)
    log.append(entries(1, 1, 3))
    until(lambda: drained(log))
    disk.flowing.clear()
    index = fill(log, 4, PRESSURE_SHRINK)
    until(lambda: ALARM_STALLED in log.alarms())
    assert ALARM_FULL not in log.alarms()
    assert log.backpressure_seconds() == 0.0
    index = fill(log, index, PRESSURE_FULL)
    until(lambda: ALARM_FULL in log.alarms())
    assert log.backpressure_seconds() > 0.0
    with pytest.raises(RingFull):
        index = fill(log, index, 2.0)
    last = log.last_index
    assert [item.index for item in log.read_entries(1, last + 1, 1 << 20)] == list(range(1, last + 1))
    disk.flowing.set()
    until(lambda: drained(log))
    waited = log.backpressure_seconds()
    assert waited > 0.05
    log.append([entry(1, last + 1, 0, b"value-%d" % (last + 1))])
    until(lambda: drained(log))
    assert log.backpressure_seconds() == waited, "backpressure time grows only while the buffer is full"
    assert log.failed is None
    log.close(clean=False)
    assert_recovers(member, last + 1)


def test_healthy_log_reports_no_errors_backpressure_or_lag(either: Member) -> None:
    log = open_log(either, FaultyDisk())
    append_durably(log, entries(1, 1, 3))
    until(lambda: drained(log))
    stats = log.stats()
    assert (stats["drain_errors"], stats["backpressure_milliseconds"], stats["drain_lag_milliseconds"]) == (0, 0, 0)
    assert log.sync_durations.count > 0
    log.close()


def test_drain_error_raises_an_alarm_until_a_drain_succeeds(member: Member) -> None:
    disk = FaultyDisk()
    log = open_log(member, disk)
    assert isinstance(log, RingLog)
    append_durably(log, entries(1, 1, 3))
    until(lambda: drained(log))
    log._stop_thread()
    disk.failing_syncs = 1
    log._closing = False
    log.append(entries(1, 4, 1))
    with pytest.raises(OSError) as caught:
        log.drain()
    log._drain_error(caught.value)
    assert "retrying with a new segment file" in log.alarms()[ALARM_FAILING]
    log.drain()
    assert log.alarms() == {}
    log.close()


# --- scheduling ---


def test_log_buffer_is_drained_after_the_drain_interval(member: Member) -> None:
    log, _ = member.open(drain_interval_seconds=SOON_SECONDS)
    assert isinstance(log, RingLog)
    assert log._drain_at_bytes == NEVER_BYTES
    log.append(entries(1, 1, 1))
    until(lambda: drained(log))
    log.close()


def test_log_buffer_is_drained_at_the_size_threshold(member: Member) -> None:
    log, _ = member.open(drain_interval_seconds=3600.0, drain_size_bytes=4096)
    assert isinstance(log, RingLog)
    log._drain_at_bytes = min(log._options.drain_size_bytes, log._ring.data_bytes // 2)
    log.append([entry(1, 1, 0, bytes(1000))])
    assert log.stats()["drains"] == 0
    log.append([entry(1, index, 0, bytes(1000)) for index in range(2, 6)])
    until(lambda: drained(log))
    log.close()


# --- releasing ---


def test_d14_a_failed_segment_deletion_leaves_no_gap_in_the_log(member: Member) -> None:
    disk = FaultyDisk()
    log, _ = member.open(files=disk, segment_size_bytes=1024)
    assert isinstance(log, RingLog)
    for first in range(1, 61, 3):
        log.append(entries(1, first, 3))
        log.drain()
    assert len(member.segments()) > 4
    disk.failing_unlinks = 1
    log.release(40)
    with pytest.raises(OSError):
        log._release_segments()
    log._release_segments()
    assert log.first_index > 1
    log.close(clean=False)
    log, recovered = member.open()
    assert (recovered.last_index, recovered.first_index) == (60, recovered.entries[0].index)
    log.close()


# --- zero preallocation (disk mode) ---


class WriteRecorder(Files):
    """Records each write to a segment as (offset, size, whether it is all zeros)."""

    def __init__(self, room_bytes: int = 1 << 40) -> None:
        self.made: dict[str, list[tuple[int, int, bool]]] = {}
        self.room_bytes = room_bytes
        """Free space shared by all files. A write that does not fit is written in part, as on a real disk."""
        self.zeros_fail_with: int | None = None

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> None:
        path = Path(f"/proc/self/fd/{fd}").readlink()
        if path.suffix == ".seg":
            zeros = not any(data)
            if zeros and self.zeros_fail_with is not None:
                raise OSError(self.zeros_fail_with, os.strerror(self.zeros_fail_with))
            self.made.setdefault(path.name, []).append((offset, len(data), zeros))
            wanted = max(0, offset + len(data) - os.fstat(fd).st_size)
            if wanted > self.room_bytes:
                super().pwrite(fd, data[: len(data) - wanted + self.room_bytes], offset)
                self.room_bytes = 0
                raise OSError(errno.ENOSPC, "No space left on device")
            self.room_bytes -= wanted
        super().pwrite(fd, data, offset)


@pytest.fixture
def on_disk(folder: Path) -> Member:
    return Member(folder, Machine(), ring=False).make()


@pytest.mark.slow
def test_flushes_in_disk_mode_seldom_grow_a_preallocated_segment_file(on_disk: Member) -> None:
    """A flush that grows the file also waits for the file system's journal."""
    log = open_log(on_disk, WriteRecorder(), zero_ahead_bytes=16 << 10)
    sizes = []
    for index in range(1, 401):
        append_durably(log, entries(1, index, 1))
        sizes.append(on_disk.segments()[-1].stat().st_size)
        assert sizes[-1] >= SEGMENT_HEADER_BYTES + log.durable_lsn
    grown = sum(1 for before, after in pairwise(sizes) if after > before)
    assert 1 <= grown <= log.durable_lsn // (16 << 10) + 1
    log.close(clean=False)
    assert_recovers(on_disk, 400)


def write_calls() -> int:
    """Returns the number of this thread's write system calls."""
    return int(Path("/proc/thread-self/io").read_text().split("syscw:")[1].split()[0])


def test_zeros_are_written_page_by_page(on_disk: Member) -> None:
    """One large write would make /proc/PID/io count a large folio for each later flush."""
    calls_by_size: dict[int, int] = {}

    class CallCounter(Files):
        def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> None:
            before = write_calls()
            super().pwrite(fd, data, offset)
            calls_by_size[len(data)] = write_calls() - before

    log = open_log(on_disk, CallCounter(), zero_ahead_bytes=64 << 10)
    append_durably(log, entries(1, 1, 3))
    log.close(clean=False)
    assert calls_by_size.pop(64 << 10) == 17, "the first and the last page are partial"
    assert set(calls_by_size.values()) == {1}
    assert_recovers(on_disk, 3)


def test_a_paged_write_keeps_its_bounds_and_reports_the_error_number(tmp_path: Path) -> None:
    files, path, data = Files(), tmp_path / "file", PagedBytes(bytes(range(251)) * 40)
    path.write_bytes(b"x" * 20_000)
    with path.open("r+b") as file:
        files.pwrite(file.fileno(), data, 100)
    assert path.read_bytes() == (b"x" * 100 + data).ljust(20_000, b"x")
    with Path("/dev/full").open("wb") as full, pytest.raises(OSError) as raised:
        files.pwrite(full.fileno(), data, 0)
    assert (raised.value.errno, raised.value.strerror) == (errno.ENOSPC, os.strerror(errno.ENOSPC))


@pytest.mark.parametrize("clean", [True, False])
def test_reopening_the_log_truncates_preallocated_zeros(on_disk: Member, clean: bool) -> None:
    """D3: after a clean shutdown the segment is truncated. Otherwise a copy replaces it."""
    log = open_log(on_disk, Files())
    append_durably(log, entries(1, 1, 9))
    end = log.durable_lsn
    log.close(clean=clean)
    (segment,) = on_disk.segments()
    assert segment.stat().st_size > SEGMENT_HEADER_BYTES + end
    assert_recovers(on_disk, 9)
    assert segment.stat().st_size == SEGMENT_HEADER_BYTES + end


def test_every_segment_is_preallocated_with_zeros_without_overwriting_a_record(on_disk: Member) -> None:
    files = WriteRecorder()
    log = open_log(on_disk, files, zero_ahead_bytes=1 << 10, segment_size_bytes=4 << 10)
    index = 1
    for count in (1, 7, 2, 30, 1, 1, 12, 40) * 3:
        append_durably(log, entries(1, index, count))
        index += count
    log.close()
    assert len(files.made) > 3
    for made in files.made.values():
        reached = 0
        for offset, size, zeros in made:
            assert offset >= reached if zeros else offset == reached
            reached = reached if zeros else offset + size
        assert any(zeros for *_, zeros in made)
    assert_recovers(on_disk, index - 1)


@pytest.mark.parametrize("payload_bytes", [LARGE_WRITE_BYTES // 2, LARGE_WRITE_BYTES])
def test_segment_files_are_preallocated_with_zeros_only_after_small_appends(
    on_disk: Member, payload_bytes: int
) -> None:
    log, _ = on_disk.open(zero_ahead_bytes=4096, segment_size_bytes=1 << 20)
    append_durably(log, [entry(1, 1, 0, b"x" * payload_bytes)])
    (segment,) = on_disk.data.rglob("*.seg")
    assert segment.read_bytes().endswith(bytes(4096)) == (payload_bytes < LARGE_WRITE_BYTES)
    log.close(clean=False)


def test_segment_preallocation_does_not_reduce_the_number_of_records_that_fit_on_the_disk(on_disk: Member) -> None:
    """Records overwrite the zeros, so exactly as many records fit as without preallocation."""
    log = open_log(on_disk, Files(), zero_ahead_bytes=0)
    append_durably(log, entries(1, 1, 40))
    needed = SEGMENT_HEADER_BYTES + log.durable_lsn
    log.close(clean=False)
    shutil.rmtree(on_disk.data)
    files = WriteRecorder(room_bytes=needed)
    log = open_log(on_disk.make(), files, zero_ahead_bytes=4 << 10)
    append_durably(log, entries(1, 1, 40))
    assert files.room_bytes == 0 and log.failed is None and not log.alarms()
    log.append(entries(1, 41, 40))
    until(lambda: ALARM_NO_SPACE in log.alarms())
    files.room_bytes = 1 << 20
    until(lambda: drained(log))
    log.close(clean=False)
    assert_recovers(on_disk, 80)


def test_segment_preallocation_on_a_full_disk_is_not_retried_at_every_flush(on_disk: Member) -> None:
    files = WriteRecorder()
    files.zeros_fail_with = errno.ENOSPC
    tries: list[int] = []
    log = open_log(on_disk, files, zero_ahead_bytes=4 << 10)
    zero_ahead = log._segments._zero_ahead
    log._segments._zero_ahead = lambda end: tries.append(end) or zero_ahead(end)  # type: ignore[func-returns-value, method-assign]
    for index in range(1, 201):
        append_durably(log, entries(1, index, 1))
    assert log.failed is None and not log.alarms()
    assert 1 <= len(tries) <= log.durable_lsn // (4 << 10) + 1
    log.close(clean=False)
    assert_recovers(on_disk, 200)


def test_d15_io_error_during_segment_preallocation_fails_the_log(on_disk: Member) -> None:
    """As after a failed record write, the file's contents on disk are unknown."""
    files = WriteRecorder()
    log = open_log(on_disk, files)
    append_durably(log, entries(1, 1, 3))
    files.zeros_fail_with = errno.EIO
    for index in range(4, 100):
        if log.failed is None:
            with contextlib.suppress(LogFailed):
                log.append(entries(1, index, 1))
    until(lambda: log.failed is not None)
    log.close(clean=False)


@pytest.mark.parametrize(("ring", "ahead"), [(True, 4096), (False, 0)])
def test_segment_files_are_not_preallocated_if_a_log_buffer_is_used_or_preallocation_is_off(
    folder: Path, ring: bool, ahead: int
) -> None:
    """No client waits for a drain, so preallocation would only add writes."""
    member = Member(folder, Machine(), ring=ring).make()
    files = WriteRecorder()
    log = open_log(member, files, zero_ahead_bytes=ahead)
    append_durably(log, entries(1, 1, 5))
    until(lambda: drained(log))
    log.close()
    assert files.made and not any(zeros for made in files.made.values() for *_, zeros in made)


def test_a_record_that_waits_for_the_drain_interval_raises_no_alarm(member: Member) -> None:
    log, _ = member.open(drain_interval_seconds=3600.0, stalled_after_seconds=0.001)
    append_durably(log, entries(1, 1, 1))
    until(lambda: log.lag_seconds() > 0.01)
    assert not log.alarms()
    log.close()


@pytest.mark.parametrize("call", ["fsync", "fdatasync"])
def test_d15_enospc_from_a_file_sync_is_raised_as_a_sync_failure(call: str) -> None:
    with patch.object(os, call, side_effect=OSError(errno.ENOSPC, "full")), pytest.raises(SyncFailed, match="full"):
        getattr(Files(), call)(-1)


def test_d15_directory_sync_failure_names_the_directory(folder: Path) -> None:
    with (
        patch.object(os, "fsync", side_effect=OSError(errno.EIO, "injected")),
        pytest.raises(DirectorySyncFailed) as raised,
    ):
        Files().sync_folder(folder)
    assert (raised.value.errno, raised.value.filename) == (errno.EIO, str(folder))


@pytest.mark.parametrize(
    "problem", ["records but no valid header", "not to this member", "does not match its file name"]
)
def test_d10_newest_segment_with_a_wrong_header_fails_recovery_and_is_not_deleted(member: Member, problem: str) -> None:
    member.ring = False
    log, _ = member.open()
    append_durably(log, entries(1, 1, 3))
    log.close(clean=False)
    path = member.segments()[-1]
    owner, generation, start_lsn = decode_header(path.read_bytes())
    headers = {
        "records but no valid header": bytes(SEGMENT_HEADER_BYTES),
        "not to this member": encode_header(replace(owner, member_id=7), generation, start_lsn),
        "does not match its file name": encode_header(owner, generation, start_lsn + 64),
    }
    with path.open("r+b") as file:
        file.write(headers[problem])
    before = contents(member.data)
    with pytest.raises(Refused, match=problem):
        member.open()
    assert contents(member.data) == before


def test_d10_recovery_fails_if_only_a_segment_after_the_drained_records_is_left(member: Member) -> None:
    log, _ = member.open()
    append_durably(log, entries(1, 1, 3))
    log.close()
    (path,), manifest = member.segments(), member.manifest()
    path.rename(path.with_name(segment_name(manifest.drained_lsn, manifest.generation)))
    with pytest.raises(Refused, match=f"segments below LSN {manifest.drained_lsn} are missing"):
        member.open()
