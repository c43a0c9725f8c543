"""Cluster alarms: raises and clears this member's NOSPACE alarm automatically, and logs all alarm changes.

A member whose backend is over its quota raises NOSPACE through the Raft log, and clears it when space is available
again. The leader clears the alarm of a member that has been disconnected for a while, because a dead member's full
backend must not block writes. If that member returns and is still over its quota, it raises the alarm again. Below
feature level 1, each member knows only its own alarm.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.quota import Quota
from raftkv_node.server.consensus.writes import NO_CALL, Writes
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.log import member as format_id
from raftkv_node.store import commands
from raftkv_node.store.apply.alarms import FENCE, OPERATOR_FENCE
from raftkv_node.store.store import Store

DISCONNECTED_SECONDS: Final = 10.0
"""Time for which a member must be disconnected before the leader clears the alarms that it raised automatically."""
RETRY_SECONDS: Final = 2.0
"""Delay before an alarm change that has not taken effect is proposed again. A proposal can be lost."""

FENCES: Final = (FENCE, OPERATOR_FENCE)
AlarmSet = frozenset[tuple[int, int]]
"""A set of (alarm type, member ID) pairs."""


class ClusterAlarms:
    """Tracks the cluster's alarms and proposes automatic changes to them. Runs on the event loop thread."""

    def __init__(self, own_id: int, store: Store, quota: Quota, writes: Writes, logger: Logger) -> None:
        self._own = own_id
        self._store = store
        self._quota = quota
        self._writes = writes
        self._logger = logger
        self._logged: AlarmSet = frozenset()
        self._disconnected_since: dict[int, float] = {}
        self._proposed: list[bytes] = []
        self._retry_at = 0.0

    @property
    def active(self) -> AlarmSet:
        """All active alarms known to this member, including its own NOSPACE alarm before it is replicated."""
        own = [(int(rpc_pb2.NOSPACE), self._own)] if self._quota.exceeded else []
        return frozenset((*self._store.alarms.raised, *own))

    @property
    def names(self) -> frozenset[str]:
        """The names of the alarm types that are active for any member."""
        return frozenset(alarm_name(alarm) for alarm, _ in self.active)

    @property
    def corrupt(self) -> bool:
        """Whether any member has a CORRUPT alarm. Alarms that only fence writes are excluded, so that reads
        continue."""
        return any(
            alarm == rpc_pb2.CORRUPT and member_id not in FENCES for alarm, member_id in self._store.alarms.raised
        )

    def tick(self, now: float, is_leader: bool, connected: Collection[int]) -> None:
        """Logs alarm changes and proposes the automatic ones that are due."""
        raised = frozenset(self._store.alarms.raised)
        if raised != self._logged:
            if (rpc_pb2.NOSPACE, self._own) in self._logged - raised:
                self._quota.disarmed()
            self._log_changes(raised)
        disconnected = self._disconnected(now, connected) if is_leader else ()
        requests = [request.SerializeToString() for request in self._due_requests(disconnected)]
        # Writes could exceed the memory limit if an alarm that was just cleared had to wait.
        is_urgent = self._quota.memory_full and requests != self._proposed
        if requests and (is_urgent or now >= self._retry_at):
            self._proposed, self._retry_at = requests, now + RETRY_SECONDS
            self._writes.accept(commands.AUTOMATIC_ALARM, [NO_CALL] * len(requests), requests, now)

    def _log_changes(self, raised: AlarmSet) -> None:
        for alarm, member in sorted(raised - self._logged):
            self._logger.warn("alarm raised", alarm=alarm_name(alarm), member=format_id(member))
        for alarm, member in sorted(self._logged - raised):
            self._logger.info("alarm disarmed", alarm=alarm_name(alarm), member=format_id(member))
        self._logged = raised

    def _disconnected(self, now: float, connected: Collection[int]) -> list[int]:
        """Returns the members that have an alarm and have been disconnected for at least `DISCONNECTED_SECONDS`."""
        away = {
            member_id
            for _, member_id in self._store.alarms.raised
            if member_id != self._own and member_id not in connected
        }
        self._disconnected_since = {member_id: self._disconnected_since.get(member_id, now) for member_id in away}
        return [
            member_id for member_id, since in self._disconnected_since.items() if now - since >= DISCONNECTED_SECONDS
        ]

    def _due_requests(self, disconnected: Collection[int]) -> Iterator[rpc_pb2.AlarmRequest]:
        """Yields the requests that bring the automatically raised alarms up to date."""
        request, raised = rpc_pb2.AlarmRequest, self._store.alarms.raised
        own = raised.get((rpc_pb2.NOSPACE, self._own))
        if self._quota.exceeded and own is None:
            yield request(action=request.ACTIVATE, memberID=self._own, alarm=rpc_pb2.NOSPACE)
        elif own and not self._quota.exceeded:
            yield request(action=request.DEACTIVATE, memberID=self._own, alarm=rpc_pb2.NOSPACE)
        for (alarm, member), automatic in raised.items():
            if automatic and member in disconnected:
                yield request(action=request.DEACTIVATE, memberID=member, alarm=alarm_name(alarm))


def alarm_name(alarm: int) -> str:
    """Returns etcd's name for an alarm type."""
    return rpc_pb2.AlarmType.Name(alarm)
