"""Records in the identity file that this member was removed from its cluster (M4).

The entry that removes a member usually never reaches it. Without the record, a restarted member would serve its old
data until a peer rejects it.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import Full
from typing import Final

from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.runtime.faults import contain
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.workers import Workers

RETRY_SECONDS: Final = 0.5

UpdateIdentity = Callable[[Callable[[Identity], Identity]], None]


class Removal:
    """Saves the record on a worker, because a stalled disk is a common reason for a removal."""

    def __init__(self, identity: Identity, update_identity: UpdateIdentity, workers: Workers, logger: Logger) -> None:
        self._update_identity = update_identity
        self._workers = workers
        self._logger = logger
        self._save_at = math.inf if identity.is_removed else 0.0
        """The earliest time of the next attempt. It is infinite during an attempt, and once the record is durable."""
        self._has_warned = False

    def save(self, now: float) -> None:
        """Starts to save the record, unless that is done or in progress. A call after a failure retries it."""
        if now >= self._save_at:
            with suppress(Full):
                self._workers.submit(partial(self._write, now))
                self._save_at = math.inf

    def _write(self, started_at: float) -> None:
        """Runs on a worker thread."""
        try:
            self._update_identity(Identity.with_removal)
        except OSError as error:
            self._workers.done.append(partial(self._failed, str(error), started_at))
        except Exception as fault:
            contain(self._workers, "identity-file", fault)
            self._workers.done.append(partial(self._failed, "internal error", started_at))

    def _failed(self, reason: str, started_at: float) -> None:
        self._save_at = started_at + RETRY_SECONDS
        if not self._has_warned:
            self._has_warned = True
            self._logger.warn(
                "cannot record the removal of this member",
                reason=reason,
                remedy="do not start it again with this data directory, because it could serve outdated data",
            )
