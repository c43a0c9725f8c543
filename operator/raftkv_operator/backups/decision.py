"""Types and helpers that backups and schedules share: the result of a decision, and its delays."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from raftkv_operator.api.crd_status import (
    BackupStatusPatch,
    ScheduleStatusPatch,
)
from raftkv_operator.resources.writes import Write

AFTER_ACTION_SECONDS: Final = 1.0
"""Delay until the next pass after an action, because the next step depends on its result."""
POLL_SECONDS: Final = 10.0
"""Delay until the next pass while waiting for a change, which a watch should report earlier."""
NEVER_SECONDS: Final = math.inf
"""Delay that schedules no further pass. Only a watch event triggers the next one."""


@dataclass(frozen=True, slots=True)
class Decision:
    """The result of a decision: the status to write, at most one action, and the delay until the next pass."""

    status: BackupStatusPatch | ScheduleStatusPatch
    action: Write | None = None
    requeue_seconds: float = NEVER_SECONDS
    file_left: str = ""
    """A warning to publish before the action, when a deleted backup may leave its file behind."""
