"""The log's interface, with a log buffer and in disk mode."""

from __future__ import annotations

import random
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

import pytest
from raftkv_node._engine import Ring, RingFull
from raftkv_node.adr.environment import Environment, Medium
from raftkv_node.adr.errors import LogFailed, Owned, Unusable
from raftkv_node.adr.files import Files
from raftkv_node.adr.level import Level
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.records import MARK_USER, HardState, configuration, entry, hard_state, mark, record_bytes, snapshot
from raftkv_node.adr.ring_log import RingLog

from tests.support.adr.harness import KIB, SMALL_RING_BYTES, Machine, Member, append_durably, entries, until


def test_a_new_log_is_empty(either: Member) -> None:
    log, recovered = either.open()
    assert recovered.fresh
    assert (recovered.first_index, recovered.last_index, recovered.entries) == (1, 0, [])
    assert recovered.hard_state == HardState(0, 0, 0)
    assert recovered.configuration is None
    log.close()


@pytest.mark.parametrize("clean", [True, False])
def test_all_durable_records_are_recovered_after_reopening(either: Member, clean: bool) -> None:
    log, _ = either.open()
    append_durably(log, [hard_state(2, 0xA1, 0), configuration(1, 1, b"members"), *entries(2, 1, 5)])
    append_durably(log, [*entries(2, 6, 3), hard_state(2, 0xA1, 7), mark(MARK_USER, 2, 7, b"opened")])
    log.close(clean=clean)
    log, recovered = either.open()
    assert not recovered.fresh
    assert recovered.hard_state == HardState(2, 0xA1, 7)
    assert recovered.configuration == (1, 1, b"members")
    assert recovered.marks[MARK_USER] == (2, 7, b"opened")
    assert [(found.index, found.payload) for found in recovered.entries] == [
        (index, b"value-%d" % index) for index in range(1, 9)
    ]
    assert (recovered.last_index, recovered.last_term) == (8, 2)
    log.close()


def test_appending_a_conflicting_entry_truncates_the_log_at_that_index(either: Member) -> None:
    log, _ = either.open()
    append_durably(log, entries(1, 1, 8))
    append_durably(log, entries(2, 4, 2, b"new"))
    assert log.last_index == 5
    for _ in range(2):
        found = log.read_entries(1, 100, 1 << 20)
        assert [(item.index, item.term) for item in found] == [(1, 1), (2, 1), (3, 1), (4, 2), (5, 2)]
        log.close(clean=False)
        log, recovered = either.open()
        assert recovered.last_term == 2
    log.close()


def test_an_append_with_an_index_gap_a_lower_term_or_a_second_vote_is_rejected(either: Member) -> None:
    log, _ = either.open()
    append_durably(log, [hard_state(3, 1, 0), *entries(3, 1, 2)])
    for batch in (entries(3, 4, 1), [hard_state(2, 1, 0)], [hard_state(3, 2, 0)], [entry(3, 0, 0, b"")]):
        before = log.durable_lsn
        with pytest.raises(ValueError):
            log.append(batch)
        assert log.durable_lsn == before
    append_durably(log, [hard_state(4, 2, 0), *entries(4, 3, 1)])
    log.close()


def test_a_snapshot_replaces_the_log(either: Member) -> None:
    log, _ = either.open()
    append_durably(log, entries(1, 1, 4))
    append_durably(log, [snapshot(5, 1000), *entries(5, 1001, 2)])
    assert (log.first_index, log.last_index, log.term(1000)) == (1001, 1002, 5)
    log.close(clean=False)
    log, recovered = either.open()
    assert recovered.snapshot == (5, 1000, b"")
    assert (recovered.first_index, recovered.last_index, recovered.base_term) == (1001, 1002, 5)
    log.close(clean=False)
    log, recovered = either.open()
    assert (recovered.first_index, recovered.last_index) == (1001, 1002)
    log.close()


