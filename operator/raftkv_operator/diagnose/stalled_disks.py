"""Finds disks that complete no writes. Their members still respond, and their pods stay ready (J23)."""

from __future__ import annotations

from typing import Final

from raftkv_operator.api.remedy import Remedy
from raftkv_operator.diagnose.finding import Finding
from raftkv_operator.diagnose.remedies import member_names
from raftkv_operator.observe.state import Observed

REASON_DISK_STALLED: Final = "DiskStalled"
_FIX_DISKS: Final = Remedy("FixStorage", "Check the volumes and their hosts (docs/troubleshoot.md#disks-are-stalled)")


def blocking_stall(observed: Observed) -> Finding | None:
    """Finds stalled disks for which at least one member waits."""
    if not observed.waiting_for_disks:
        return None
    effect = "Writes are blocked"
    if observed.configuration is not None and not observed.disks_block_writes:
        effect = "Not every member stores writes"
    return Finding(REASON_DISK_STALLED, f"{effect}: {_describe(observed)}", _FIX_DISKS)


def absorbed_stall(observed: Observed) -> Finding | None:
    """Finds stalled disks whose members still write to their log buffers. The cluster stays Ready."""
    if observed.waiting_for_disks or not observed.stalled_disks:
        return None
    cause = _describe(observed)
    return Finding(evidence=f"{cause}, and writes continue while the log buffers have space")


def _describe(observed: Observed) -> str:
    numbers = observed.stalled_disks
    names = member_names(observed, numbers)
    return f"the disk of {names} is stalled" if len(numbers) == 1 else f"the disks of {names} are stalled"
