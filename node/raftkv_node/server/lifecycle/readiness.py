"""Announces to systemd and in the log that a started member serves clients."""

from __future__ import annotations

import math

from raftkv_node.server.membership.members import attributes
from raftkv_node.server.node.state import NodeState
from raftkv_node.server.runtime import systemd
from raftkv_node.server.runtime.log import Logger

READY_LINE = "ready to serve client requests"
"""etcd's text, for which test fixtures wait. It has no fields, because some patterns end at the end of the line."""
READY_WAIT_SECONDS = 10.0
"""Maximum wait for a leader before systemd is notified. The first member of a cluster must not time out alone."""


class Readiness:
    """Makes each announcement once. A rolling restart with systemctl thus waits for each member."""

    def __init__(self, node: NodeState, logger: Logger, now: float) -> None:
        self._node = node
        self._logger = logger
        self._notify_at = now + READY_WAIT_SECONDS
        self.is_announced = False

    def check(self, now: float) -> None:
        """Runs after each turn until `is_announced` is set. Unlike the notification, the log line has no timeout."""
        if self._node.stopping:
            return
        if self._serves():
            self.is_announced = True
            self._logger.info(READY_LINE)
        if self._notify_at < math.inf and (self.is_announced or now >= self._notify_at):
            self._notify_at = math.inf
            systemd.notify("READY=1", self._logger)

    def _serves(self) -> bool:
        """As in etcd, the member list must also have the member's client URLs, which scripts read right away."""
        member = self._node.member
        if member is None or not (member.leader_id and member.is_published and member.has_caught_up):
            return False
        if self._node.refusal() is not None:
            return False
        # A member that was added as a voter rejects clients until the leader has promoted it.
        own = member.configuration.members.get(member.identity.member_id)
        return own is not None and not (member.is_learner and attributes(own).voter_wished)
