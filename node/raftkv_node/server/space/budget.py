"""Divides the space of a volume between the backend, the log and the reserve. Pure functions.

The *capacity* is the space that would be free without the ballast and without any log. In units of the volume:

| capacity | consequence |
| --- | --- |
| below `LOG_MARGIN_UNITS` plus the log retention | less log is kept, in smaller segments |
| below `RESERVE_UNITS` | only the backend's free pages are room for new data. Without them, the volume is *full* |
| below 1 | the volume is full despite free pages, which may be too fragmented to use |
| below 1/2 | deletions must alternate with compactions |
| below 1/4 | the member *pauses*. The rest is required to start again |
"""

from __future__ import annotations

from typing import Final, NamedTuple

from raftkv_node.adr.volume import RESERVE_UNITS

LOG_MARGIN_UNITS: Final = 8
"""Space that old log leaves for the ballast, one unit of free space and one segment."""


class Space(NamedTuple):
    """The use of one volume."""

    unit_bytes: int
    available_bytes: int
    """The free space and the ballast."""
    log_bytes: int = 0
    unwritten_log_bytes: int = 0
    free_page_bytes: int = 0
    uncommitted_bytes: int = 0
    """Accepted data that the backend has yet to store."""


class Budget(NamedTuple):
    """The limits that follow from a `Space`. With two volumes, the minimum of each field applies."""

    growth_bytes: int
    """The data that clients may still add. The volume is full if this is not positive."""
    spare_bytes: int
    """The space above the level at which the member pauses."""
    eventual_spare_bytes: int
    """The spare space once the backend has committed and the log is released."""
    tick_bytes: int
    """The data that is accepted per heartbeat interval. It limits the growth until the NOSPACE alarm takes effect."""
    deletion_bytes: int
    """The space for the tombstones of deletions."""
    retention_bytes: int
    """The log that is kept for absent members."""
    replication_bytes: int
    """The log that is kept for members that are catching up. A snapshot might not fit on their volumes."""
    segment_bytes: int


def budget_of(space: Space) -> Budget:
    """Computes the limits for one volume."""
    unit, uncommitted = space.unit_bytes, space.uncommitted_bytes
    capacity = space.available_bytes + space.log_bytes - max(uncommitted - space.free_page_bytes, 0)
    free_pages = max(space.free_page_bytes - uncommitted, 0)
    extension = capacity - unit
    growth = capacity + free_pages - RESERVE_UNITS * unit if extension > 0 else extension
    unused = capacity - space.log_bytes - space.unwritten_log_bytes
    # Uncommitted data may take twice its size, and new data is stored both in the log and in the backend.
    tick = min(max(min(growth, extension), 0) + unit // 4, unused - min(unit, capacity // 2)) - uncommitted
    retention = max(capacity - LOG_MARGIN_UNITS * unit, capacity // 4) if unused >= unit // 2 else 0
    return Budget(
        growth_bytes=growth,
        spare_bytes=unused - unit // 4,
        eventual_spare_bytes=capacity - unit // 4,
        tick_bytes=max(tick // 2, 1),
        deletion_bytes=capacity - unit // 2,
        retention_bytes=retention,
        replication_bytes=max(capacity - unit // 2, retention),
        segment_bytes=min(max(retention // 8, unit // 8), 2 * unit),
    )
