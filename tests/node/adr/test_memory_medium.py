"""A log buffer in volatile memory: its level, the eager drain, and buffers that can be restored with the disk."""

from __future__ import annotations

import pytest
from raftkv_node.adr.environment import Medium
from raftkv_node.adr.level import Level

from tests.support.adr.harness import Member, append_durably, entries, until


def test_log_buffer_configured_as_volatile_memory_reports_only_process_crash_durability(member: Member) -> None:
    log, _ = member.open(adr_medium=Medium.MEMORY, minimum_durability=Level.PROCESS)
    log.close()
    assert (log.level, log.medium) == (Level.PROCESS, Medium.MEMORY)


def test_the_log_buffer_is_copied_to_disk_immediately_only_while_eager_draining_is_enabled(member: Member) -> None:
    log, _ = member.open(adr_medium=Medium.MEMORY, minimum_durability=Level.PROCESS)
    lsn = append_durably(log, entries(1, 1, 2))
    assert member.manifest().drained_lsn < lsn and log.lag_seconds() > 0
    log.drain_eagerly(True)
    until(lambda: log.lag_seconds() == 0)
    assert member.manifest().drained_lsn == lsn
    lsn = append_durably(log, entries(1, 3, 1))
    until(lambda: log.lag_seconds() == 0)
    log.drain_eagerly(False)
    append_durably(log, entries(1, 4, 1))
    log.close(clean=False)
    assert member.manifest().drained_lsn == lsn


@pytest.mark.parametrize("restorable", [False, True])
def test_m5_log_buffer_proves_that_the_disk_is_current_unless_both_can_be_restored_from_a_backup(
    member: Member, restorable: bool
) -> None:
    log, _ = member.open(adr_restorable=restorable)
    append_durably(log, entries(1, 1, 2))
    log.close(clean=False)
    log, recovered = member.open(adr_restorable=restorable)
    log.close()
    assert (recovered.last_index, recovered.ring_proof) == (2, not restorable)
