"""Cleanup deletes the log buffers of removed members and keeps every buffer that may still be needed."""

from __future__ import annotations

import errno
import os
from unittest.mock import patch

import pytest
from raftkv_node.adr.files import Files
from raftkv_node.adr.ring_cleanup import RETENTION_SECONDS, clean_up_removed_rings, keep_rings
from raftkv_node.adr.ring_directories import leave_rings, lock, wipe
from raftkv_node.adr.ring_file import ring_directory

from tests.support.adr.harness import CLUSTER, MEMBER, NUMBER, Member, append_durably, entries

NEXT = (CLUSTER, NUMBER + 1)


def run_and_stop(member: Member, clean: bool = True) -> None:
    """Runs and stops the member, which leaves its log buffer on the host."""
    log, _ = member.open()
    append_durably(log, entries(1, 1, 3))
    log.close(clean=clean)


def outlast_retention(member: Member) -> None:
    """The removal is noticed, and the retention period passes."""
    assert clean_up_removed_rings(Files(), member.pmem, NEXT, {MEMBER}) == []
    marker = member.ring_directory / "removed"
    os.utime(marker, (0, marker.stat().st_mtime - RETENTION_SECONDS))


def test_d10_old_log_buffer_of_a_removed_member_is_not_deleted_immediately(member: Member) -> None:
    run_and_stop(member)
    rings = list(member.ring_directory.iterdir())
    for ring in rings:
        os.utime(ring, (0, 0))
    for _ in range(2):
        assert clean_up_removed_rings(Files(), member.pmem, NEXT, {MEMBER}) == []
    assert all(ring.exists() for ring in rings)


def test_log_buffer_of_a_removed_member_is_deleted_after_the_retention_period(member: Member) -> None:
    run_and_stop(member)
    outlast_retention(member)
    assert clean_up_removed_rings(Files(), member.pmem, NEXT, {MEMBER}) == [member.ring_directory]
    assert not member.ring_directory.exists()
    assert clean_up_removed_rings(Files(), member.pmem, NEXT, {MEMBER}) == []
    log, recovered = member.open()
    assert recovered.last_index == 3, "the disk has all entries"
    log.close()


@pytest.mark.parametrize(
    "why",
    ["not removed", "not clean", "another cluster", "its own", "in use", "more in it", "set aside", "damaged disk"],
)
def test_cleanup_keeps_log_buffers_that_may_still_be_needed(member: Member, why: str) -> None:
    run_and_stop(member, clean=why != "not clean")
    held = lock(member.ring_directory, "log buffer") if why == "in use" else None
    if why == "more in it":
        (member.ring_directory / "0.ring").write_bytes(b"\xff" * 8192)
    if why == "set aside":
        (member.ring_directory / "0.ring.damaged").write_bytes(b"\xff" * 8192)
    if why == "damaged disk":
        keep_rings(Files(), member.pmem, (CLUSTER, NUMBER))
        keep_rings(Files(), member.pmem, (CLUSTER, NUMBER))
    starting = {"another cluster": (CLUSTER + 1, NUMBER + 1), "its own": (CLUSTER, NUMBER)}.get(why, NEXT)
    before = sorted(member.ring_directory.iterdir())
    assert (
        clean_up_removed_rings(Files(), member.pmem, starting, {MEMBER + 1} if why == "not removed" else {MEMBER}) == []
    )
    assert sorted(member.ring_directory.iterdir()) == before
    if held is not None:
        os.close(held)


def test_cleanup_ignores_a_missing_directory(member: Member) -> None:
    assert clean_up_removed_rings(Files(), member.pmem / "none", NEXT, {MEMBER}) == []


def test_successful_member_start_makes_a_protected_log_buffer_eligible_for_cleanup_again(member: Member) -> None:
    keep_rings(Files(), member.pmem, (CLUSTER, NUMBER))
    assert not member.ring_directory.exists(), "there is nothing to keep"
    run_and_stop(member)
    keep_rings(Files(), member.pmem, (CLUSTER, NUMBER))
    log, recovered = member.open()
    assert recovered.last_index == 3, "the keep marker does not prevent a start"
    clean_up_removed_rings(Files(), member.pmem, (CLUSTER, NUMBER), ())
    log.close()
    outlast_retention(member)
    assert clean_up_removed_rings(Files(), member.pmem, NEXT, {MEMBER}) == [member.ring_directory]


@pytest.mark.parametrize("way", ["wiped", "adopted"])
def test_deleting_log_buffers_also_deletes_the_marker_file_that_exempts_them_from_cleanup(
    member: Member, way: str
) -> None:
    run_and_stop(member)
    keep_rings(Files(), member.pmem, (CLUSTER, NUMBER))
    if way == "wiped":
        wipe(Files(), member.data, member.data / "wal", member.pmem, (CLUSTER, NUMBER), member.machine)
    else:
        leave_rings(Files(), member.pmem, (CLUSTER, NUMBER))
    assert not member.ring_directory.parent.exists()


def test_log_buffer_cleanup_can_be_retried_after_an_io_error(member: Member) -> None:
    run_and_stop(member)
    outlast_retention(member)
    with patch.object(Files, "unlink", side_effect=OSError(errno.EIO, "injected")):
        assert clean_up_removed_rings(Files(), member.pmem, NEXT, {MEMBER}) == []
    assert clean_up_removed_rings(Files(), member.pmem, NEXT, {MEMBER}) == [member.ring_directory]


@pytest.mark.parametrize("why", ["renamed copy", "header of another cluster", "no log buffer yet"])
def test_cleanup_keeps_a_directory_that_is_not_proven_to_belong_to_a_removed_member(member: Member, why: str) -> None:
    run_and_stop(member)
    outlast_retention(member)
    directory, cluster = member.ring_directory, CLUSTER
    if why == "renamed copy":
        directory = directory.rename(directory.with_suffix(".bak"))
    elif why == "header of another cluster":
        cluster += 1
        directory = ring_directory(member.pmem, cluster, NUMBER)
        member.ring_directory.parent.rename(directory.parent)
    else:
        member.rings()[0].path.unlink()
    assert clean_up_removed_rings(Files(), member.pmem, (cluster, NUMBER + 1), {MEMBER}) == []
    assert directory.exists()
