"""Tracks when a member last knew a leader, which decides whether calls wait for one or fail."""

from __future__ import annotations

from typing import Final

from raftkv_node.raft.raft import Raft
from raftkv_node.raft.ready import SoftState
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.log import member as format_id

LOST_AFTER_TIMEOUTS: Final = 3
"""Election timeouts without a leader after which streams that require one are closed, as in etcd."""


class LeaderTracker:
    """Records and logs the changes of leader that the Raft core reports."""

    def __init__(self, raft: Raft, logger: Logger, election_seconds: float, now: float) -> None:
        self._raft = raft
        self._logger = logger
        self._election_seconds = election_seconds
        self.last_id = 0
        """The current leader or, if none is known, the previous one. 0 until the first leader since the start."""
        self._last_term = 0
        self._lost_at: float | None = now

    def update(self, state: SoftState, now: float) -> bool:
        """Returns True if there is a new leader, or if the previous one has returned after a time without any."""
        if not state.leader_id:
            if self._lost_at is None:
                self._lost_at = now
                self._logger.warn("no leader", term=state.term)
            return False
        has_changed = self.last_id != state.leader_id or self._lost_at is not None
        self.last_id, self._last_term, self._lost_at = state.leader_id, state.term, None
        if has_changed:
            self._logger.info(
                "the leader changed", id=format_id(self.last_id), term=state.term, own=self._raft.is_leader
            )
        return has_changed

    def is_expected(self, now: float) -> bool:
        """Whether a leader is known, or has just been replaced by a new term, as in a leadership transfer.

        A member that is cut off stays in its term, because its pre-votes fail.
        """
        if self._raft.leader_id:
            return True
        is_recent = self._lost_at is None or now - self._lost_at < self._election_seconds / 2
        return is_recent and self._raft.term > self._last_term > 0

    def is_lost(self, now: float) -> bool:
        """Whether no leader has been known for `LOST_AFTER_TIMEOUTS`."""
        return self._lost_at is not None and now - self._lost_at >= LOST_AFTER_TIMEOUTS * self._election_seconds
