"""One status condition: its type, and how it is written."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final, Literal, Self

from raftkv_operator.api.conditions import AnyStatus, find_condition
from raftkv_operator.api.crd_status import ConditionStatus
from raftkv_operator.observe.timestamps import format_time

SEPARATOR: Final = "; "
Truth = Literal["True", "False", "Unknown"]


@dataclass(frozen=True, slots=True)
class Condition:
    """A status condition without its transition time."""

    type: str
    status: Truth
    reason: str
    message: str
    parts: tuple[str, ...] = ()
    """The independent statements in ``message``, if it was built by ``listing``."""

    @classmethod
    def listing(cls, kind: str, reason: str, parts: Sequence[str]) -> Self:
        """Returns a False condition whose message consists of several statements."""
        return cls(kind, "False", reason, SEPARATOR.join(parts), tuple(parts))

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
