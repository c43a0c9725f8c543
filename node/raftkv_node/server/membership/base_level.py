"""Decides when a member below the base level stops holding its clients' writes, and rejects them (L5)."""

from __future__ import annotations

from typing import Final

from raftkv_node.server.runtime.conditions import LEVEL_TOO_LOW
from raftkv_node.server.runtime.log import Logger

WAIT_TIMEOUTS: Final = 2
"""Election timeouts for which writes wait. A new cluster is below the base level until its first commit."""


class BaseLevelWait:
    """Counts the ticks for which a leader has not raised the cluster's level."""

    def __init__(self, election_ticks: int, logger: Logger) -> None:
        self._limit_ticks = WAIT_TIMEOUTS * election_ticks
        self._logger = logger
        self._ticks = 0

    def is_overdue(self, is_waiting: bool) -> bool:
        """Called once per tick. Returns whether writes must be rejected, and logs the reason when that begins."""
        self._ticks = self._ticks + 1 if is_waiting else 0
        if self._ticks == self._limit_ticks:
            self._logger.warn(LEVEL_TOO_LOW)
        return self._ticks >= self._limit_ticks
