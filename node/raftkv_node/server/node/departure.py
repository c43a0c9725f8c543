"""Moves the clients of a member before the operator removes it (M20).

The leader stops replicating to a removed member at once. A write that the member has forwarded by then times out, and
its client cannot retry it. A non-voter that the settings list as leaving therefore takes three steps first:

1. It fails readiness, so that the Service sends it no new connections.
2. It sends GOAWAY and ends its streams. It still serves, because not every client retries a refusal.
3. It refuses the clients that have returned, which list its own address. Their last calls finish or time out.

The operator waits for `Frontend.may_have_clients` to become false. A cancelled removal reverts all steps.
"""

from __future__ import annotations

from typing import Final

from raftkv_node.server.member.member import Member
from raftkv_node.server.membership.members import settings
from raftkv_node.server.node.state import NodeState
from raftkv_node.server.runtime.conditions import IS_LEAVING, Condition
from raftkv_node.server.services.frontend import Frontend

GOAWAY_AFTER_SECONDS: Final = 4.0
"""The kubelet needs two failed probes, a second apart. The Service's endpoints and kube-proxy follow."""
REFUSE_AFTER_SECONDS: Final = 5.0
DONE_AFTER_SECONDS: Final = 6.0


class Departure:
    """Reports `Condition.LEAVING` and `Condition.AWAITING_REMOVAL`."""

    def __init__(self, node: NodeState, tick_seconds: float) -> None:
        self._node = node
        self._tick_seconds = tick_seconds
        self._seconds = 0.0
        """The time since step 1. It is counted in ticks, so that a pause of the process skips no step."""

    def tick(self, member: Member, frontend: Frontend) -> None:
        conditions, before = member.conditions, self._seconds
        is_leaving = not member.is_voter and member.raft.id in settings(member.configuration.settings).leaving
        self._seconds = before + self._tick_seconds if is_leaving else 0.0
        if is_leaving and not before:
            self._node.logger.info("moving the clients of this member before its removal")
        if before < GOAWAY_AFTER_SECONDS <= self._seconds:
            self._node.engine.drain_clients()
            frontend.end_waiting_calls(IS_LEAVING)
        conditions.report_if(Condition.LEAVING, is_leaving)
        conditions.report_if(Condition.AWAITING_REMOVAL, self._seconds >= REFUSE_AFTER_SECONDS)
        has_served = conditions.refusal in (None, IS_LEAVING) and not member.is_learner
        has_slow_calls = bool(frontend.scheduler.writes.in_progress or member.reads.waiting)
        extra_seconds = member.config.request_timeout_seconds if has_slow_calls else 0.0
        frontend.may_have_clients = has_served and self._seconds < DONE_AFTER_SECONDS + extra_seconds
