"""The type that represents one status condition."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Condition:
    """A status condition without its transition time."""

    type: str
    status: str
    reason: str
    message: str
