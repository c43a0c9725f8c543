"""Determines which disks are full or damaged, and which running members could not start again (J16, J17).

The evidence comes and goes: a call times out, a container is between two crashes, or a pod is re-created. Each finding
is therefore kept in ``status.members`` until the member itself contradicts it.
"""

from __future__ import annotations

from dataclasses import replace

from raftkv_operator.api import constants
from raftkv_operator.api.crd_status import ClusterStatus, MemberDiskProblemStatus, MemberStatus
from raftkv_operator.api.types import MemberIdentity
from raftkv_operator.observe.admin_types import NodePhase
from raftkv_operator.observe.disputes import find_dispute
from raftkv_operator.observe.exit_reports import ExitReport
from raftkv_operator.observe.object_views import one_line
from raftkv_operator.observe.state import DISK_DAMAGED, DISK_EMPTY, DISK_FULL, Observed


def with_disk_health(observed: Observed, status: ClusterStatus) -> Observed:
    """Returns ``observed`` with ``restart_risks``, ``disk_problems`` and ``dispute``."""
    stored = {member.get("number"): member for member in status.get("members", ())}
    risks, problems = {}, {}
    for entry in observed.current_members:
        before = stored.get(entry.number, {})
        if risk := _restart_risk(observed, entry.number, before):
            risks[entry.number] = risk
        if problem := _disk_problem(observed, entry, before.get("diskProblem", {})):
            problems[entry.number] = problem
    dispute = find_dispute(observed, status)
    health = replace(observed.health, restart_risks=risks, disk_problems=problems, dispute=dispute)
    return replace(observed, health=health)


def _restart_risk(observed: Observed, number: int, before: MemberStatus) -> str:
    pod, report = observed.pods.get(number), observed.health.integrity.get(number)
    if report is None:
        # An exit code proves nothing here, because a loading member still shows that of its previous container.
        still_runs = pod is not None and pod.running and not pod.deleting
        return before.get("cannotRestart", "") if still_runs else ""
    if number not in observed.nodes:
        return one_line(report.missing_files)  # a member in repair mode can lose only the files that it holds open
    return one_line(report.missing_files or report.cannot_restart)


def _disk_problem(
    observed: Observed, entry: MemberIdentity, before: MemberDiskProblemStatus
) -> MemberDiskProblemStatus:
    pod, claim = observed.pods.get(entry.number), observed.claims.get(entry.number)
    if claim is None or claim.lost:
        return {}
    reason = _reported_problem(observed, entry)
    if reason is None or pod is None:
        return before
    if reason != DISK_FULL:
        return {"reason": reason} if reason else {}
    if entry.number not in observed.nodes and (before.get("reason"), before.get("restarts")) == (reason, pod.restarts):
        return before  # the volume may have grown since this exit
    return {"reason": reason, "capacity": claim.capacity, "restarts": pod.restarts}


def _reported_problem(observed: Observed, entry: MemberIdentity) -> str | None:
    """Returns the problem that a member reports now. Empty if it reports none, and None if it reports nothing."""
    pod, node = observed.pods.get(entry.number), observed.nodes.get(entry.number)
    is_open = observed.cluster_identity is not None and observed.cluster_identity.phase == "Opened"
    if node is not None and node.phase is NodePhase.WAITING and is_open and observed.configuration is None:
        return DISK_EMPTY  # only a leader could still fill this disk
    if node is not None and (node.volume_full or ("ADR_DRAIN_NO_SPACE", entry.member_id) in node.alarms):
        return DISK_FULL
    if (report := observed.health.integrity.get(entry.number)) is not None:
        return DISK_DAMAGED if report.damage or report.cannot_restart or report.missing_files else ""
    if pod is None or not (observed.last_exit(pod) or pod.preparation_error):
        return None
    exit_report = ExitReport.parse(pod.preparation_error or pod.exit_message)
    if exit_report.data_volume_full:
        return DISK_FULL
    # A recovery can do without the log buffer, so damage to the buffer leaves the disk usable.
    return DISK_DAMAGED if pod.exit_code == constants.EXIT_CORRUPT and not exit_report.only_buffer_damaged else ""
