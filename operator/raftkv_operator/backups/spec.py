"""What a person wishes, as typed values. They repeat the defaults of ``deploy/crd-backups.yaml``."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Final, Self

from raftkv_operator.api.location import BackupLocation
from raftkv_operator.api.types import Object

_SECONDS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400}
_DURATION: Final = re.compile(r"([0-9]{1,5})([smhd])")


def duration(text: str) -> timedelta:
    """``30s``, ``15m``, ``6h`` or ``30d``. ``ValueError`` for anything else."""
    found = _DURATION.fullmatch(text)
    if found is None:
        raise ValueError(f"not a duration: {text!r}")
    return timedelta(seconds=int(found[1]) * _SECONDS[found[2]])


@dataclass(frozen=True)
class BackupSpec:
    """``spec`` of a ``RaftKVBackup``."""

    cluster: str
    to: BackupLocation
    deletes_file: bool = False
    """Whether the file goes with the object."""
    deadline: timedelta = timedelta(hours=6)
    """A backup that is not done so long after it was asked for has failed."""
    resources: Object = field(default_factory=dict)
    allow_incomplete: bool = False
    """Whether a member that is not ready may provide the snapshot."""
    reuse_name: bool = False
    """Whether to take the backup even if an earlier object with this name left a file."""

    @classmethod
    def parse(cls, spec: Mapping[str, Any]) -> Self:
        """Reads a validated ``spec``. ``ValueError``, ``KeyError`` or ``TypeError`` if it was never validated."""
        return cls(
            cluster=spec["cluster"],
            to=BackupLocation.parse(spec["to"]),
            deletes_file=spec.get("deletionPolicy") == "Delete",
            deadline=duration(spec["deadline"]) if "deadline" in spec else cls.deadline,
            resources=dict(spec.get("resources", {})),
            allow_incomplete=bool(spec.get("allowIncomplete", False)),
            reuse_name=bool(spec.get("reuseName", False)),
        )


@dataclass(frozen=True)
class ArchiveSpec:
    """``spec.archive`` of a schedule: the flags of ``raftkv archive``."""

    every: str = "5s"
    snapshot_every: str = "1d"
    keep: str = "7d"
    drill_every: str = ""
    """Interval between restore drills; empty if there are none."""
    resources: Object = field(default_factory=dict)

    @classmethod
    def parse(cls, spec: Mapping[str, Any]) -> Self:
        """Reads a validated group."""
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
    """In cron's words; empty: there is only an archive."""
    time_zone: str = "UTC"
    suspend: bool = False
    immediate: bool = False
    starting_deadline: timedelta | None = None
    """A run that could not begin within so long is left out; None: it is made up for, however late."""
    max_count: int = 14
    max_age: timedelta | None = None
    archive: ArchiveSpec | None = None
    backup: Object = field(default_factory=dict)
    """What the backups take over from the schedule."""

    @classmethod
    def parse(cls, spec: Mapping[str, Any]) -> Self:
        """Reads a validated ``spec``. ``ValueError``, ``KeyError`` or ``TypeError`` if it was never validated."""
        retention: Mapping[str, Any] = spec.get("retention", {})
        late = spec.get("startingDeadline")
        age = retention.get("maxAge")
        return cls(
            cluster=spec["cluster"],
            to=BackupLocation.parse(spec["to"]),
            schedule=spec.get("schedule", ""),
            time_zone=spec.get("timeZone", cls.time_zone),
            suspend=bool(spec.get("suspend", False)),
            immediate=bool(spec.get("immediate", False)),
            starting_deadline=duration(late) if late else None,
            max_count=int(retention.get("maxCount", cls.max_count)),
            max_age=duration(age) if age else None,
            archive=ArchiveSpec.parse(spec["archive"]) if "archive" in spec else None,
            backup={name: spec[name] for name in ("cluster", "to", "deadline", "resources") if name in spec},
        )
