"""The parsed ``spec.defragmentation``."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta


@dataclass(frozen=True, slots=True)
class DefragmentationPolicy:
    """The conditions under which the operator defragments a member. All of them must hold."""

    min_reclaimable_bytes: int
    min_reclaimable_percent: int
    """The free pages' minimum share of the database file."""
    min_interval: timedelta
    """The minimum time since the member's last defragmentation."""
