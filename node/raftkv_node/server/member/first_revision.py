"""Chooses the first revision of a cluster whose members were restored separately (`backup/restore.py`).

The hosts cannot agree on a time before they have a leader. Their common configuration therefore states only a lower
bound, `Settings.min_revision`, below which no member serves clients. The leader derives the revision from its clock and
proposes it. Only the first such command has an effect, so a change of leader or a retry raises the revision once.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv_node.server.consensus.writes import NO_CALL, Writes
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store import commands
from raftkv_node.util.revisions import UnusableClock, revision_from

RETRY_SECONDS: Final = 2.0


class FirstRevision:
    """Proposes the first revision. Runs on the event loop thread."""

    def __init__(self, writes: Writes, unix_milliseconds: Callable[[], int], logger: Logger) -> None:
        self._writes, self._unix_milliseconds, self._logger = writes, unix_milliseconds, logger
        self._propose_at = 0.0

    def tick(self, now: float, revision: int, min_revision: int) -> None:
        """Proposes the command if the store's `revision` is still too low. Must be called only on a leader."""
        if revision >= min_revision or now < self._propose_at:
            return
        self._propose_at = now + RETRY_SECONDS
        try:
            raised = revision_from(min_revision, self._unix_milliseconds() / 1000)
        except UnusableClock as error:
            self._logger.error("the restored cluster cannot serve clients yet", reason=str(error))
            return
        self._logger.info("proposing the first revision of the restored cluster", revision=raised)
        payload = commands.RAISE_REVISION_PAYLOAD.pack(min_revision, raised)
        self._writes.accept(commands.RAISE_REVISION, [NO_CALL], [payload], now)
