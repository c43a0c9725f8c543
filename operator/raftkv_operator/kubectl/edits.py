"""Translates each command into the documented patch of the custom resource, with a description of its effect.

This module never acts on a pod or a member. The operator does that when it is safe. A request for which no patch exists
is rejected with the reason.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

import durationpy

from raftkv_operator.api import constants
from raftkv_operator.api.crd_status import ClusterStatus, ConditionStatus, MemberStatus
from raftkv_operator.api.objects import cluster_status
from raftkv_operator.api.types import MIN_REPLACE_AFTER, ClusterIdentity, ClusterSpec, Names, Object
from raftkv_operator.kubectl.status_document import pod_of

WRITERS: Final = "Writers"
_APPROVAL: Final = re.compile(re.escape(constants.ANNOTATION_RESTART) + r"=(\S+)")


class EditRejectedError(Exception):
    """The request is invalid or needs no change to the custom resource. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class Edit:
    """A merge patch for the custom resource, and a description of how the operator will react."""

    patch: Object
    effect: str
    """The description for the user. Each shell command in it is on its own line."""

    def command(self, cluster: Object) -> str:
        """Returns the ``kubectl patch`` command that applies this edit manually."""
        meta = cluster["metadata"]
        patch = shlex.quote(json.dumps(self.patch))
        return f"kubectl patch -n {meta['namespace']} {constants.PLURAL}/{meta['name']} --type=merge -p {patch}"


def hibernate(cluster: Object) -> Edit:
    """Returns the edit that hibernates the cluster: all members stop, and their membership and disks are kept."""
    if cluster["spec"]["replicas"] == 0:
        raise EditRejectedError("the cluster is already hibernated: spec.replicas is 0")
    return Edit(
        {"spec": {"replicas": 0}},
        "All members shut down cleanly, and clients cannot connect until the cluster is woken. No member is removed, "
        f"and no disk is deleted. To resume:\nkubectl raftkv wake {address(cluster)}",
    )


def wake(cluster: Object, replicas: int | None = None) -> Edit:
    """Returns the edit that resumes a hibernated cluster. `replicas` defaults to the number of retained members."""
    if cluster["spec"]["replicas"]:
        raise EditRejectedError(f"the cluster is not hibernated: spec.replicas is {cluster['spec']['replicas']}")
    cluster_identity = ClusterIdentity.parse(cluster_status(cluster))
    kept = (
        sum(1 for entry in cluster_identity.members if not entry.replacement_reason)
        if cluster_identity is not None
        else 0
    )
    desired = replicas or kept
    if not desired:
        raise EditRejectedError("the cluster has never had members. Specify their number with --replicas")
    after = {-1: f"; then {kept - desired} of them are removed", 0: "", 1: f"; then {desired - kept} more are added"}
    first = f"The {kept} existing members start again" if kept else "The cluster is created"
    return Edit(
        {"spec": {"replicas": desired}}, f"{first}{after[(desired > kept) - (desired < kept)] if kept else ''}."
    )


def restart(cluster: Object, now: datetime) -> Edit:
    """Returns the edit that triggers a rolling restart of all members.

    If the operator is waiting for approval of a restart that makes the cluster briefly unavailable (RestartBlocked),
    the edit gives that approval instead.
    """
    stalled = _condition(cluster, "Stalled")
    remedy = cluster_status(cluster).get("remedy") or {}
    command = remedy["command"] if remedy.get("action") == "ApproveRestart" else ""
    approval = _APPROVAL.search(command) if stalled.get("reason") == "RestartBlocked" else None
    if stalled.get("status") != "True" or approval is None:
        return Edit(
            {"spec": {"pod": {"annotations": {constants.ANNOTATION_RESTARTED: now.strftime("%Y-%m-%dT%H:%M:%SZ")}}}},
            "The members restart one at a time, the leader last. Each restart waits until all other members are "
            "healthy. A cluster with more than one member keeps serving clients.",
        )
    if (cluster["metadata"].get("annotations") or {}).get(constants.ANNOTATION_RESTART) == approval[1]:
        raise EditRejectedError("the restart is already approved, and the operator will perform it")
    member = approval[1].rpartition("-")[0]
    return Edit(
        {"metadata": {"annotations": {constants.ANNOTATION_RESTART: approval[1]}}},
        f"{member} now restarts with the new configuration, and the cluster is briefly unavailable. After that, the "
        "member that it was blocking can be scheduled.",
    )


