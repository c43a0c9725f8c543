"""Injected bugs that no crash exposes. `crash_plants.py` has the bugs that a crash exposes.

A failure here means that the tests cannot detect the bug. It does not mean that the bug is harmless.
"""

from __future__ import annotations

import shutil
from typing import Any

import pytest
from raftkv_node._engine import LogCorrupt
from raftkv_node.adr import next_generation
from raftkv_node.adr.errors import Refused
from raftkv_node.adr.records import entry
from raftkv_node.adr.ring_log import RingLog

from tests.support.adr.harness import Member, append_durably, entries


def test_injected_bug_that_drains_the_log_buffer_past_its_durable_position_is_detected(member: Member) -> None:
    """A drain that reads beyond the last fence finds no record there and fails."""
    log, _ = member.open()
    append_durably(log, entries(1, 1, 2))
    assert isinstance(log, RingLog)
    ring = log._ring
    end = ring.durable_lsn

    class Ahead:
        durable_lsn = end + 64

        def __getattr__(self, name: str) -> Any:
            return getattr(ring, name)

    log._ring = Ahead()  # type: ignore[assignment]
    try:
        with pytest.raises((AssertionError, LogCorrupt)):
            log.drain()
    finally:
        log._ring = ring
        log.close(clean=False)


# --- rules about restored disks and log buffers: the row's scenario must fail with the bug ---


def assert_stale_disk_is_rejected(member: Member) -> None:
    log, _ = member.open()
    append_durably(log, entries(1, 1, 2))
    log.close()
    copy = member.folder / "copy"
    shutil.copytree(member.data, copy)
    log, _ = member.open()
    append_durably(log, [entry(1, 3, 0, b"forgotten")])
    log.close(clean=False)
    shutil.rmtree(member.data)
    copy.rename(member.data)
    with pytest.raises(Refused):
        member.open()


def test_injected_bug_that_reuses_the_log_generation_number_on_restart_is_detected(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    following = next_generation._next_manifest

    def same(opened: Any, findings: Any, mode: Any) -> Any:
        manifest = following(opened, findings, mode)
        if findings.previous is None:
            return manifest
        # The same generation again, in the same ring.
        old = findings.previous
        return manifest.replace(generation=old.generation, ring_uuid=old.ring_uuid)

    monkeypatch.setattr(next_generation, "_next_manifest", same)
    with pytest.raises(pytest.fail.Exception):
        assert_stale_disk_is_rejected(member)


def test_outdated_data_directory_is_rejected_when_no_bug_is_injected(member: Member) -> None:
    assert_stale_disk_is_rejected(member)
