"""One status condition: its type, how it is looked up, and how it is written."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final, Literal, Self

from raftkv_operator.api.crd_status import BackupStatus, ClusterStatus, ConditionStatus, ScheduleStatus
from raftkv_operator.api.remedy import Remedy, with_remedy
from raftkv_operator.observe.timestamps import format_time

SEPARATOR: Final = "; "
AnyStatus = ClusterStatus | BackupStatus | ScheduleStatus
Truth = Literal["True", "False", "Unknown"]


@dataclass(frozen=True, slots=True)
class Finding:
    """One problem in a condition's message."""

    cause: str
    remedy: Remedy | None = None

    @property
    def text(self) -> str:
        """The cause with its remedy."""
        return with_remedy(self.cause, self.remedy)


@dataclass(frozen=True, slots=True)
class Condition:
    """A status condition without its transition time."""

    type: str
    status: Truth
    reason: str
    message: str
    parts: tuple[Finding, ...] = ()
    """The independent statements in ``message``, if it was built by ``listing``."""

    @classmethod
    def listing(cls, kind: str, reason: str, parts: Sequence[Finding]) -> Self:
        """Returns a False condition whose message consists of several statements."""
        return cls(kind, "False", reason, SEPARATOR.join(part.text for part in parts), tuple(parts))

    @property
    def findings(self) -> tuple[Finding, ...]:
        """The parts, or the whole message if it has none."""
        return self.parts or (Finding(self.message),)

    def entry(self, old: AnyStatus, generation: int, now: datetime) -> ConditionStatus:
        """Returns the entry for ``status.conditions``. An unchanged value keeps its transition time from ``old``."""
        before = find_condition(old, self.type)
        since = before["lastTransitionTime"] if before.get("status") == self.status else None
        return {
            "type": self.type,
            "status": self.status,
            "reason": self.reason or "None",
            "message": self.message,
            "observedGeneration": generation,
            "lastTransitionTime": since or format_time(now),
        }


def find_condition(status: AnyStatus, kind: str) -> ConditionStatus:
    """Returns the condition of this type in a status. Empty if there is none."""
    return next((entry for entry in status.get("conditions") or () if entry["type"] == kind), ConditionStatus())
