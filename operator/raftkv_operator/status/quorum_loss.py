"""Builds ``status.recovery``: what remains of a cluster that has lost its quorum, and how to recover it.

The report appears only after the cluster has had no leader for ``REPORT_AFTER``, so that an election or a restart of
all members raises no alarm. It is delayed further while voters that would complete a quorum load large databases, or
wait for something that a recovery cannot replace, such as an image or the end of a node drain.

A stopped member keeps its last reported values. The values do not change between passes, because no log grows
without a leader.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from datetime import timedelta
from typing import Final

from raftkv_operator.api.crd_status import (
    ClusterStatus,
    MemberStatus,
    RecoveryMemberStatus,
    RecoveryStatus,
)
from raftkv_operator.api.types import ClusterIdentity, ClusterSpec, MemberIdentity, Object, hex_id
from raftkv_operator.observe.admin_types import NodePhase
from raftkv_operator.observe.exit_reports import ExitReport
from raftkv_operator.observe.state import Observed

REPORT_AFTER: Final = timedelta(minutes=1)
_DECLINED: Final = (
    ". An earlier spec.recovery was declined and is still set. The following command removes it, and the recovery "
    "command is shown after that"
)


def recovery_report(
    spec: ClusterSpec | None, observed: Observed, members: Sequence[MemberStatus], old: ClusterStatus
) -> RecoveryStatus | None:
    """Returns ``status.recovery``, or None while the cluster has a leader or may soon elect one.

    ``members`` is the new ``status.members``, which contains the members' exit messages.
    """
    cluster_identity, since = observed.cluster_identity, observed.leaderless_since
    if (
        cluster_identity is None
        or cluster_identity.phase != "Opened"
        or observed.configuration is not None
        or observed.deleting_since is not None
    ):
        return None
    if since is None or observed.now - since < REPORT_AFTER or cluster_identity.restoring_in_place:
        return None
    previous = old.get("recovery") or {}
    reported = previous.get("clusterID") == hex_id(cluster_identity.cluster_id)
    voters = {member["number"] for member in members if member.get("role") in ("Leader", "Voter")}
    responding = {n for n, node in observed.nodes.items() if n in voters and node.phase is NodePhase.OPENED}
    expected = {number for number in voters - responding if _is_held_up(spec, observed, number, len(members))}
    if not reported:
        expected |= {number for number in voters if _may_be_starting(observed, number)}
    if len(responding - expected) <= len(voters) // 2 < len(responding | expected):
        return None
    if not reported and _successor_is_starting(observed, cluster_identity):
        return None
    before = {member_status["name"]: member_status for member_status in previous.get("members", ())}
    messages = {member_status["name"]: member_status.get("message", "") for member_status in members}
    remaining = [_member(observed, entry, messages, before) for entry in cluster_identity.members if entry.bound]
    if not remaining:
        return None
    known = [member_status for member_status in remaining if member_status["disk"] == "there"]
    lost_hosts = {f"{observed.name}-{n}": host for n in observed.disk_hosts if (host := observed.lost_buffer_host(n))}
    # The last reported position of a member includes the entries in its log buffer, which may now be out of reach.
    preferred = [member_status for member_status in known if member_status["name"] not in lost_hosts] or known
    damaged = {f"{observed.name}-{number}" for number, report in observed.integrity.items() if report.damage}
    preferred = [member_status for member_status in preferred if member_status["name"] not in damaged] or preferred
    best = max(
        preferred,
        key=lambda found: (found.get("lastTerm", 0), found.get("lastIndex", 0), found.get("revision", 0)),
        default=None,
    )
    without_buffer = {f"{observed.name}-{n}" for n in observed.pods if observed.permanent_loss(n) == "log buffer lost"}
    outlook = _outlook(observed, voters, responding)
    report: RecoveryStatus = {
        "clusterID": hex_id(cluster_identity.cluster_id),
        "members": remaining,
        "message": _message(outlook, remaining, best, without_buffer, lost_hosts, _excluded_hosts(spec, observed))
        + (_DECLINED if best and cluster_identity.declined else ""),
    }
    if best:
        report |= {"member": best["name"], "command": _command(spec, observed, cluster_identity, best["name"])}
    return report


def _successor_is_starting(observed: Observed, cluster_identity: ClusterIdentity) -> bool:
    """Returns whether the only member of a recovered cluster is on its way to run, with no sign of a failure.

    The time without a leader includes the outage of the abandoned cluster. Without this check, the status would offer a
    second recovery while the first one is still in progress.
    """
    if not cluster_identity.abandoned or len(cluster_identity.members) != 1:
        return False
    number = cluster_identity.members[0].number
    if _disk(observed, number) != "there" or observed.lost_buffer_host(number):
        return False
    pod = observed.pods.get(number)
    if pod is None:
        return True
    if pod.exit_code is not None or pod.preparation_error or pod.blocked_reason:
        return False
    return pod.started is None or observed.now - pod.started < REPORT_AFTER


def _is_held_up(spec: ClusterSpec | None, observed: Observed, number: int, member_count: int) -> bool:
    """Returns whether a member has not failed, and only waits for an image or to be scheduled on a working host."""
    pod, workload = observed.pods.get(number), observed.sets.get(number)
    if spec is None or pod is None or workload is None or pod.exit_code or pod.running or pod.deleting:
        return False
    if _disk(observed, number) != "there" or observed.lost_buffer_host(number):
        return False
    if pod.host:
        return "Image" in pod.blocked_reason.partition(":")[0]
    home = observed.disk_hosts.get(number) or workload.host
    if home in observed.hosts:
        return observed.hosts[home].usable and home not in spec.leave_hosts
    # The volume may be out of reach. That is a reason to recover only if another member has a disk.
    return member_count == 1


def _may_be_starting(observed: Observed, number: int) -> bool:
    """Returns whether a member started too recently to have loaded its data and taken part in an election.

    The pod of a lost host still counts as running, so the container's age is checked. A crash loop resets that age, so
    the time for which a restarted member has been unready is checked too.
    """
    pod = observed.pods.get(number)
    if pod is None or pod.deleting or (pod.host in observed.hosts and not observed.hosts[pod.host].usable):
        return False
    if pod.started is None:
        return pod.host in observed.hosts and not (pod.has_exited or pod.preparing or observed.blocked_reason(number))
    age = max(observed.now - pod.started, observed.unready_for(number) if pod.has_exited else timedelta(0))
    return age < max(REPORT_AFTER, timedelta(0) if number in observed.nodes else observed.load_allowance(number))


def _outlook(observed: Observed, voters: set[int], responding: set[int]) -> str:
    """Returns which of the missing voters can restore the quorum, and which cannot."""
    needed = len(voters) // 2 + 1 - len(responding)
    if not voters or needed <= 0:
        return "No leader responds"
    lost: list[str] = []
    awaited: list[str] = []
    for number in sorted(voters - responding):
        loss, host = observed.permanent_loss(number), observed.lost_buffer_host(number)
        state = f"log buffer on host {host}, which does not answer" if host else _disk_text(_disk(observed, number))
        (lost if loss else awaited).append(f"{observed.name}-{number} ({loss or state})")
    if len(awaited) < needed:
        return f"The quorum is lost. The cluster cannot resume automatically without {', '.join(lost)}"
    who = ", ".join(awaited) if len(awaited) == needed else f"{needed} of {', '.join(awaited)}"
    text = f"The quorum is lost. The cluster resumes automatically on the return of {who}"
    return f"{text}. {', '.join(lost)} cannot return" if lost else text


def advice(spec: ClusterSpec | None, observed: Observed, recovery: RecoveryStatus | None) -> str:
    """Returns the text of ``status.recovery`` with its command, for the status message.

    The text is empty once a recovery is requested.
    """
    cluster_identity, requested = observed.cluster_identity, spec.recovery if spec is not None else None
    if recovery is None or cluster_identity is None:
        return ""
    if requested is not None and requested.cluster_id == cluster_identity.cluster_id and not cluster_identity.declined:
        return ""
    return ": ".join(filter(None, (recovery["message"], recovery.get("command"))))


def _member(
    observed: Observed, entry: MemberIdentity, messages: Mapping[str, str], before: Mapping[str, RecoveryMemberStatus]
) -> RecoveryMemberStatus:
    name, node = f"{observed.name}-{entry.number}", observed.nodes.get(entry.number)
    found: RecoveryMemberStatus = {"name": name, "disk": _disk(observed, entry.number)}
    if node is not None and node.member_id == entry.member_id and node.last_index:
        return {**found, "lastTerm": node.last_term, "lastIndex": node.last_index, "revision": node.revision}
    if last_entry := ExitReport.parse(messages.get(name, "")).last_entry:
        return {**found, "lastIndex": last_entry[0], "lastTerm": last_entry[1]}
    return {**before.get(name, {}), **found}


def _disk(observed: Observed, number: int) -> str:
    claim = observed.claims.get(number)
    if claim is None or claim.lost:
        return "gone"
    if claim.deleting:
        return "being deleted"
    pod = observed.pods.get(number)
    local_host = "" if number in observed.buffer_hosts else observed.disk_hosts.get(number)
    host = local_host or (pod.host if pod is not None else "")
    view = observed.hosts.get(host)
    return "there" if view is None or view.usable else f"on host {host}, which does not answer"


def _excluded_hosts(spec: ClusterSpec | None, observed: Observed) -> list[str]:
    """Returns the usable hosts in ``leaveHosts`` that hold a local volume of a member whose pod is not scheduled."""
    needed = {observed.disk_hosts.get(number, "") for number, pod in observed.pods.items() if not pod.host}
    listed = needed.intersection(spec.leave_hosts if spec is not None else ())
    return sorted(host for host in listed if host in observed.hosts and observed.hosts[host].usable)


def _command(spec: ClusterSpec | None, observed: Observed, cluster_identity: ClusterIdentity, member: str) -> str:
    """Returns the ``kubectl patch`` command that requests a recovery from ``member``.

    A merge patch keeps the fields that it does not mention, so stale fields are removed explicitly. If an earlier
    request was declined, the command only removes that request, because repeating it would change nothing.
    ``switchedOff`` from the recovery of another cluster is removed, because those hosts may be running again.
    """
    group: Object = {"clusterID": hex_id(cluster_identity.cluster_id), "member": member}
    before = spec.recovery if spec is not None else None
    if before is not None and before.back_to is not None:
        group["backTo"] = None
    if before is not None and before.switched_off and before.cluster_id != cluster_identity.cluster_id:
        group["switchedOff"] = None
    text = json.dumps({"spec": {"recovery": None if cluster_identity.declined else group}}, separators=(",", ":"))
    return f"kubectl patch rkv {observed.name} -n {observed.namespace} --type merge -p '{text}'"


def _message(
    problem: str,
    members: Sequence[RecoveryMemberStatus],
    best: RecoveryMemberStatus | None,
    without_buffer: Collection[str],
    lost_hosts: Mapping[str, str],
    excluded_hosts: Sequence[str],
) -> str:
    """Returns the report's message. ``lost_hosts`` has the lost host of each member's buffer claim, by member name."""
    if excluded_hosts:
        problem += (
            f". To let members return to their volumes, remove {', '.join(excluded_hosts)} from scheduling.leaveHosts"
        )
    if best is None:
        return f"{problem}. If none of the disks can be recovered, restore from a backup"
    revision = f", revision {best['revision']}" if "revision" in best else ""
    position = f"log index {best['lastIndex']}{revision}" if "lastIndex" in best else "log index unknown"
    risk = ". Acknowledged writes that this member did not receive are then lost" if len(members) > 1 else ""
    if best["name"] in without_buffer:
        risk = ". Its log buffer was lost, so the newest acknowledged writes may be missing"
    if best["name"] in lost_hosts:
        risk = f". Its log buffer is on host {lost_hosts[best['name']]}, so the newest acknowledged writes may be lost"
    return (
        f"{problem}. If the failure is permanent, re-create the cluster from the data of {best['name']} "
        f"({position}){risk}"
    )


def _disk_text(state: str) -> str:
    """Describes a value of ``status.recovery.members[].disk`` for the message."""
    return {"there": "disk available", "gone": "disk lost"}.get(state, f"disk {state}")