def test_compaction_deletes_old_segments_and_the_remaining_entries_survive_a_crash(either: Member) -> None:
    log, _ = either.open(segment_size_bytes=2048, recovered_entries_bytes=1024)
    for first in range(1, 101, 5):
        append_durably(log, [hard_state(1, 9, first - 1), *entries(1, first, 5)])
        if isinstance(log, RingLog):
            log.drain()
    before = log.stats()["segments"]
    assert before > 3
    log.release(60)
    until(lambda: log.stats()["segments"] <= before - 3)  # Each has 15 entries, and they are deleted one at a time.
    assert log.first_index == 46
    assert log.read_entries(1, 10, 1 << 20) == []
    first = log.first_index
    assert [item.index for item in log.read_entries(first, 200, 1 << 20)] == list(range(first, 101))
    log.close(clean=False)
    log, recovered = either.open(recovered_entries_bytes=1024)
    assert (recovered.first_index, recovered.last_index) == (first, 100)
    assert recovered.hard_state == HardState(1, 9, 95)
    assert 0 < len(recovered.entries) < 100 - first, "older entries are left on disk"
    assert [item.index for item in log.read_entries(first, first + 3, 1 << 20)] == [first, first + 1, first + 2]
    log.close()


def test_a_log_compacted_to_one_segment_survives_a_crash_in_disk_mode(folder: Path) -> None:
    member = Member(folder, Machine(), ring=False, changes={"segment_size_bytes": 500}).make()
    log, _ = member.open()
    append_durably(log, [hard_state(1, 1, 0)])
    for index in range(1, 10):
        append_durably(log, [entry(1, index, 0, b"v" * 200)])
    log.release(9)
    until(lambda: len(member.segments()) == 1)
    log.close(clean=False)
    log, recovered = member.open()
    assert (recovered.first_index, recovered.last_index) == (log.first_index, 9)
    assert tuple(recovered.hard_state) == (1, 1, 0)
    log.close()


class OperationRecorder(Files):
    """Records file deletions and directory syncs."""

    def __init__(self) -> None:
        self.seen: list[tuple[str, Path]] = []

    def unlink(self, path: Path) -> None:
        super().unlink(path)
        self.seen.append(("unlink", path))

    def sync_folder(self, path: Path) -> None:
        super().sync_folder(path)
        self.seen.append(("sync", path))


def test_only_the_end_of_the_log_is_kept_in_the_page_cache(either: Member) -> None:
    uncached_sizes: list[int] = []

    class UncacheRecorder(Files):
        def uncache(self, fd: int, size_bytes: int) -> None:
            super().uncache(fd, size_bytes)
            uncached_sizes.append(size_bytes)

    log, _ = either.open(files=UncacheRecorder(), adr_size_bytes=4 << 20, segment_size_bytes=64 << 20)
    value = b"v" * (256 * KIB)
    for index in range(1, 42):
        append_durably(log, [entry(1, index, 0, value)])
        if isinstance(log, RingLog):
            log.drain()
    assert uncached_sizes == [2 << 20, 4 << 20, 6 << 20]
    assert log.read_entries(1, 2, 1 << 20)[0].payload == value
    log.close()


