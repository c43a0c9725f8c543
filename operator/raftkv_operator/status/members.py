"""Builds ``status.members``."""

from __future__ import annotations

from raftkv_operator.api.crd_status import (
    ClusterStatus,
    MemberStatus,
)
from raftkv_operator.api.types import MemberIdentity, hex_id
from raftkv_operator.observe.admin_types import Configuration, Role
from raftkv_operator.observe.state import Observed
from raftkv_operator.observe.timestamps import format_time
from raftkv_operator.status import defragmentation, tls
from raftkv_operator.status.incidents import retained_volume
from raftkv_operator.status.member_problems import MemberProblem, member_problem


def member_list(observed: Observed, old: ClusterStatus, hibernated: bool) -> list[MemberStatus]:
    """Returns ``status.members``, ordered by member number and matched with the Raft configuration by member ID.

    A hibernated member does not count as missing. Its replacement grace period starts when the cluster wakes (M17).
    """
    before = {m["name"]: m for m in old.get("members", ())}
    entries = sorted(observed.cluster_identity.members if observed.cluster_identity else (), key=lambda e: e.number)
    return [
        _member(observed, entry, before.get(f"{observed.name}-{entry.number}", {}), hibernated) for entry in entries
    ]


def _member(observed: Observed, entry: MemberIdentity, before: MemberStatus, hibernated: bool) -> MemberStatus:
    conf = observed.configuration
    name = f"{observed.name}-{entry.number}"
    pod, node = observed.pods.get(entry.number), observed.nodes.get(entry.number)
    ready = pod is not None and pod.ready and not pod.deleting
    state: MemberStatus = {"name": name, "number": entry.number, "ready": ready}
    if entry.bound:
        state["id"] = hex_id(entry.member_id)
    role = _role(conf, entry.member_id) if conf is not None else _role_without_leader(before)
    if role:
        state["role"] = role
    if pod is not None and pod.host:
        state["host"] = pod.host
    if tls.accepts_tls(pod):
        state["tls"] = True
    if node is not None and node.version:
        state["version"] = node.version
    if node is not None and node.durability:
        state["durability"] = node.durability
        state["medium"] = node.medium
    if not ready:
        state |= _unreadiness(observed, entry, before, hibernated)
    if role == "Removed":
        state["removedSince"] = before.get("removedSince") or format_time(observed.now)
    if entry.number in observed.history.missing_since:
        state["missingSince"] = format_time(observed.history.missing_since[entry.number])
    return state | _disk(observed, entry.number, before)


def _unreadiness(observed: Observed, entry: MemberIdentity, before: MemberStatus, hibernated: bool) -> MemberStatus:
    """Returns the fields that give the cause and the duration for a member that is not ready."""
    state: MemberStatus = {}
    problem = member_problem(observed, entry.number)
    if entry.number not in observed.pods and not problem.reason and not hibernated:
        # Between two pods no reason is reported. Keep the previous one, because it will block the next pod too.
        problem = MemberProblem(before.get("reason", ""), before.get("message", ""))
    if problem.reason or entry.replacement_reason:
        state["reason"] = problem.reason or entry.replacement_reason
    if problem.message:
        state["message"] = problem.message
    if not hibernated:
        state["notReadySince"] = before.get("notReadySince") or format_time(observed.now)
    return state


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
    if volume := retained_volume(observed, number, before):
        state["retainedVolume"] = volume
    return state


def _role(conf: Configuration, member_id: int) -> str:
    if member_id and member_id == conf.leader_id:
        return "Leader"
    member = conf.member(member_id)
    if member is None:
        return "Removed" if member_id in conf.removed else ""
    return {Role.VOTER: "Voter", Role.LEARNER: "Learner", Role.STANDBY: "Standby"}[member.role]


def _role_without_leader(before: MemberStatus) -> str:
    """Returns a member's last reported role. No leader responds, so the former leader is only known to be a voter."""
    role = before.get("role", "")
    return "Voter" if role == "Leader" else role
