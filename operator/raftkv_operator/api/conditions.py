"""Looks up a condition in a stored status."""

from __future__ import annotations

from raftkv_operator.api.crd_status import BackupStatus, ClusterStatus, ConditionStatus, ScheduleStatus

AnyStatus = ClusterStatus | BackupStatus | ScheduleStatus


def find_condition(status: AnyStatus, kind: str) -> ConditionStatus:
    """Returns the condition of this type in a status. Empty if there is none."""
    return next((entry for entry in status.get("conditions") or () if entry["type"] == kind), ConditionStatus())
