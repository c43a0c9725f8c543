"""Builds ``status.recovery``: what remains of a cluster that has lost its quorum, and how to recover it.

The report appears only after the cluster has had no leader for ``REPORT_AFTER``, so that an election or a restart of
all members raises no alarm. It is delayed further while voters that would complete a quorum load large databases, or
wait for something that a recovery cannot replace, such as an image or the end of a node drain.

A stopped member keeps its last reported values. The values do not change between passes, because no log grows
without a leader.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Final

from raftkv_operator.api.crd_status import (
    ClusterStatus,
    MemberStatus,
    RecoveryMemberStatus,
    RecoveryStatus,
)
from raftkv_operator.api.remedy import Remedy, patch_spec, with_remedy
from raftkv_operator.api.types import ClusterIdentity, ClusterSpec, MemberIdentity, Names, Object, hex_id
from raftkv_operator.diagnose import elections
from raftkv_operator.diagnose.finding import Finding
from raftkv_operator.diagnose.members import member_problem, unreachable_members
from raftkv_operator.diagnose.remedies import ONE_SIDE_KEPT, RESTORE_BACKUP, salvage, start_members
from raftkv_operator.observe.admin_types import NodePhase
from raftkv_operator.observe.exit_reports import ExitReport
from raftkv_operator.observe.missing_paths import missing_path
from raftkv_operator.observe.state import DISK_EMPTY, Observed

REPORT_AFTER: Final = timedelta(minutes=1)
_MAJORITY_RESPONDS: Final = "Enough voters respond to elect a leader, so follow status.remedy, which loses no data"
_AWAITS_CERTIFICATES: Final = "No leader responds. The members need valid certificates to connect to each other"


@dataclass(frozen=True, slots=True)
class Outage:
    """A lost quorum, and the safest step toward a new one."""

    report: RecoveryStatus
    """``status.recovery``. It also gives the last resort while the remedy is to bring members back."""
    finding: Finding
    can_resume: bool = False
    """Whether the quorum can still return without a loss of data."""
    has_majority: bool = False
    """Whether enough voters respond, so that the finding is an error that keeps them from electing a leader (J23)."""


def find_outage(
    spec: ClusterSpec | None, observed: Observed, members: Sequence[MemberStatus], old: ClusterStatus
) -> Outage | None:
    """Returns the outage, or None while the cluster has a leader or may soon elect one.

    ``members`` is the new ``status.members``, which contains the members' exit messages.
    """
    cluster_identity = observed.cluster_identity
    if cluster_identity is None or not _is_leaderless(observed, cluster_identity):
        return None
    previous = old.get("recovery") or {}
    reported = previous.get("clusterID") == hex_id(cluster_identity.cluster_id)
    if _quorum_is_expected(spec, observed, members, reported=reported):
        return None
    if not reported and _successor_is_starting(observed, cluster_identity):
        return None
    before = {member_status["name"]: member_status for member_status in previous.get("members", ())}
    messages = {member_status["name"]: member_status.get("message", "") for member_status in members}
    remaining = [_member(observed, entry, messages, before) for entry in cluster_identity.members if entry.bound]
    return _describe(spec, observed, cluster_identity, members, remaining) if remaining else None


def _is_leaderless(observed: Observed, identity: ClusterIdentity) -> bool:
    """Returns whether a cluster that should have a leader has had none for ``REPORT_AFTER``."""
    since = observed.history.leaderless_since
    if identity.phase != "Opened" or identity.restoring_in_place or observed.resource.deleting_since is not None:
        return False
    if observed.configuration is not None or observed.is_leader_hidden:
        return False
    return since is not None and observed.now - since >= REPORT_AFTER


def _voters(observed: Observed, members: Sequence[MemberStatus]) -> tuple[set[int], set[int]]:
    """Returns the numbers of the last known voters, and of those among them that respond."""
    voters = {member["number"] for member in members if member.get("role") in ("Leader", "Voter")}
    return voters, {n for n, node in observed.nodes.items() if n in voters and node.phase is NodePhase.OPENED}


def _quorum_is_expected(
    spec: ClusterSpec | None, observed: Observed, members: Sequence[MemberStatus], *, reported: bool
) -> bool:
    """Returns whether voters that have not failed are about to complete a quorum."""
    voters, responding = _voters(observed, members)
    expected = {number for number in voters - responding if _is_held_up(spec, observed, number, len(members))}
    if not reported:
        expected |= {number for number in voters if _may_be_starting(observed, number)}
    return len(responding - expected) <= len(voters) // 2 < len(responding | expected)


def _describe(
    spec: ClusterSpec | None,
    observed: Observed,
    cluster_identity: ClusterIdentity,
    members: Sequence[MemberStatus],
    remaining: list[RecoveryMemberStatus],
) -> Outage:
    if observed.awaits_certificates:  # A re-created cluster would have the same certificates.
        report = _report(cluster_identity, remaining, _AWAITS_CERTIFICATES, None, None)
        return Outage(report, Finding(evidence=_AWAITS_CERTIFICATES), can_resume=True)
    voters, responding = _voters(observed, members)
    best = _best_disk(observed, remaining)
    # A failed call does not show that a member is missing, if its host is known to be alive (J20).
    running = {n for n in unreachable_members(observed) if observed.pods[n].host in observed.placement.hosts}
    cause, awaited = _outlook(observed, voters, responding | (running & voters))
    last_resort = _last_resort(spec, observed, cluster_identity, best)
    if obstacle := _election_obstacle(observed, awaited):
        if voters <= responding:
            last_resort = None  # No voter is lost, so a recovery could only lose data.
        report = _report(cluster_identity, remaining, _MAJORITY_RESPONDS, best, last_resort)
        return Outage(report, obstacle, can_resume=True, has_majority=True)
    report = _report(cluster_identity, remaining, cause, best, last_resort)
    rebind = _create_claims(observed, members)
    has_recreated_claim = any(m["number"] in observed.disks.claims for m in members if "retainedVolume" in m)
    if awaited or rebind or has_recreated_claim:
        remedy = _resume(spec, observed, awaited) if awaited else rebind
        if remedy is not None:
            cause += ". status.recovery has the last resort"
        return Outage(report, Finding(evidence=cause, remedy=remedy), can_resume=True)
    if best is not None:
        return Outage(report, Finding(evidence=cause, remedy=last_resort))
    if absent := _unexamined(observed, voters - responding):
        return Outage(report, Finding(evidence=cause, remedy=start_members(observed, absent)), can_resume=True)
    return Outage(report, Finding("NoUsableDisk", cause, last_resort, stalls=True))


def _election_obstacle(observed: Observed, awaited: Collection[int]) -> Finding | None:
    """Returns why a responding majority elects no leader. Without a reported fault, absent members come first."""
    reported = elections.reported_obstacle(observed)
    if reported is not None or awaited:
        return reported
    return elections.unexplained_failure(observed)


def _report(
    identity: ClusterIdentity,
    remaining: list[RecoveryMemberStatus],
    cause: str,
    best: RecoveryMemberStatus | None,
    last_resort: Remedy | None,
) -> RecoveryStatus:
    report: RecoveryStatus = {"clusterID": hex_id(identity.cluster_id), "members": remaining, "message": cause}
    if last_resort is None:
        return report
    report["message"] = with_remedy(cause, replace(last_resort, command=()))
    if best is not None:
        report |= {"member": best["name"], "command": shlex.join(last_resort.command)}
    return report


def _best_disk(observed: Observed, remaining: Sequence[RecoveryMemberStatus]) -> RecoveryMemberStatus | None:
    """Returns the most advanced member from whose disk a recovery can succeed (J17)."""
    if any(pod.preparation_error for pod in observed.pods.values()):
        return None  # a recovery is failing on the only disk of the new cluster
    usable = [
        item for item in remaining if item["disk"] == "there" and _number(item) not in observed.health.disk_problems
    ]
    usable = [item for item in usable if item["name"] in observed.chosen_members] or usable
    # The last reported position of a member includes the entries in its log buffer, which may now be out of reach.
    return max(
        [item for item in usable if not observed.lost_buffer_host(_number(item))] or usable,
        key=lambda item: (item.get("lastTerm", 0), item.get("lastIndex", 0), item.get("revision", 0)),
        default=None,
    )


def _number(member: RecoveryMemberStatus) -> int:
    return int(member["name"].rpartition("-")[2])


def _unexamined(observed: Observed, numbers: Collection[int]) -> list[int]:
    """Returns the members among ``numbers`` that are down for a reason other than their disks."""
    return [n for n in numbers if observed.may_return(n) and not _obstacle(observed, n)]


def _resume(spec: ClusterSpec | None, observed: Observed, awaited: Collection[int]) -> Remedy | None:
    """Returns the step that brings back the awaited members. None if they only wait for space or for a repair."""
    if spec is not None and (excluded := _excluded_hosts(spec, observed)):
        request = {"scheduling": {"leaveHosts": sorted(spec.leave_hosts.difference(excluded))}}
        instruction = f"To let members return to their volumes, remove {', '.join(excluded)} from scheduling.leaveHosts"
        return Remedy("ReturnToHosts", instruction, patch_spec(observed.namespace, observed.name, request))
    absent = _unexamined(observed, awaited)
    return start_members(observed, absent) if absent else None


def _create_claims(observed: Observed, members: Sequence[MemberStatus]) -> Remedy | None:
    """Returns the step that brings back the retained volumes of deleted claims, or None if none is known."""
    names, known = Names(observed.namespace, observed.name), {*observed.claims, *observed.disks.claims}
    missing = [m for m in members if "retainedVolume" in m and m["number"] not in known and m.get("role") != "Removed"]
    pairs = ", ".join(f"{names.claim(m['number'])} for {m['retainedVolume']}" for m in missing)
    instruction = f"Create the claims for the retained volumes ({pairs}), as docs/accidental-deletion.md describes"
    return Remedy("CreateClaims", instruction) if missing else None


def _last_resort(
    spec: ClusterSpec | None, observed: Observed, identity: ClusterIdentity, best: RecoveryMemberStatus | None
) -> Remedy | None:
    """Returns the step for a failure that is permanent. None if a recovery is already failing, with its own remedy."""
    if best is None:
        if any(pod.preparation_error for pod in observed.pods.values()):
            return None
        with_data = observed.health.disk_problems.keys() - observed.disks_that_are(DISK_EMPTY)
        return salvage(observed) if with_data or observed.deleted_claims else RESTORE_BACKUP
    command = _command(spec, observed, identity, best["name"])
    if identity.declined:
        return Remedy("CancelRecovery", "An earlier spec.recovery was declined. Remove it first", command)
    revision = f", revision {best['revision']}" if "revision" in best else ""
    position = f"log index {best['lastIndex']}{revision}" if "lastIndex" in best else "log index unknown"
    loss = "Acknowledged writes that this member did not receive are then lost" if len(identity.members) > 1 else ""
    if observed.permanent_loss(_number(best)):
        loss = "Its log buffer was lost, so the newest acknowledged writes may be missing"
    if host := observed.lost_buffer_host(_number(best)):
        loss = f"Its log buffer is on host {host}, so the newest acknowledged writes may be lost"
    if observed.is_disputed:
        loss = f"{ONE_SIDE_KEPT}. {loss}".rstrip(". ")
    instruction = f"If the failure is permanent, re-create the cluster from the data of {best['name']} ({position})"
    return Remedy("Recover", instruction, command, loss)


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
    """Returns whether a member has not failed, and only waits for an image, an injected container or a working host."""
    pod, workload = observed.pods.get(number), observed.sets.get(number)
    if spec is None or pod is None or workload is None or pod.exit_code or pod.running or pod.deleting:
        return False
    if _disk(observed, number) != "there" or observed.lost_buffer_host(number):
        return False
    if pod.host:
        awaits_image = "Image" in pod.blocked_reason.partition(":")[0]
        return awaits_image or bool(pod.readiness.injected_problem)
    home = observed.placement.disk_hosts.get(number) or workload.host
    if home in observed.placement.hosts:
        return observed.placement.hosts[home].usable and home not in spec.leave_hosts
    # The volume may be out of reach. That is a reason to recover only if another member has a disk.
    return member_count == 1


def _may_be_starting(observed: Observed, number: int) -> bool:
    """Returns whether a member started too recently to have loaded its data and taken part in an election.

    The pod of a lost host still counts as running, so the container's age is checked. A crash loop resets that age, so
    the time for which a restarted member has been unready is checked too.
    """
    pod = observed.pods.get(number)
    if (
        pod is None
        or pod.deleting
        or (pod.host in observed.placement.hosts and not observed.placement.hosts[pod.host].usable)
    ):
        return False
    if pod.started is None:
        return pod.host in observed.placement.hosts and not (
            pod.has_exited or pod.preparing or observed.blocked_reason(number)
        )
    age = max(observed.now - pod.started, observed.unready_for(number) if pod.has_exited else timedelta(0))
    return age < max(REPORT_AFTER, timedelta(0) if number in observed.nodes else observed.load_allowance(number))


def _outlook(observed: Observed, voters: set[int], responding: set[int]) -> tuple[str, list[int]]:
    """Describes the missing voters, and lists those that may return. The list is empty if they are too few."""
    needed = len(voters) // 2 + 1 - len(responding)
    if not voters or needed <= 0:
        # The roles are unknown after an adoption, and outdated if the voters changed just before the outage.
        return "No leader responds", _unexamined(observed, [entry.number for entry in observed.current_members])
    lost: list[str] = []
    awaited: list[str] = []
    for number in sorted(voters - responding):
        loss, host = _obstacle(observed, number), observed.lost_buffer_host(number)
        state = f"log buffer on host {host}, which does not answer" if host else _disk_text(_disk(observed, number))
        (lost if loss else awaited).append(f"{observed.name}-{number} ({loss or state})")
    if len(awaited) < needed:
        return f"The quorum is lost. The cluster cannot resume automatically without {', '.join(lost)}", []
    who = ", ".join(awaited) if len(awaited) == needed else f"{needed} of {', '.join(awaited)}"
    text = f"The quorum is lost. The cluster resumes automatically on the return of {who}"
    numbers = [number for number in voters - responding if not _obstacle(observed, number)]
    return f"{text}. {', '.join(lost)} cannot return" if lost else text, numbers


def _obstacle(observed: Observed, number: int) -> str:
    """Returns in a few words why a member cannot return without a quorum. Empty if it may."""
    is_copy = ExitReport.parse(member_problem(observed, number).evidence).copied_disk
    return observed.obstacle(number) or ("disk copied from another cluster" if is_copy else "")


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
    if missing_path(observed, number) == "disk":
        return "directory missing"
    pod = observed.pods.get(number)
    local_host = "" if number in observed.placement.buffer_hosts else observed.placement.disk_hosts.get(number)
    host = local_host or (pod.host if pod is not None else "")
    view = observed.placement.hosts.get(host)
    return "there" if view is None or view.usable else f"on host {host}, which does not answer"


def _excluded_hosts(spec: ClusterSpec | None, observed: Observed) -> list[str]:
    """Returns the usable hosts in ``leaveHosts`` that hold a local volume of a member whose pod is not scheduled."""
    needed = {observed.placement.disk_hosts.get(number, "") for number, pod in observed.pods.items() if not pod.host}
    listed = needed.intersection(spec.leave_hosts if spec is not None else ())
    return sorted(host for host in listed if host in observed.placement.hosts and observed.placement.hosts[host].usable)


def _command(
    spec: ClusterSpec | None, observed: Observed, cluster_identity: ClusterIdentity, member: str
) -> tuple[str, ...]:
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
    return patch_spec(observed.namespace, observed.name, {"recovery": None if cluster_identity.declined else group})


def _disk_text(state: str) -> str:
    """Describes a value of ``status.recovery.members[].disk`` for the message."""
    return {"there": "disk available", "gone": "disk lost"}.get(state, f"disk {state}")