def test_directory_is_synced_after_each_segment_deletion(member: Member) -> None:
    """A power cut must not restore an older segment while a later one stays deleted."""
    files = OperationRecorder()
    log, _ = member.open(segment_size_bytes=500, files=files)
    assert isinstance(log, RingLog)
    for index in range(1, 10):
        log.append([entry(1, index, 0, b"v" * 200)])
        log.drain()
    files.seen.clear()
    log._release_below = 9
    log._release_segments()
    steps = [what for what, path in files.seen]
    assert steps.count("unlink") > 2 and steps == ["unlink", "sync"] * (len(steps) // 2)
    log.close()


@pytest.mark.parametrize("ring", [True, False])
def test_startup_syncs_directories_created_by_a_killed_process(folder: Path, ring: bool) -> None:
    member = Member(folder, Machine(), ring=ring).make()
    (member.data / "wal").mkdir()
    if ring:
        member.ring_directory.mkdir(parents=True)
    files = OperationRecorder()
    log, _ = member.open(files=files)
    expected = {member.data} | ({member.pmem, member.ring_directory.parent} if ring else set())
    assert expected <= {path for what, path in files.seen if what == "sync"}
    log.close()


def test_fully_compacted_log_keeps_its_last_index_and_term(either: Member) -> None:
    """After all entries are released, the position record of the remaining segment provides the next index."""
    log, _ = either.open()
    append_durably(log, entries(4, 1, 10))
    log.close()
    log, _ = either.open()
    log.release(11)
    if isinstance(log, RingLog):
        log.drain()
    append_durably(log, [hard_state(5, 0, 10)])
    until(lambda: log.stats()["segments"] == 1)
    assert (log.first_index, log.last_index, log.term(10)) == (11, 10, 4)
    log.close()
    log, recovered = either.open()
    assert (recovered.first_index, recovered.last_index, recovered.last_term) == (11, 10, 4)
    with pytest.raises(ValueError):
        log.append(entries(5, 1, 1))
    append_durably(log, entries(5, 11, 1))
    log.close()


def test_full_log_buffer_rejects_appends_until_it_is_drained(member: Member) -> None:
    log, _ = member.open()
    assert isinstance(log, RingLog)
    index = 1
    with pytest.raises(RingFull):
        while True:
            log.append(entries(1, index, 2, bytes(500)))
            index += 2
    assert log.pressure() > 0.9
    assert log.last_index == index - 1, "the rejected batch was not written"
    log.drain()
    assert log.pressure() == 0.0
    log.append(entries(1, index, 2, bytes(500)))
    log.close(clean=False)
    log, recovered = member.open()
    assert recovered.last_index == index + 1
    log.close()


def test_entries_survive_repeated_ring_wraparound(member: Member) -> None:
    log, _ = member.open()
    assert isinstance(log, RingLog)
    for first in range(1, 301, 3):
        log.append(entries(1, first, 3, bytes(first)))
        if log.pressure() > 0.5:
            log.drain()
    assert log.durable_lsn > 3 * SMALL_RING_BYTES
    assert len(log.read_entries(1, 301, 1 << 20)) == 300
    log.close(clean=False)
    log, recovered = member.open()
    assert [len(item.payload) for item in recovered.entries][:3] == [3, 3, 3]
    assert len(recovered.entries) == 300
    log.close()


@pytest.mark.parametrize("left", [64, 128, 192, 256, 320])
def test_a_segment_that_begins_at_the_log_buffer_wraparound_is_recovered(member: Member, left: int) -> None:
    """Padding before or after the segment's hard state is not damage."""
    data_bytes = SMALL_RING_BYTES - 8 * KIB
    log, _ = member.open(segment_size_bytes=data_bytes - KIB)
    assert isinstance(log, RingLog)
    log.append([hard_state(1, 1, 0), configuration(1, 1, b"c" * 100)])
    unit = record_bytes(0)
    count = (data_bytes - left - log.durable_lsn) // unit
    log.append([entry(1, index, 0, b"") for index in range(1, count + 1)])
    assert data_bytes - log.durable_lsn == left
    log.drain()
    log.append([entry(1, count + 1, 0, b"first of its segment")])
    log.drain()
    log.close()
    log, recovered = member.open()
    assert recovered.last_index == count + 1 and recovered.entries[-1].payload == b"first of its segment"
    log.close()


class DrainedAtOnce:
    """A ring that runs a drain as soon as a batch is durable, before `append` returns."""

    def __init__(self, log: RingLog) -> None:
        self._log, self._ring = log, log._ring

    def __getattr__(self, name: str) -> Any:
        return getattr(self._ring, name)

    def append(self, *batch: Any) -> tuple[int, int]:
        places = self._ring.append(*batch)
        self._log.drain()
        return places


def test_drain_during_an_append_respects_segment_boundaries(member: Member) -> None:
    """The drain thread can see a batch before `append` returns, so the segment boundary must be known by then."""
    log, _ = member.open(segment_size_bytes=KIB)
    assert isinstance(log, RingLog)
    log._ring = cast(Ring, DrainedAtOnce(log))
    drained = 0
    for index in range(1, 40):
        log.append([hard_state(1, 1, 0), entry(1, index, 0, b"x" * 200)])
        assert log.stats()["drained_lsn"] == log.durable_lsn and member.manifest().drained_lsn > drained
        drained = member.manifest().drained_lsn
    assert len(member.segments()) > 5
    log.close(clean=False)
    log, recovered = member.open()
    assert [found.index for found in recovered.entries] == [*range(1, 40)]
    log.close()


def test_rejected_batch_does_not_create_a_segment(member: Member) -> None:
    log, _ = member.open(segment_size_bytes=KIB)
    assert isinstance(log, RingLog)
    log.append([hard_state(1, 1, 0), *entries(1, 1, 20)])
    for batch, refused in ((entries(1, 30, 1), ValueError), (entries(1, 21, 4, b"x" * 4000), RingFull)):
        with pytest.raises(refused):
            log.append(batch)
    log.drain()
    before = len(member.segments())
    log.append(entries(1, 21, 1))
    log.drain()
    assert len(member.segments()) == before + 1
    log.close()
    log, recovered = member.open()
    assert recovered.last_index == 21
    log.close()


class ReleasedMeanwhile:
    """An index that runs a callback after each lookup, so that the located entries can be released."""

    def __init__(self, log: RingLog, go_on: Callable[[], None]) -> None:
        self._index, self._go_on = log._index, go_on

    def __getattr__(self, name: str) -> Any:
        return getattr(self._index, name)

    def locate(self, *asked: int) -> list[tuple[int, int, int]]:
        places = self._index.locate(*asked)
        self._go_on()
        return places


def test_read_of_concurrently_compacted_entries_returns_nothing(member: Member) -> None:
    """Regression: released entries were looked up in the ring, with a range longer than the ring."""
    log, _ = member.open(segment_size_bytes=KIB)
    assert isinstance(log, RingLog)
    log.append([hard_state(1, 1, 0)])
    for index in range(1, 81):
        log.append(entries(1, index, 1, b"x" * 400))
        log.drain()

    def release() -> None:
        log.release(60)
        assert log.background_pass() is None

    index, log._index = log._index, cast(Any, ReleasedMeanwhile(log, release))
    assert log.read_entries(1, 81, 1 << 20) == []
    log._index = index
    assert log.read_entries(60, 81, 1 << 20)[-1].index == 80
    log.close()


def test_read_spans_segments_and_the_log_buffer(member: Member) -> None:
    log, _ = member.open()
    assert isinstance(log, RingLog)
    log.append(entries(1, 1, 10))
    log.drain()
    log.append(entries(1, 11, 10))
    assert [item.index for item in log.read_entries(5, 16, 1 << 20)] == list(range(5, 16))
    assert len(log.read_entries(1, 21, 1)) == 1, "at least one"
    log.close()


def test_disk_mode_invokes_the_on_durable_callback_once_an_append_is_durable(folder: Path) -> None:
    member = Member(folder, Machine(), ring=False).make()
    log, _ = member.open()
    seen: list[int] = []
    log.on_durable = seen.append
    lsn = log.append(entries(1, 1, 3))
    until(lambda: seen and seen[-1] >= lsn)
    assert (log.level, log.medium) == (Level.POWER, Medium.DISK)
    log.close()


def test_open_log_cannot_be_opened_again(either: Member) -> None:
    log, _ = either.open()
    with pytest.raises(Owned):
        either.open()
    log.close()
    log, _ = either.open()
    log.close()


def test_closed_log_rejects_appends(either: Member) -> None:
    log, _ = either.open()
    log.close()
    with pytest.raises(LogFailed):
        log.append(entries(1, 1, 1))


def test_retiring_a_log_deletes_all_its_files(either: Member) -> None:
    log, _ = either.open()
    append_durably(log, entries(1, 1, 3))
    log.retire()
    assert [path for path in either.folder.rglob("*") if path.is_file()] == []
    log, recovered = either.open()
    assert recovered.fresh
    log.close()


def test_log_buffer_size_outside_the_limits_is_rejected(member: Member) -> None:
    limits = LogOptions(data_dir=member.data, identity=member.options().identity).adr_size_limits_bytes
    assert limits == (4 << 20, 100 << 20)
    for size in ((4 << 20) - 1, (100 << 20) + 1):
        with pytest.raises(Unusable):
            member.open(adr_size_bytes=size, adr_size_limits_bytes=limits)
    assert list(member.data.iterdir()) == []


def test_small_log_buffer_is_drained_when_half_full(member: Member) -> None:
    log, _ = member.open()
    assert isinstance(log, RingLog)
    log._drain_at_bytes = log._ring.data_bytes // 2
    log.append(entries(1, 1, 2, bytes(2000)))
    assert log.stats()["drains"] == 0
    log.append(entries(1, 3, 3, bytes(2000)))
    until(lambda: log.stats()["ring_used_bytes"] == 0)
    assert log.stats()["drain_lag_milliseconds"] == 0
    log.close()


@pytest.mark.slow
def test_reads_are_correct_during_appends_drains_and_segment_deletion(either: Member) -> None:
    """Reads return correct entries or none while the ring is overwritten and segments are deleted."""
    log, _ = either.open(drain_interval_seconds=0.001, segment_size_bytes=3000)
    wrong: list[str] = []
    reads = [0]
    stop = threading.Event()

    def read() -> None:
        rng = random.Random(1)
        while not stop.is_set():
            last = log.last_index
            lo = max(1, last - rng.randint(0, 60))
            try:
                found = log.read_entries(lo, last + 1, 4000)
            except LogFailed as error:
                wrong.append(str(error))
                return
            reads[0] += len(found)
            for index, item in enumerate(found, lo):
                if item.index != index or item.payload != b"%d" % index * 9:
                    wrong.append(f"{item} at {index}")

    readers = [threading.Thread(target=read) for _ in range(2)]
    for reader in readers:
        reader.start()
    try:
        index = 0
        while index < 6000 and not wrong:
            try:
                log.append([entry(1, index + n, 0, b"%d" % (index + n) * 9) for n in range(1, 4)])
            except RingFull:
                time.sleep(0.0005)
                continue
            index += 3
            if index % 300 == 0:
                log.release(index - 40)
                until(lambda: reads[0] and log.durable_lsn and log.pressure() < 0.9)
    finally:
        stop.set()
        for reader in readers:
            reader.join()
    assert wrong == []
    assert reads[0] > 0
    assert log.failed is None
    log.close()
    log, recovered = either.open()
    assert recovered.last_index == index
    assert recovered.first_index > 1
    log.close()


def test_probe_does_not_overstate_the_durability_of_the_real_host(folder: Path, tmp_path: Path) -> None:
    """The test host does not need persistent memory. The probe must leave no files."""
    machine = Environment()
    assert machine.boot_id()
    assert machine.host()
    for place in (folder, tmp_path):
        probe = machine.probe_ring(place)
        assert probe == machine.probe_ring(place), "stable"
        assert (probe.medium == Medium.PMEM) == (probe.level != Level.PROCESS)
        assert probe.level == Level.PROCESS or (probe.map_sync and probe.dax)
        assert probe.level != Level.POWER or probe.persistence_domain
        volatile = probe.file_system in ("tmpfs", "ramfs")
        options = subprocess.check_output(["findmnt", "--noheadings", "--output=OPTIONS", "--target", place], text=True)
        on_disk = Level.KERNEL if "nobarrier" in options else Level.POWER
        assert machine.probe_disk(place).level == (Level.PROCESS if volatile else on_disk)
        assert not volatile or machine.boot_id() in probe.identity
        assert list(place.iterdir()) == []
