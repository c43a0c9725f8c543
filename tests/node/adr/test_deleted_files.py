"""An open log saves the files that are deleted under it."""

from __future__ import annotations

import errno
import resource
import shutil
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
from raftkv_node._engine import RingFull
from raftkv_node.adr.errors import Owned
from raftkv_node.adr.files import Files
from raftkv_node.adr.held_files import MIN_HELD_SEGMENTS, HeldDirectory
from raftkv_node.adr.log import Log

from tests.support.adr.harness import LOCAL_DISK, Member, append_durably, entries


def append(log: Log, count: int = 3) -> None:
    append_durably(log, entries(1, log.last_index + 1, count))


def held_log(member: Member, earlier_starts: int = 2) -> Log:
    for _ in range(earlier_starts):
        log, _ = member.open()
        append(log)
        log.close()
    log, _ = member.open()
    log.hold_files()
    append(log)
    assert not log.missing_files()
    return log


def save(log: Log, below_index: int = 0) -> list[Path]:
    """Returns the files that are still missing."""
    assert log.missing_files()
    log.is_paused = True
    with pytest.raises(RingFull):
        append(log)
    log.save_missing_files(below_index)
    return log.missing_files()


def indexes_after_a_crash(member: Member, log: Log) -> list[int]:
    log.close(clean=False)
    log, recovered = member.open()
    log.close()
    return [entry.index for entry in recovered.entries]


@pytest.mark.parametrize("medium", ["pmem", "local disk", "disk"])
@pytest.mark.parametrize("patterns", ["data/wal", "data/manifest.json", "**/*.seg **/*.ring", "data/wal pmem"])
@pytest.mark.parametrize("later", [0, 3])
def test_d32_deleting_the_files_of_an_open_log_loses_no_entry(
    member: Member, medium: str, patterns: str, later: int
) -> None:
    member.ring = medium != "disk"
    member.changes |= LOCAL_DISK if medium == "local disk" else {}
    log = held_log(member)
    for _ in range(2):
        for path in [path for pattern in patterns.split() for path in member.folder.glob(pattern)]:
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        append(log)
        assert log.verify_segment(0, lambda _: None), "a scrub must not stop the member"
        assert not save(log)
        log.is_paused = False  # `resume` would start a drain, which races with the next deletion.
    with pytest.raises(Owned):
        member.open()
    if later:
        append(log, later)
    assert indexes_after_a_crash(member, log) == list(range(1, 16 + later))


def test_d32_a_drain_of_the_log_buffer_into_a_deleted_directory_is_not_fatal(member: Member) -> None:
    log = held_log(member)
    shutil.rmtree(member.data / "wal")
    for _ in range(10):
        assert isinstance(log.background_pass(), FileNotFoundError)
    assert log.failed is None and not save(log)
    log.resume()
    assert not log.alarms() and log.background_pass() is None
    assert indexes_after_a_crash(member, log) == list(range(1, 10))


@pytest.mark.parametrize(("stored_below_index", "first_saved_index"), [(0, 1), (3, 1), (4, 4), (100, 7)])
def test_d32_an_old_segment_stays_open_until_the_backend_has_its_entries(
    member: Member, stored_below_index: int, first_saved_index: int
) -> None:
    log = held_log(member, MIN_HELD_SEGMENTS + 1)
    log.stored_below_index = stored_below_index
    log.background_pass()
    shutil.rmtree(member.data / "wal")
    assert not save(log, stored_below_index)
    assert indexes_after_a_crash(member, log) == list(range(first_saved_index, log.last_index + 1))


def test_d32_unrecoverable_deleted_segments_are_dropped_once_the_backend_has_their_entries(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (100, 100))
    log = held_log(member, MIN_HELD_SEGMENTS + 2)
    shutil.rmtree(member.data / "wal")
    assert len(save(log)) == 2
    assert not save(log, log.last_index)
    assert indexes_after_a_crash(member, log) == list(range(7, log.last_index + 1))


def test_d32_deleted_segments_that_are_no_longer_needed_are_dropped_even_if_the_volume_is_full(member: Member) -> None:
    member.ring = False
    log = held_log(member)
    shutil.rmtree(member.data / "wal")
    with patch.object(Files, "pwrite", side_effect=OSError(errno.ENOSPC, "full")), pytest.raises(OSError, match="full"):
        save(log, below_index=4)
    assert not save(log)
    assert indexes_after_a_crash(member, log) == list(range(4, 10))


def test_d32_no_entry_is_lost_if_the_log_buffer_directory_is_moved_while_in_use(member: Member) -> None:
    log = held_log(member)
    moved = member.pmem.rename(member.folder / "moved")
    with pytest.raises(OSError, match=f"is now at {moved}.*move it back"):
        save(log)
    assert not member.pmem.exists()
    member.pmem.mkdir()
    assert indexes_after_a_crash(member, log) == list(range(1, 10))


def test_d32_a_log_writes_nothing_to_a_directory_that_has_replaced_its_own(member: Member) -> None:
    log = held_log(member)
    moved = member.data.rename(member.folder / "moved")
    shutil.copytree(moved, member.data)
    before = {path: path.read_bytes() for path in member.data.rglob("*.*")}
    for _ in range(10):
        assert log.background_pass() is not None
    with pytest.raises(OSError, match="deleted, emptied or moved"):
        save(log)
    log.close()
    assert {path: path.read_bytes() for path in member.data.rglob("*.*")} == before
    shutil.rmtree(member.data)
    moved.rename(member.data)
    for path in member.pmem.rglob("*.ring"):
        path.unlink()
    assert indexes_after_a_crash(member, log) == list(range(1, 10))


@pytest.mark.parametrize("call", ["fsync", "rename", "sync_folder"])
def test_d32_restoring_deleted_segments_can_be_retried_after_an_io_error(member: Member, call: str) -> None:
    member.ring = False
    log = held_log(member)
    for path in member.segments():
        path.unlink()
    with (
        patch.object(Files, call, side_effect=OSError(errno.EIO, "injected")),
        pytest.raises(OSError, match="injected"),
    ):
        save(log, below_index=4)
    assert not save(log)
    log.is_paused = False
    append(log)
    assert indexes_after_a_crash(member, log) == list(range(1, 13))


def test_d32_a_segment_whose_release_failed_does_not_count_as_deleted(member: Member) -> None:
    member.ring = False
    log = held_log(member)
    oldest = member.segments()[0]
    with (
        patch.object(Files, "sync_folder", side_effect=OSError(errno.EIO, "injected")),
        pytest.raises(OSError, match="injected"),
    ):
        log._segments.release(4, log._index)
    assert not oldest.exists()
    assert log.missing_files() == []
    assert log._segments.release(4, log._index) == 1
    assert indexes_after_a_crash(member, log) == list(range(4, 10))


def test_d32_restoring_a_deleted_segment_does_not_overwrite_another_file_with_its_name(member: Member) -> None:
    log = held_log(member)
    path = member.segments()[-1]
    path.unlink()
    path.write_bytes(b"another file")
    with pytest.raises(OSError, match="another file has replaced"):
        save(log)
    log.close(clean=False)
    assert path.read_bytes() == b"another file"


def test_d32_a_deleted_directory_is_not_recreated_on_another_file_system(tmp_path: Path) -> None:
    (path := tmp_path / "wal").mkdir()
    with closing(HeldDirectory(path)) as held:
        path.rmdir()
        held._status = Mock(st_dev=tmp_path.stat().st_dev + 1)
        with pytest.raises(OSError, match="no longer mounted"):
            held.create_again(Files())
    assert not path.exists()
