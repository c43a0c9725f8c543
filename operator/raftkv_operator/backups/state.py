"""What both kinds of objects share: conditions with their times, and the answer of a decision."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from raftkv_operator.api.types import Object
from raftkv_operator.observe.seams import Resource
from raftkv_operator.observe.views import format_time
from raftkv_operator.status.condition import Condition

SOON_SECONDS: Final = 1.0
"""Something has just been done, and the next step follows from what it gives."""
AWAITED_SECONDS: Final = 10.0
"""Something is awaited, which a watch should show."""
REST_SECONDS: Final = math.inf
"""Until something changes."""


@dataclass(frozen=True, slots=True)
class Create:
    """Create an object; one of that name that is there already is as good, the next pass sees whose it is."""

    resource: Resource
    body: Object


@dataclass(frozen=True, slots=True)
class Replace:
    """Replace an object of this very version."""

    resource: Resource
    body: Object


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete the object of this uid."""

    resource: Resource
    name: str
    uid: str
    version: str = ""
    """If set, the object is deleted only if it still has this resourceVersion."""


@dataclass(frozen=True, slots=True)
class Edit:
    """Merge into a backup of this very version."""

    name: str
    patch: Object


@dataclass(frozen=True, slots=True)
class Verdict:
    """What the status says, then one thing to do, then how long nothing more is to be done."""

    status: Object
    act: Create | Replace | Delete | Edit | None = None
    pause_seconds: float = REST_SECONDS
    file_left: str = ""
    """A warning to publish before the action, when a deleted backup may leave its file behind."""


def condition(status: Mapping[str, Any], kind: str) -> Mapping[str, Any]:
    """The condition of this type in a status; empty if there is none."""
    return next((one for one in status.get("conditions") or () if one["type"] == kind), {})


def timed(new: Condition, old: Mapping[str, Any], generation: int, now: datetime) -> Object:
    """A condition as it stands in the status, with the time of its last change."""
    before = condition(old, new.type)
    same = before.get("status") == new.status
    return {
        "type": new.type,
        "status": new.status,
        "reason": new.reason,
        "message": new.message,
        "observedGeneration": generation,
        "lastTransitionTime": before["lastTransitionTime"] if same else format_time(now),
    }


def size(count: int) -> str:
    """Bytes for people: ``358 MiB``."""
    amount, unit = float(count), "B"
    for larger in ("KiB", "MiB", "GiB", "TiB"):
        if amount < 1024:
            break
        amount, unit = amount / 1024, larger
    return f"{amount:.0f} {unit}" if amount >= 10 or unit == "B" else f"{amount:.1f} {unit}"