def move_leader(cluster: Object, places: Sequence[str], zones: Mapping[str, str]) -> Edit:
    """Returns the edit that sets the leader preference, or that transfers leadership once to a named member.

    ``zones`` maps member names to their zones, where known.
    """
    desired, status = list(places), cluster_status(cluster)
    names = {member["name"] for member in status.get("members") or ()}
    if named := next((place for place in desired if place in names), None):
        if len(desired) > 1:
            raise EditRejectedError(
                f"member {named} cannot be combined with other arguments. Specify either one member, or zones "
                f"optionally followed by {WRITERS}"
            )
        return _transfer_leadership(cluster, _member(cluster, named))
    if desired == (cluster["spec"].get("consensus") or {}).get("leaderPreference", []):
        raise EditRejectedError("spec.consensus.leaderPreference already has that value")
    return Edit({"spec": {"consensus": {"leaderPreference": desired}}}, _leader_effect(desired, status, zones))


def _transfer_leadership(cluster: Object, member: MemberStatus) -> Edit:
    name, status, spec = member["name"], cluster_status(cluster), cluster["spec"]
    if not status.get("leader"):
        raise EditRejectedError("leadership cannot be transferred because the cluster has no leader")
    if name == status["leader"]:
        raise EditRejectedError(f"{name} is already the leader")
    if member.get("role") != "Voter":
        raise EditRejectedError(f"{name} is not a voter, so it cannot become the leader")
    if member["id"] in (spec.get("replaceMembers") or ()):
        raise EditRejectedError(f"{name} is listed in spec.replaceMembers, so it cannot become the leader")
    effect = (
        f"{status['leader']} transfers leadership to {name} when that member is healthy and caught up. This is a "
        "one-time request, which expires with any leader change."
    )
    if preferred := (spec.get("consensus") or {}).get("leaderPreference"):
        effect += (
            f" spec.consensus.leaderPreference ({', '.join(preferred)}) still applies, and may move leadership again."
        )
    return Edit({"spec": {"consensus": {"moveLeader": {"memberID": member["id"], "term": status["term"]}}}}, effect)


def _member(cluster: Object, reference: str) -> MemberStatus:
    """Returns the status entry of a member given by name, pod name or number. The member must have joined."""
    meta, members = cluster["metadata"], cluster_status(cluster).get("members") or ()
    try:
        name = pod_of(Names(meta["namespace"], meta["name"]), reference).removesuffix("-0")
    except ValueError as error:
        raise EditRejectedError(str(error)) from error
    found = next((entry for entry in members if entry["name"] == name), None)
    if found is None:
        raise EditRejectedError(
            f"{name} is not a member of the cluster. Its members are: "
            f"{', '.join(entry['name'] for entry in members) or 'none'}"
        )
    if not found.get("id"):
        raise EditRejectedError(f"{name} has not joined yet")
    return found


def _leader_effect(desired: Sequence[str], status: ClusterStatus, zones: Mapping[str, str]) -> str:
    leader = status.get("leader") or ""
    if not desired:
        return f"The leader{f', {leader},' if leader else ''} does not move, and no zone is preferred any more."
    known = set(zones.values())
    for place in desired:
        if place == WRITERS:
            return "Leadership moves to the members that receive the most writes."
        if place in known or not known:
            present = sorted(name for name, zone in zones.items() if zone == place)
            if leader in present:
                return f"The leader, {leader}, is already in {place}, which is now the preferred zone."
            affected = f": {' or '.join(present)}" if present else ""
            return f"Leadership moves to a healthy, caught-up voter in {place}{affected}."
    return f"No member is known to run in {' or '.join(desired)}. Leadership does not move until a member runs there."


def leave_hosts(cluster: Object, hosts: Sequence[str], allowed: Sequence[str] = ()) -> Edit:
    """Returns the edit that adds `hosts` to ``spec.scheduling.leaveHosts`` or removes the hosts in `allowed` from it.

    Members must leave the listed hosts. If both arguments are empty, the list is cleared.
    """
    before = sorted((cluster["spec"].get("scheduling") or {}).get("leaveHosts") or ())
    desired = sorted({*before, *hosts} - {*allowed}) if hosts or allowed else []
    if desired == before:
        raise EditRejectedError(f"spec.scheduling.leaveHosts needs no change. It lists: {', '.join(before) or 'none'}")
    patch = {"spec": {"scheduling": {"leaveHosts": desired}}}
    if not hosts:
        free = f"{' and '.join(sorted({*before} - {*desired}))} again" if desired else "any host again"
        return Edit(patch, f"Members can be scheduled on {free}. No member is moved now.")
    present = [entry["name"] for entry in cluster_status(cluster).get("members") or () if entry.get("host") in desired]
    effect = (
        f"{', '.join(present)}: will move to other hosts, one at a time, as hosts become available. A member keeps its "
        "disk, unless the disk is local to the host. In that case a new member replaces it first."
        if present
        else f"No member runs on {' or '.join(desired)}, and none will be scheduled there."
    )
    flags = "".join(f" --return={entry}" for entry in sorted({*hosts}))
    undo = f"To allow members there again:\nkubectl raftkv leave-hosts {address(cluster)}{flags}"
    return Edit(patch, f"{effect} {undo}")


