"""Decides which of a schedule's backups expires next. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from raftkv_operator.api.conditions import find_condition
from raftkv_operator.api.crd_status import (
    BackupStatus,
)
from raftkv_operator.api.types import Object
from raftkv_operator.backups.attempt import FILE_MISSING, is_unverified
from raftkv_operator.backups.objects import ANNOTATION_DUE, FINALIZER, Cluster
from raftkv_operator.backups.record import Record, restored_without_record
from raftkv_operator.backups.spec import ScheduleSpec
from raftkv_operator.observe.interfaces import BACKUPS
from raftkv_operator.observe.timestamps import parse_time
from raftkv_operator.resources.writes import Delete, Patch

KEPT_FAILURES: Final = 3
"""Number of failed backups that are kept for diagnosis."""


@dataclass(frozen=True, slots=True)
class ScheduledBackup:
    """One backup of a schedule."""

    raw: Object

    @property
    def name(self) -> str:
        """The object's name."""
        return str(self.raw["metadata"]["name"])

    @property
    def status(self) -> BackupStatus:
        """The object's status."""
        return self.raw.get("status") or {}

    @property
    def phase(self) -> str:
        """The phase in the status, or ``Deleting`` as soon as the object is deleted."""
        return "Deleting" if "deletionTimestamp" in self.raw["metadata"] else str(self.status.get("phase", ""))

    @property
    def due(self) -> datetime | None:
        """The scheduled time."""
        return parse_time((self.raw["metadata"].get("annotations") or {}).get(ANNOTATION_DUE))

    @property
    def taken(self) -> bool:
        """Whether the backup was taken, or was attempted before the object was applied again."""
        return Record.read(self.raw).taken or restored_without_record(self.raw)

    def completed(self, now: datetime) -> datetime:
        """Returns the completion time. A backup without one counts as completed ``now``."""
        return parse_time(self.status.get("completedAt")) or now


def completed(backups: Sequence[ScheduledBackup], now: datetime) -> list[ScheduledBackup]:
    """Returns the verified backups, newest first. An unverified backup neither expires nor displaces another."""
    return sorted(
        (backup for backup in backups if backup.phase == "Completed" and not is_unverified(backup.status)),
        key=lambda o: o.completed(now),
        reverse=True,
    )


def expired(backups: Sequence[ScheduledBackup], spec: ScheduleSpec, now: datetime) -> list[ScheduledBackup]:
    """Returns the backups that the retention policy no longer keeps, oldest first. Pinned backups do not count."""
    counted = [backup for backup in backups if not backup.raw["spec"].get("pinned")]
    successful = completed(counted, now)
    disputed = [backup for backup in successful if backup.status.get("disputed")]
    # Undisputed backups are counted alone, so that a dispute displaces none of them.
    old = _surplus([backup for backup in successful if not backup.status.get("disputed")], spec, now)
    old += [backup for backup in _surplus(successful, spec, now) if backup in disputed]
    failed = [backup for backup in counted if backup.phase == "Failed" and not _may_have_good_file(backup)]
    failed.sort(key=lambda backup: backup.due or now, reverse=True)
    return [*sorted(old, key=lambda backup: backup.completed(now)), *failed[KEPT_FAILURES:]]


def _surplus(successful: Sequence[ScheduledBackup], spec: ScheduleSpec, now: datetime) -> list[ScheduledBackup]:
    """Returns the backups beyond the maximum count or age. Both lists start with the newest."""
    # The newest backup of each cluster id may be all that remains of a cluster that was lost and re-created. A possibly
    # incomplete backup does not replace a complete one.
    newest = {
        (backup.status.get("clusterID"), backup.status.get("possiblyIncomplete")): backup.name
        for backup in reversed(successful)
    }
    return [
        backup
        for position, backup in enumerate(successful)
        if position >= spec.max_count or (spec.max_age is not None and now - backup.completed(now) > spec.max_age)
        if backup.name not in newest.values()
    ]


def _may_have_good_file(failed: ScheduledBackup) -> bool:
    """Returns whether a re-applied backup failed for a reason other than a missing file, such as a storage outage."""
    return failed.taken and find_condition(failed.status, "Failed").get("reason") != FILE_MISSING


def expire(candidates: Sequence[ScheduledBackup], clusters: Sequence[Cluster]) -> Patch | Delete | None:
    """Returns the next step in deleting, with its file, the first candidate that no cluster waits to restore."""
    chosen = next(
        (backup for backup in candidates if not any(cluster.waits_for(backup.raw) for cluster in clusters)), None
    )
    if chosen is None:
        return None
    meta = chosen.raw["metadata"]
    finalizers = meta.get("finalizers") or []
    if chosen.raw["spec"].get("deletionPolicy") == "Delete" and FINALIZER in finalizers:
        return Delete(BACKUPS, meta["name"], meta["uid"], meta["resourceVersion"])
    # The finalizer must be in place first, or the object would be deleted without its file.
    wanted = [*(name for name in finalizers if name != FINALIZER), FINALIZER]
    version = {"uid": meta["uid"], "resourceVersion": meta["resourceVersion"]}
    return Patch(
        BACKUPS, meta["name"], {"metadata": {**version, "finalizers": wanted}, "spec": {"deletionPolicy": "Delete"}}
    )
