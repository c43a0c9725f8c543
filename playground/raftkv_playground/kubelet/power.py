"""Simulated power switches. A node is powered off while the file ``<state>/nodes/<node>/off`` exists.

When a node loses power, its processes are killed and it stops reporting. The control plane only notices the missing
heartbeats. The node keeps the data on its disks, and its network disks stay attached.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

POLL_SECONDS = 0.2


class Switch:
    """The power switch of one node."""

    def __init__(self, file: Path) -> None:
        self._file = file

    @property
    def off(self) -> bool:
        return self._file.exists()

    async def wait_for(self, *, off: bool) -> None:
        """Waits until the switch is in the given state."""
        while self.off is not off:
            await asyncio.sleep(POLL_SECONDS)
