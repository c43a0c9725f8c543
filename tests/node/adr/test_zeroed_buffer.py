"""A clean shutdown zeroes the log buffer's records, and its headers still detect a lost or outdated disk (D9)."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path

import pytest
from raftkv_node.adr.environment import Medium
from raftkv_node.adr.errors import Refusal, Unusable
from raftkv_node.adr.files import Files
from raftkv_node.adr.level import Level
from raftkv_node.adr.log import Log
from raftkv_node.adr.manifest import State
from raftkv_node.adr.records import entry
from raftkv_node.adr.ring_file import DATA_OFFSET_BYTES, HEADER_COPIES, HEADER_PAGE_BYTES, RING_SUFFIX, read_headers
from raftkv_node.adr.ring_log import DrainedLog
from raftkv_node.adr.startup import examine

from tests.support.adr.harness import LOCAL_DISK, Machine, Member, append_durably
from tests.support.adr.refusals import CopyAtPrepared, assert_refused, old_disk

VALUE = b"secret" * 200
MEDIA = {
    "persistent memory": {},
    "memory": {"adr_medium": Medium.MEMORY, "minimum_durability": Level.PROCESS},
    "local disk": LOCAL_DISK,
}


@pytest.fixture(params=MEDIA)
def member(folder: Path, request: pytest.FixtureRequest) -> Member:
    return Member(folder, Machine(), changes=dict(MEDIA[request.param])).make()


@pytest.fixture(params=["shutdown", "drain command"])
def how(request: pytest.FixtureRequest) -> str:
    return str(request.param)


def write(log: Log, count: int = 1) -> Log:
    """Appends entries, and leaves the last one undrained."""
    assert isinstance(log, DrainedLog)
    for _ in range(count):
        log.drain()
        append_durably(log, [entry(1, log.last_index + 1, 0, VALUE)])
    return log


def stop(member: Member, log: Log, how: str) -> None:
    log.close(clean=how == "shutdown")
    if how != "shutdown":
        examine(member.options(), drain_to_disk=True)
    (ring,) = member.rings()
    assert not any(ring.path.read_bytes()[DATA_OFFSET_BYTES:])


@pytest.mark.parametrize("count", [1, 10, 40])
def test_d9_only_the_headers_remain_and_the_next_start_has_every_entry(member: Member, how: str, count: int) -> None:
    for generation in (1, 2):  # The second generation starts in the middle of the data area.
        stop(member, write(member.open()[0], count), how)
        (ring,) = member.rings()
        assert ring.damage(member.manifest().ring_size_bytes) is None
        assert [header.generation for header in read_headers(ring.path)] == [generation] * HEADER_COPIES
    log, recovered = member.open()
    log.close()
    assert (recovered.row, [item.payload for item in recovered.entries]) == (8, [VALUE] * 2 * count)


def test_row_3_a_lost_disk_is_detected(member: Member, how: str) -> None:
    stop(member, write(member.open()[0]), how)
    shutil.rmtree(member.data)
    assert_refused(member.make(), 3, Refusal.MISMATCH, "disk was lost")


def test_row_5_a_disk_of_an_earlier_generation_is_detected(member: Member, how: str) -> None:
    stop(member, write(member.open()[0]), how)
    with old_disk(member):
        stop(member, write(member.open()[0]), how)
    assert_refused(member, 5, Refusal.MISMATCH, "older")


def test_row_6_a_disk_of_another_history_is_detected(member: Member, how: str) -> None:
    stop(member, write(member.open()[0]), how)
    with old_disk(member):
        stop(member, write(member.open()[0]), how)
        other = member.rings()[0].path.rename(member.folder / "other.ring")
    stop(member, write(member.open()[0]), how)
    other.rename(member.ring_directory / other.name)
    assert_refused(member, 6, Refusal.MISMATCH, "histories differ")


def test_row_7_a_disk_that_was_copied_during_the_start_is_detected(member: Member, how: str) -> None:
    copy = member.folder / "copy"
    stop(member, write(member.open(files=CopyAtPrepared(member.data, copy))[0]), how)
    shutil.rmtree(member.data)
    copy.rename(member.data)
    assert_refused(member, 7, Refusal.MISMATCH, "older")


@pytest.mark.parametrize("damaged_header", [None, 0, 1])
def test_row_12_a_disk_from_before_the_last_drain_is_detected(
    member: Member, how: str, damaged_header: int | None
) -> None:
    log = write(member.open()[0], 2)
    with old_disk(member):
        stop(member, log, how)
    if damaged_header is not None:
        with member.rings()[0].path.open("r+b") as file:
            os.pwrite(file.fileno(), b"damaged!", damaged_header * HEADER_PAGE_BYTES)
    assert_refused(member, 12, Refusal.MISMATCH, "old copy")


def test_row_13_a_disk_from_after_the_last_drain_recovers_every_entry(member: Member, how: str) -> None:
    log = write(member.open()[0], 2)
    assert isinstance(log, DrainedLog)
    log.drain()
    with old_disk(member):
        stop(member, log, how)
    log, recovered = member.open()
    log.close()
    assert (recovered.row, recovered.last_index) == (13, 2)


class UnwritableOnceClean(Files):
    """Fails to open the log buffer once the manifest says `clean`."""

    def __init__(self, member: Member) -> None:
        self._member = member

    def open(self, path: Path) -> int:
        if path.suffix == RING_SUFFIX and self._member.manifest().state == State.CLEAN:
            raise OSError(errno.EIO, "Input/output error")
        return super().open(path)


def test_a_failure_to_zero_is_reported_and_the_buffer_may_then_be_deleted(member: Member, how: str) -> None:
    member.changes["files"] = UnwritableOnceClean(member)
    log = write(member.open()[0])
    log.close(clean=how == "shutdown")
    path = member.rings()[0].path
    if how == "shutdown":
        assert log.zeroing_error == f"{path}: Input/output error"
    else:
        with pytest.raises(Unusable, match="delete that file"):
            examine(member.options(), drain_to_disk=True)
    path.unlink()
    log, recovered = member.open()
    log.close(clean=False)
    assert (recovered.row, recovered.last_index) == (8, 1)


def test_another_file_under_the_buffers_name_is_not_zeroed(member: Member) -> None:
    log = write(member.open()[0])
    path = member.rings()[0].path
    path.unlink()
    path.write_bytes(VALUE * 10)
    log.close()
    assert path.read_bytes() == VALUE * 10
