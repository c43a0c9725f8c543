"""Builds ``status.members``."""

from __future__ import annotations

from collections.abc import Sequence

from raftkv_operator.api.crd_status import (
    ClusterStatus,
    MemberStatus,
)
from raftkv_operator.observe.state import Observed
from raftkv_operator.observe.timestamps import format_time
from raftkv_operator.status import defragmentation, tls


def member_list(observed: Observed, diagnosed: Sequence[MemberStatus], old: ClusterStatus) -> list[MemberStatus]:
    """Returns ``status.members``: the diagnosed fields, and the facts that each member and its pod report."""
    before = {m["name"]: m for m in old.get("members", ())}
    return [_member(observed, member, before.get(member["name"], {})) for member in diagnosed]


def _member(observed: Observed, diagnosed: MemberStatus, before: MemberStatus) -> MemberStatus:
    state, number = diagnosed.copy(), diagnosed["number"]
    pod, node = observed.pods.get(number), observed.nodes.get(number)
    if pod is not None and pod.host:
        state["host"] = pod.host
    if tls.accepts_tls(pod):
        state["tls"] = True
    if node is not None and node.version:
        state["version"] = node.version
    if node is not None and node.durability:
        state["durability"] = node.durability
        state["medium"] = node.medium
    if state.get("role") == "Removed":
        state["removedSince"] = before.get("removedSince") or format_time(observed.now)
    if number in observed.history.missing_since:
        state["missingSince"] = format_time(observed.history.missing_since[number])
    return state | _disk(observed, number, before)


def _disk(observed: Observed, number: int, before: MemberStatus) -> MemberStatus:
    """Returns the fields that describe a member's disk."""
    state: MemberStatus = {}
    if report := defragmentation.report(observed.nodes.get(number), before.get("defragmentation", {})):
        state["defragmentation"] = report
    integrity = observed.health.integrity.get(number)
    if repairs := integrity.repairs if integrity is not None else before.get("repairs"):
        state["repairs"] = repairs
    if number in observed.health.restart_risks:
        state["cannotRestart"] = observed.health.restart_risks[number]
    if number in observed.health.disk_problems:
        state["diskProblem"] = observed.health.disk_problems[number]
    return state
