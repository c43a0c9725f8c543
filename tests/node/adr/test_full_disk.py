"""When segments fill the disk, the log deletes those that a synced backend commit covers (D14)."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from unittest.mock import patch

import pytest
from raftkv_node.adr.errors import Unusable
from raftkv_node.adr.files import Files
from raftkv_node.adr.free_space import Usage
from raftkv_node.adr.log import ALARM_NO_SPACE
from raftkv_node.adr.records import hard_state
from raftkv_node.adr.ring_log import RingLog
from raftkv_node.adr.volume import BALLAST_FILE, Volume

from tests.support.adr.harness import Member, append_durably, entries, until

SEGMENT_BYTES = 2048


class SmallDisk(Files):
    """Limits the total size of the files in a directory."""

    def __init__(self, folder: Path, room_bytes: int) -> None:
        self._folder, self.room_bytes = folder, room_bytes

    def free_bytes(self, path: Path) -> int:
        used = sum(found.stat().st_size for found in self._folder.rglob("*") if found.is_file())
        return max(0, self.room_bytes - used)

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> None:
        is_here = Path(f"/proc/self/fd/{fd}").readlink().is_relative_to(self._folder)
        if is_here and self.free_bytes(self._folder) < len(data):
            raise OSError(28, "No space left on device")
        super().pwrite(fd, data, offset)


def fill_disk(member: Member) -> SmallDisk:
    """Writes 101 entries to many segments, crashes, and returns a disk without free space."""
    member.changes["zero_ahead_bytes"] = 0  # Otherwise a start frees space by truncating the zeros.
    log, _ = member.open(segment_size_bytes=SEGMENT_BYTES)
    for first in range(1, 101, 5):
        append_durably(log, [hard_state(1, 9, first - 1), *entries(1, first, 5)])
        if isinstance(log, RingLog):
            log.drain()
    append_durably(log, entries(1, 101, 1))
    log.close(clean=False)
    used = sum(path.stat().st_size for path in member.data.rglob("*") if path.is_file())
    return SmallDisk(member.data, used)


@pytest.mark.parametrize("committed", [30, 101])
def test_d14_startup_frees_space_by_deleting_segments_already_committed_to_the_backend(
    either: Member, committed: int
) -> None:
    disk = fill_disk(either)
    before = len(either.segments())
    with pytest.raises(Unusable, match="no space"):
        either.open(files=disk)
    assert len(either.segments()) == before, "no segment is deleted without a committed index"
    log, recovered = either.open(files=disk, committed_index=lambda: committed, spare_bytes=SEGMENT_BYTES)
    assert recovered.last_index == 101
    assert 1 < recovered.first_index <= committed + 1
    assert len(either.segments()) > 5, "only as many segments as necessary are deleted"
    kept = log.read_entries(recovered.first_index, 102, 1 << 20)
    assert [item.index for item in kept] == list(range(recovered.first_index, 102))
    log.close(clean=False)
    log, recovered = either.open()
    assert recovered.last_index == 101
    log.close()


def test_d14_segments_with_uncommitted_entries_are_kept_on_a_full_disk(either: Member) -> None:
    disk = fill_disk(either)
    before = {path.name for path in either.segments()}
    for committed in (0, 3):
        with pytest.raises(Unusable, match="no space"):
            either.open(files=disk, committed_index=lambda committed=committed: committed)
        assert {path.name for path in either.segments()} >= before


def test_startup_deletes_no_segments_when_space_is_sufficient(either: Member) -> None:
    fill_disk(either)
    before = {path.name for path in either.segments()}

    def fail_if_called() -> int:
        raise AssertionError("there is room")

    log, _ = either.open(committed_index=fail_if_called)
    assert {path.name for path in either.segments()} >= before
    log.close()


def test_d14_segment_is_deleted_only_if_its_successor_was_synced(either: Member) -> None:
    """After a crash in disk mode the newest segment may be unsynced, so its predecessor is kept for the vote."""
    fill_disk(either)
    names = [path.name for path in either.segments()]
    log, recovered = either.open(committed_index=lambda: 101, spare_bytes=1 << 60)
    left = [path.name for path in either.segments() if path.name in names]
    assert left == (names[-1:] if either.ring else names[-2:])
    assert recovered.hard_state.vote == 9
    log.close()


def test_d14_a_segment_is_kept_while_its_successor_has_no_synced_record(member: Member) -> None:
    fill_disk(member)
    log, _ = member.open(drain_interval_seconds=3600)
    segments, before = log._segments, member.segments()
    with patch.object(segments._chain[1], "end_lsn", segments._chain[1].start_lsn):
        segments.release(101, log._index)
    assert member.segments() == before
    assert segments.release(101, log._index)
    log.close()


def test_d14_an_open_log_deletes_compacted_segments_while_its_disk_is_full(either: Member) -> None:
    disk = fill_disk(either)
    disk.room_bytes += 2 * SEGMENT_BYTES
    log, _ = either.open(files=disk, drain_interval_seconds=0.005)
    end_lsn = log.append(entries(1, 102, 40))
    until(lambda: ALARM_NO_SPACE in log.alarms())
    log.release(101)
    until(lambda: log.stats()["drained_lsn"] == end_lsn)
    log.close(clean=False)
    log, recovered = either.open()
    assert 1 < recovered.first_index <= 101 and recovered.last_index == 141
    log.close()


def test_d14_a_segment_is_kept_until_the_manifest_records_its_successor(member: Member) -> None:
    fill_disk(member)
    disk = Files()
    log, _ = member.open(files=disk, segment_size_bytes=SEGMENT_BYTES, drain_interval_seconds=3600)
    append_durably(log, entries(1, 102, 40))
    log.drain()
    with patch.object(disk, "rename", side_effect=OSError(28, "No space left on device")):
        append_durably(log, entries(1, 142, 1))
        log.release(142)
        until(lambda: ALARM_NO_SPACE in log.alarms())
        log.close(clean=False)
    log, recovered = member.open()
    assert recovered.last_index == 142
    log.close()


def test_ballast_file_shrinks_only_if_that_frees_enough_space(folder: Path) -> None:
    (folder / BALLAST_FILE).write_bytes(os.urandom(8192))
    volume = Volume(folder)
    with patch.object(volume, "usage", return_value=Usage(1 << 20, 100)):
        assert (volume.make_room(100 + 8193), volume.ballast_bytes()) == (False, 8192)
        assert (volume.make_room(100 + 4096), volume.ballast_bytes()) == (True, 4096)


def test_failed_growth_of_the_ballast_file_is_undone_and_not_retried_immediately(folder: Path) -> None:
    def allocate_partly(fd: int, offset: int, _size_bytes: int) -> None:
        os.pwrite(fd, b"partial", offset)
        raise OSError(errno.ENOSPC, "full")

    volume = Volume(folder)
    with (
        patch.object(volume, "usage", return_value=Usage(1 << 20, 1 << 20)),
        patch("raftkv_node.adr.volume.allocate", side_effect=allocate_partly) as allocate,
    ):
        for _ in range(2):
            volume.adjust_ballast(0, may_grow=True)
    assert (allocate.call_count, (folder / BALLAST_FILE).stat().st_size) == (1, 0)
