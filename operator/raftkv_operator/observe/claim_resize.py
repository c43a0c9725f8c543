"""Reads the progress of a resize from a claim's conditions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from raftkv_operator.observe.containers import MESSAGE_LIMIT_CHARACTERS
from raftkv_operator.observe.timestamps import parse_time

_AWAITS_MOUNT: Final = "FileSystemResizePending"
_CONDITIONS: Final = ("ControllerResizeError", "NodeResizeError", _AWAITS_MOUNT, "Resizing")
"""The conditions of a resize, the most specific first. Other conditions, such as ``Unused``, explain no resize."""


@dataclass(frozen=True, slots=True)
class Resize:
    """A resize that the storage driver has started."""

    message: str = ""
    awaits_mount: bool = False
    """Whether the volume has grown, and only its file system has not. The kubelet resizes that at the next mount."""
    since: datetime | None = None


def read_resize(status: Mapping[str, Any]) -> Resize | None:
    """Returns the resize that a claim's status reports, or None."""
    by_type = {item.get("type"): item for item in status.get("conditions") or () if item.get("status") != "False"}
    found = [by_type[kind] for kind in _CONDITIONS if kind in by_type]
    if not found:
        return None
    message = next((item["message"] for item in found if item.get("message")), "")
    return Resize(
        message=" ".join(message.split())[:MESSAGE_LIMIT_CHARACTERS],
        awaits_mount=found[0]["type"] == _AWAITS_MOUNT,
        since=min(filter(None, (parse_time(item.get("lastTransitionTime")) for item in found)), default=None),
    )
