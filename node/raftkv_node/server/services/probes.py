"""The plain HTTP endpoints: health checks, liveness and readiness probes, version and metrics."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from raftkv_node.adr.log import ALARM_FULL, ALARM_NO_SPACE
from raftkv_node.api.http import (
    HealthQuery,
    HttpReply,
    MetricsQuery,
    ProbeQuery,
    VersionQuery,
    alarm_reason,
    parse,
    render_health,
    render_probe,
    render_version,
)
from raftkv_node.server.consensus import quota
from raftkv_node.server.consensus.storage_stall import ALARM_DISK_STALLED
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime import versions
from raftkv_node.server.runtime.conditions import Condition
from raftkv_node.server.runtime.faults import contain
from raftkv_node.server.services.host import NodeContext
from raftkv_node.server.services.scrapes import Scrapes
from raftkv_node.store.errors import EtcdError

INTERNAL_ERROR = HttpReply(500, "text/plain", b"internal error\n")


def _write_alarms(member: Member) -> set[str]:
    """The alarms under which writes fail. Reads continue, so the read of a health check would not notice them."""
    log_alarms = member.log.alarms().keys()
    alarms = (log_alarms & {ALARM_FULL}) | member.alarms.names
    # A log buffer accepts writes on a full volume until it is full itself. The name is etcd's, so that a liveness probe
    # with `exclude=NOSPACE` does not restart the member, which would not help.
    is_log_blocked = ALARM_NO_SPACE in log_alarms and (member.config.adr_path is None or member.replica.blocked)
    if is_log_blocked or Condition.PAUSED in member.conditions:
        alarms.add(quota.ALARM_NO_SPACE)
    return alarms


class Probes:
    """Handles the engine's HTTP requests (`EV_HTTP`)."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._scrapes = Scrapes(node)

    def handle(self, call_id: int, method: str, target: str, now: float) -> None:
        """Parses and dispatches one HTTP request."""
        query = parse(method, target)
        match query:
            case HttpReply():
                self._reply(call_id, query)
            case VersionQuery():
                self._reply(call_id, render_version(versions.ETCD_VERSION, versions.CLUSTER_VERSION))
            case MetricsQuery():
                self._scrapes.add(call_id)
            case HealthQuery():
                self._health(call_id, query, now)
            case ProbeQuery():
                self._probe(call_id, query, now)

    def _reply(self, call_id: int, reply: HttpReply) -> None:
        self._node.engine.http_reply(call_id, reply.status, reply.content_type, reply.body, reply.headers)

    def _guarded(self, call_id: int, respond: Callable[[EtcdError | None], None], error: EtcdError | None) -> None:
        """Continues a request after its read. An internal error fails only that request."""
        try:
            respond(error)
        except Exception as fault:
            contain(self._node.workers, "http", fault)
            self._reply(call_id, INTERNAL_ERROR)

    def _health(self, call_id: int, query: HealthQuery, now: float) -> None:
        node, member = self._node, self._node.member

        def respond(reason: str) -> None:
            if reason:
                node.metrics.health_failures += 1
            else:
                node.metrics.health_success += 1
            self._reply(call_id, render_health(reason))

        def after_read(error: EtcdError | None) -> None:
            # A condition can begin while the read waits. The member would then reject the caller's next request.
            respond(node.conditions.health_failure if error is None else f"RANGE ERROR:{error.message}")

        conditions = node.conditions if member is None else member.current_conditions()
        if member is None or Condition.NOT_OPENED in conditions:
            respond(Condition.NOT_OPENED.value.health)
            return
        reason = alarm_reason(_write_alarms(member), query.exclude)
        # A probe that excludes a full log buffer has chosen to ignore writes that wait for a disk.
        is_stall_excluded = not query.exclude.isdisjoint((ALARM_DISK_STALLED, ALARM_FULL))
        if reason or query.serializable:
            respond(reason)
        elif conditions.health_failure:  # A liveness probe must not fail, because a kill could lose deleted files.
            respond(conditions.health_failure)
        elif not member.leader_id:
            respond("RAFT NO LEADER")
        elif Condition.COMMITS_STALLED in conditions and not is_stall_excluded:
            respond(f"ALARM {ALARM_DISK_STALLED}")
        else:
            member.reads.add(partial(self._guarded, call_id, after_read), now)

    def _probe(self, call_id: int, query: ProbeQuery, now: float) -> None:
        """Responds to a probe. Local checks run at once, and ``linearizable_read`` waits for quorum confirmation."""
        failures = {check: reason for check in query.checks if (reason := self._local_failure(check))}
        member = self._node.member
        if "linearizable_read" not in query.checks or "linearizable_read" in failures or member is None:
            self._reply(call_id, render_probe(query, failures))
            return

        def respond(error: EtcdError | None) -> None:
            if reason := self._node.conditions.readiness_failure if error is None else error.message:
                failures["linearizable_read"] = reason
            self._reply(call_id, render_probe(query, failures))

        member.reads.add(partial(self._guarded, call_id, respond), now)

    def _local_failure(self, check: str) -> str:
        """Returns the reason why `check` fails according to local state, or an empty string if it passes."""
        member = self._node.member
        if check == "serializable_read":
            return ""  # a serializable read needs no other member
        # Corruption that the member detects itself stops the process. An alarm can report corruption that was found in
        # another way.
        if check == "data_corruption":
            return "alarm activated: CORRUPT" if member is not None and member.alarms.corrupt else ""
        obstacle = self._node.conditions.readiness_failure
        if member is None:
            return obstacle
        if check == "linearizable_read":
            return obstacle or ("" if member.leader_id else "etcdserver: no leader")
        # A learner without a vacancy already serves, but it would reject its clients if a vacancy opened.
        if check == "non_learner" and (member.is_learner or member.raft.id in member.configuration.learners):
            return "the member is a learner"
        return ""