def replace_members(cluster: Object, members: Sequence[str], kept: Sequence[str] = ()) -> Edit:
    """Returns the edit that adds `members` to ``spec.replaceMembers`` or removes the members in `kept` from it.

    IDs of members that no longer exist are dropped, so that the list does not grow indefinitely.
    """
    selected = {entry["id"]: entry["name"] for entry in (_member(cluster, reference) for reference in members or kept)}
    present = {entry.get("id") for entry in cluster_status(cluster).get("members") or ()}
    before = {entry for entry in cluster["spec"].get("replaceMembers") or () if entry in present}
    desired = before | selected.keys() if members else before - selected.keys()
    if desired == before:
        raise EditRejectedError(
            "spec.replaceMembers needs no change. Run kubectl raftkv status to see what the operator is waiting for"
        )
    patch, names = {"spec": {"replaceMembers": sorted(desired)}}, ", ".join(selected.values())
    if not members:
        return Edit(patch, f"{names}: the replacement is cancelled, unless the new member has already taken over.")
    flags = "".join(f" --keep={name}" for name in selected.values())
    return Edit(
        patch,
        f"{names}: a new member joins and catches up, and then the old member is removed. Its disk is deleted or "
        "retained according to storage.retentionPolicy.whenScaled. Members are replaced one at a time, and a "
        "replacement starts only while all other members are healthy. To cancel:\nkubectl raftkv replace "
        f"{address(cluster)}{flags}",
    )


def replace(cluster: Object, after: str | None) -> Edit:
    """Returns the edit that sets the delay before a member that has lost its host, disk or log buffer is replaced.

    If `after` is unset, the minimum delay is used.
    """
    policy = {"nodeLossPolicy": cluster["spec"].get("nodeLossPolicy") or {}}
    before = ClusterSpec.parse({"replicas": 0, **policy}).replace_after
    desired = _duration(after) if after else MIN_REPLACE_AFTER
    missing = [entry["name"] for entry in cluster_status(cluster).get("members") or () if entry.get("missingSince")]
    if not missing and after is None:
        raise EditRejectedError(
            "no member has lost its host, disk or log buffer, so none would be replaced. A member whose data is "
            "provably lost or corrupt is replaced immediately, without this command. To change the delay in advance, "
            "use --after"
        )
    if desired < MIN_REPLACE_AFTER:
        raise EditRejectedError("--after must be at least one minute")
    if desired == before:
        raise EditRejectedError(
            f"the replacement delay is already {text(before)}. Run kubectl raftkv status to see what the operator is "
            "waiting for"
        )
    affected = ", ".join(missing) if missing else "a member that loses its host, disk or log buffer"
    return Edit(
        {"spec": {"nodeLossPolicy": {"replaceAfter": text(desired)}}},
        f"The operator replaces {affected} after {text(desired)} instead of {text(before)}. Members are replaced one "
        "at a time, and only while the cluster has a quorum. A member that returns earlier is kept. The new delay "
        "applies to all members from now on. To restore the previous delay:\nkubectl raftkv replace "
        f"{address(cluster)} --after={text(before)}",
    )


def text(duration: timedelta) -> str:
    """Formats a duration in the syntax of the custom resource, for example ``1h30m``."""
    seconds = int(duration.total_seconds())
    parts = ((seconds // 3600, "h"), (seconds % 3600 // 60, "m"), (seconds % 60, "s"))
    return "".join(f"{number}{unit}" for number, unit in parts if number) or "0s"


def _duration(written: str) -> timedelta:
    if "mm" not in written:  # The library reads this typo as months.
        with suppress(ValueError):
            return durationpy.from_str(written)
    raise EditRejectedError(f"{written} is not a valid duration. Examples: 90s, 5m, 1h")


def remark(cluster: Object) -> str:
    """Returns the reason why the operator may not act on an edit now, or an empty string if there is none."""
    if cluster["spec"].get("paused"):
        return "The operator does not act on this change while spec.paused is true."
    if "deletionTimestamp" in cluster["metadata"]:
        return "The cluster is being deleted."
    return ""


def address(cluster: Object) -> str:
    """Returns the command-line arguments that identify the cluster: ``NAME -n NAMESPACE``."""
    return f"{cluster['metadata']['name']} -n {cluster['metadata']['namespace']}"


def _condition(cluster: Object, kind: str) -> ConditionStatus:
    return next(
        (entry for entry in cluster_status(cluster).get("conditions") or () if entry["type"] == kind), ConditionStatus()
    )
