"""Determines each member's role, and why a member is not ready."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.crd_status import ClusterStatus, MemberStatus
from raftkv_operator.api.types import MemberIdentity, hex_id
from raftkv_operator.diagnose.finding import Finding
from raftkv_operator.observe.admin_types import Configuration, Role
from raftkv_operator.observe.containers import OOM_KILLED
from raftkv_operator.observe.host_view import HostView
from raftkv_operator.observe.object_views import PodView
from raftkv_operator.observe.state import Observed
from raftkv_operator.observe.timestamps import format_time

STARTUP_FAILURES: Final[dict[int, tuple[str, str]]] = {
    constants.EXIT_ABSENT: ("LogBufferAbsent", "its log buffer or disk is missing"),
    constants.EXIT_PROVEN_LOST: ("LogBufferLost", "its log buffer has lost acknowledged entries"),
    constants.EXIT_CORRUPT: ("LogBufferCorrupt", "its log buffer or disk is corrupt"),
    constants.EXIT_MISMATCH: ("LogBufferMismatch", "its log buffer does not belong to its disk"),
    constants.EXIT_DURABILITY: (
        "DurabilityTooWeak",
        "its storage provides less durability than logBuffer.minimumDurability",
    ),
}
"""Exit codes with which a member refuses to start, each with the condition's reason and a default message."""

EXIT_REASONS: Final[dict[int, tuple[str, str]]] = {
    **STARTUP_FAILURES,
    constants.EXIT_NEWER: (constants.REASON_NEWER, "its data was written by a newer release"),
}
"""All exit codes that have their own reason."""

REPORT_AFTER: Final = timedelta(seconds=10)
"""Time for which a member must be unready before its pod is reported as blocked.

A starting pod is often blocked briefly, until its volume exists or the scheduler retries.
"""

LISTEN_TIME: Final = timedelta(seconds=30)
"""Time after a container's start during which an unready member is not expected to respond."""

REASON_INJECTED: Final = "InjectedContainer"
INJECTED_START_TIME: Final = timedelta(seconds=45)
"""Time for which a member must be unready before an injected container is reported. It may only be starting."""

_REASON: Final = re.compile(r"[A-Z][A-Za-z]{2,40}(?=: |$)")


def member_problem(observed: Observed, number: int) -> Finding:
    """Returns the reason why the member with this number is not ready. The finding is empty if that is unknown."""
    workload, pod = observed.sets.get(number), observed.pods.get(number)
    if workload is not None and workload.halted:
        reason, _, text = workload.halted.partition(": ")
        return Finding(reason, text)
    if injected := injected_problem(observed, number):
        return Finding(REASON_INJECTED, injected)
    blocked_reason = observed.blocked_reason(number)
    if blocked_reason and observed.unready_for(number) >= REPORT_AFTER:
        return _blocked_start(pod, blocked_reason)
    if pod is None:
        return Finding()
    return _last_exit(observed, pod)


def injected_problem(observed: Observed, number: int) -> str:
    """Returns how an injected container keeps a member's pod unready. Empty if the pod has no such cause."""
    pod = observed.pods.get(number)
    if pod is None or not pod.readiness.injected_problem:
        return ""
    # A failed mount also stops the injected containers, and the status of a pod on a lost host is outdated.
    has_own_cause = pod.has_failed or pod.blocked_reason or "MountVolume." in observed.blocked_reason(number)
    is_host_usable = observed.placement.hosts.get(pod.host, HostView()).usable
    if has_own_cause or not is_host_usable or observed.unready_for(number) < INJECTED_START_TIME:
        return ""
    return f"{pod.readiness.injected_problem}, and the pod is {pod.readiness.summary}"


def _blocked_start(pod: PodView | None, blocked_reason: str) -> Finding:
    reason = "NotStarted"
    if match := _REASON.match(blocked_reason):
        reason = match[0]
    elif pod is not None and not pod.host:
        reason = "Unschedulable"
    if pod is not None and "hostPath type check" in blocked_reason:
        return Finding(reason, f"{blocked_reason} on host {pod.host}")
    return Finding(reason, blocked_reason)


