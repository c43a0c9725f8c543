"""Typed specs of backups and schedules. Unset fields get the defaults of ``deploy/crd-backups.yaml``."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Final, Self

import durationpy

from raftkv_operator.api import crd_defaults
from raftkv_operator.api.location import BackupLocation
from raftkv_operator.api.types import Object

_DEFAULT_DEADLINE: Final = durationpy.from_str(crd_defaults.BACKUP_DEADLINE)


@dataclass(frozen=True)
class BackupSpec:
    """``spec`` of a ``RaftKVBackup``."""

    cluster: str
    to: BackupLocation
    deletes_file: bool = False
    """Whether the file is deleted together with the object."""
    deadline: timedelta = _DEFAULT_DEADLINE
    """Maximum time from the creation of the backup to its completion. After that, the backup fails."""
    resources: Object = field(default_factory=dict)
    allow_incomplete: bool = False
    """Whether a member that is not ready may provide the snapshot."""
    reuse_name: bool = False
    """Whether to take the backup even if an earlier object with this name left a file."""

    @classmethod
    def parse(cls, spec: Mapping[str, Any]) -> Self:
        """Parses a validated ``spec``. Raises ``ValueError``, ``KeyError`` or ``TypeError`` if it was not validated."""
        return cls(
            cluster=spec["cluster"],
            to=BackupLocation.parse(spec["to"]),
            deletes_file=spec.get("deletionPolicy", crd_defaults.BACKUP_DELETION_POLICY) == "Delete",
            deadline=durationpy.from_str(spec["deadline"]) if "deadline" in spec else cls.deadline,
            resources=dict(spec.get("resources", {})),
            allow_incomplete=bool(spec.get("allowIncomplete", False)),
            reuse_name=bool(spec.get("reuseName", False)),
        )


@dataclass(frozen=True)
class ArchiveSpec:
    """``spec.archive`` of a schedule: the flags of ``raftkv archive``."""

    every: str = crd_defaults.SCHEDULE_ARCHIVE_EVERY
    snapshot_every: str = crd_defaults.SCHEDULE_ARCHIVE_SNAPSHOT_EVERY
    keep: str = "7d"
    drill_every: str = ""
    """Interval between restore drills; empty if there are none."""
    resources: Object = field(default_factory=dict)

    @classmethod
    def parse(cls, spec: Mapping[str, Any]) -> Self:
        """Parses a validated ``spec.archive``."""
        return cls(
            every=spec.get("every", cls.every),
            snapshot_every=spec.get("snapshotEvery", cls.snapshot_every),
            keep=spec.get("keep", cls.keep),
            drill_every=spec.get("drillEvery", ""),
            resources=dict(spec.get("resources", {})),
        )


@dataclass(frozen=True)
class ScheduleSpec:
    """``spec`` of a ``RaftKVBackupSchedule``."""

    cluster: str
    to: BackupLocation
    schedule: str = ""
    """The schedule in cron syntax. If empty, only the archive runs."""
    time_zone: str = crd_defaults.SCHEDULE_TIME_ZONE
    suspend: bool = crd_defaults.SCHEDULE_SUSPEND
    immediate: bool = crd_defaults.SCHEDULE_IMMEDIATE
    starting_deadline: timedelta | None = None
    """Maximum delay before a due run is skipped. If None, a missed run starts however late it is."""
    max_count: int = 14
    max_age: timedelta | None = None
    archive: ArchiveSpec | None = None
    backup: Object = field(default_factory=dict)
    """The spec fields that the schedule copies to each backup that it creates."""

    @classmethod
    def parse(cls, spec: Mapping[str, Any]) -> Self:
        """Parses a validated ``spec``. Raises ``ValueError``, ``KeyError`` or ``TypeError`` if it was not validated."""
        retention: Mapping[str, Any] = spec.get("retention", {})
        late = spec.get("startingDeadline")
        age = retention.get("maxAge")
        return cls(
            cluster=spec["cluster"],
            to=BackupLocation.parse(spec["to"]),
            schedule=spec.get("schedule", ""),
            time_zone=spec.get("timeZone", cls.time_zone),
            suspend=bool(spec.get("suspend", cls.suspend)),
            immediate=bool(spec.get("immediate", cls.immediate)),
            starting_deadline=durationpy.from_str(late) if late else None,
            max_count=int(retention.get("maxCount", cls.max_count)),
            max_age=durationpy.from_str(age) if age else None,
            archive=ArchiveSpec.parse(spec["archive"]) if "archive" in spec else None,
            backup={name: spec[name] for name in ("cluster", "to", "deadline", "resources") if name in spec},
        )
