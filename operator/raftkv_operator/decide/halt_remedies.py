"""The remedies for a member that has exited with an error that a restart cannot fix."""

from __future__ import annotations

from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.remedy import Remedy
from raftkv_operator.observe.exit_reports import ExitReport

_WEAKER_LEVELS: Final = (
    "If you lower spec.logBuffer.minimumDurability instead, level kernel can lose acknowledged writes in a power "
    "failure, and level process also in a reboot"
)
_START_AGAIN: Final = "remove the annotation raftkv.dev/halted from the StatefulSet"


def halt_remedy(reason: str, exit_message: str) -> Remedy:
    """Returns the remedy for a halted member. ``reason`` comes from an annotation, so it can have any value."""
    match reason:
        case "DurabilityTooWeak" if ExitReport.parse(exit_message).concerns_log_buffer:
            disk_mode = "Remove spec.logBuffer to use disk mode, which syncs every write to the data volume"
            return Remedy("FixStorage", f"{disk_mode}. {_WEAKER_LEVELS}")
        case "DurabilityTooWeak":
            return Remedy("FixStorage", f"Provide more durable storage for that directory. {_WEAKER_LEVELS}")
        case "InvalidConfiguration":
            return Remedy("CorrectSpec", "Set spec.version and spec.options to values that the member accepts")
        case "LogBufferMismatch":
            return Remedy("FixStorage", f"Provide the matching storage, and {_START_AGAIN}")
        case constants.REASON_NEWER:
            return Remedy("SetVersion", "Set spec.version to the release that wrote the files")
    return Remedy("FixError", f"Fix that error, and {_START_AGAIN}")