def _last_exit(observed: Observed, pod: PodView) -> Finding:
    if pod.oom_killed:
        return Finding(OOM_KILLED, pod.exit_message)
    if not pod.exit_code:
        return Finding()
    if observed.too_old(pod.version):
        message = (
            f"version {pod.version} is too old to start on this cluster's data, which requires at least version "
            f"{observed.oldest_version}"
        )
        if pod.exit_message:
            message += f" (exit message: {pod.exit_message})"
        return Finding(constants.REASON_TOO_OLD, message)
    unlisted = (f"Exit{pod.exit_code}", f"its process exited with code {pod.exit_code}")
    reason, text = EXIT_REASONS.get(pod.exit_code, unlisted)
    return Finding(reason, pod.exit_message or text)


def unreachable_members(observed: Observed) -> list[int]:
    """Returns the members to which a call has failed, although their kubelets report that they have started."""
    found = []
    for number in filter(observed.runs_on_live_host, sorted(observed.health.call_errors)):
        pod = observed.pods[number]
        if pod.ready or (not pod.loading and pod.started is not None and observed.now - pod.started >= LISTEN_TIME):
            found.append(number)
    return found


def member_states(observed: Observed, old: ClusterStatus, hibernated: bool) -> list[MemberStatus]:
    """Returns the diagnosed fields of ``status.members``, ordered by member number."""
    before = {m["name"]: m for m in old.get("members", ())}
    entries = sorted(observed.cluster_identity.members if observed.cluster_identity else (), key=lambda e: e.number)
    return [_state(observed, entry, before.get(f"{observed.name}-{entry.number}", {}), hibernated) for entry in entries]


def _state(observed: Observed, entry: MemberIdentity, before: MemberStatus, hibernated: bool) -> MemberStatus:
    conf, pod = observed.configuration, observed.pods.get(entry.number)
    ready = pod is not None and pod.ready and not pod.deleting
    state: MemberStatus = {"name": f"{observed.name}-{entry.number}", "number": entry.number, "ready": ready}
    if entry.bound:
        state["id"] = hex_id(entry.member_id)
    if role := _role(conf, entry.member_id) if conf is not None else _role_without_leader(before):
        state["role"] = role
    if not ready:
        state |= _unreadiness(observed, entry, before, hibernated)
    if volume := _retained_volume(observed, entry.number, before):
        state["retainedVolume"] = volume
    return state


def _unreadiness(observed: Observed, entry: MemberIdentity, before: MemberStatus, hibernated: bool) -> MemberStatus:
    """Returns the fields that give the cause and the duration for a member that is not ready."""
    state: MemberStatus = {}
    problem = member_problem(observed, entry.number)
    if entry.number not in observed.pods and not problem.reason and not hibernated:
        # Between two pods no reason is reported. Keep the previous one, because it will block the next pod too.
        problem = Finding(before.get("reason", ""), before.get("message", ""))
    if problem.reason or entry.replacement_reason:
        state["reason"] = problem.reason or entry.replacement_reason
    if problem.evidence:
        state["message"] = problem.evidence
    if not hibernated:  # the grace period for a replacement starts when the cluster wakes (M17)
        state["notReadySince"] = before.get("notReadySince") or format_time(observed.now)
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


def _retained_volume(observed: Observed, number: int, before: MemberStatus) -> str:
    """Returns the volume that outlives a member's deleted claim. Only the status remembers it after the deletion."""
    claim = observed.claims.get(number)
    if claim is None:
        return before.get("retainedVolume", "")
    return claim.volume if claim.deleting and is_retained(observed, claim.volume) else ""


def is_retained(observed: Observed, volume: str) -> bool:
    """Returns whether a volume is known to outlive its claim."""
    raw = observed.placement.persistent_volumes.get(volume) or {"spec": {}}
    return bool(raw["spec"].get("persistentVolumeReclaimPolicy") == "Retain")
