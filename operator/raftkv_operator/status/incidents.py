"""Diagnoses incidents, and chooses the one next step that the status offers (J18).

Several incidents can hold at once, and their remedies compete. ``diagnose`` lists them in the order in which they
should be handled. Data that is about to be deleted comes first. Then come the steps that lose nothing, and last the
steps that can lose data. The status shows the first incident that needs a person, and the next one once that is done.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Final

from raftkv_operator.api.cluster_defaults import DEFAULT_QUOTA_BYTES, recommended_size
from raftkv_operator.api.crd_status import MemberStatus
from raftkv_operator.api.quantities import quantity, whole_bytes
from raftkv_operator.api.remedy import Remedy, patch_spec
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.observe.state import DISK_FULL, Observed
from raftkv_operator.status.member_problems import member_problem
from raftkv_operator.status.remedies import (
    absent_members,
    add_node,
    member_names,
    replace_members,
    salvage,
    start_members,
    undo_edits,
)
from raftkv_operator.status.risky_settings import editors

_GIBIBYTE: Final = 1 << 30
SAFE_OVERWRITE_LEVEL: Final = 4
"""The feature level from which a damaged key can be overwritten. On release 0.4.0, that can stop the cluster."""


@dataclass(frozen=True, slots=True)
class Incident:
    """A state that endangers the data or the quorum."""

    reason: str
    """The reason of ``Degraded``, and of ``Stalled`` while there is a remedy."""
    cause: str
    remedy: Remedy | None = None
    """None while the operator or the members are resolving the incident, or while another step must come first."""


def diagnose(spec: ClusterSpec | None, observed: Observed) -> list[Incident]:
    """Returns the current incidents, the most urgent first. ``status.quorum_loss`` reports a lost quorum."""
    identity = observed.cluster_identity
    if spec is None or identity is None or identity.phase != "Opened" or observed.resource.deleting_since is not None:
        return []
    found = (
        _deleted_claims(observed),
        _broken_by_edit(spec, observed),
        _full_volumes(spec, observed),
        _cannot_restart(spec, observed),
    )
    return [incident for incident in found if incident is not None]


def quorum_needs(observed: Observed, numbers: Collection[int]) -> bool:
    """Returns whether the cluster would have no quorum without these members, or has none now."""
    conf = observed.configuration
    return conf is None or len(observed.lasting_voters.difference(numbers)) < conf.quorum


def retained_volume(observed: Observed, number: int, before: MemberStatus) -> str:
    """Returns the volume that outlives a member's deleted claim. Only the status remembers it after the deletion."""
    claim = observed.claims.get(number)
    if claim is None:
        return before.get("retainedVolume", "")
    return claim.volume if claim.deleting and _is_retained(observed, claim.volume) else ""


def _is_retained(observed: Observed, volume: str) -> bool:
    raw = observed.placement.persistent_volumes.get(volume) or {"spec": {}}
    return bool(raw["spec"].get("persistentVolumeReclaimPolicy") == "Retain")


def _deleted_claims(observed: Observed) -> Incident | None:
    claims = observed.deleted_claims
    if not claims:
        return None
    cause = (
        f"claims are being deleted: {', '.join(claim.name for claim in claims)}. "
        "Each is removed as soon as its pod stops, so do not delete pods or drain nodes"
    )
    volumes = {
        claim.volume: observed.placement.persistent_volumes.get(claim.volume) for claim in claims if claim.volume
    }
    unprotected = [name for name in volumes if not _is_retained(observed, name)]
    remedy = add_node(observed) if observed.configuration is not None else None
    if unprotected and (observed.is_disputed or quorum_needs(observed, [claim.number for claim in claims])):
        patch = json.dumps({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}, separators=(",", ":"))
        instruction = "Retain their volumes"
        if not all(volumes.values()):
            # An operator that may not read volumes cannot see that the step is done.
            instruction += ", and then continue with docs/troubleshoot.md#a-members-claim-is-terminating"
        remedy = Remedy("RetainVolumes", instruction, ("kubectl", "patch", "pv", *unprotected, "-p", patch))
    return Incident("ClaimsDeleted", cause, remedy)


def _broken_by_edit(spec: ClusterSpec, observed: Observed) -> Incident | None:
    edited = editors(spec, observed)
    for number in (entry.number for entry in observed.current_members):
        workload = observed.sets.get(number)
        if workload is None or number not in edited or not observed.may_return(number):
            continue
        if problem := member_problem(observed, number).message:
            cause = f"StatefulSet {workload.name} was edited by {edited[number]}, and its member is down: {problem}"
            return Incident("StatefulSetEdited", cause, undo_edits(observed))
    return None


def _full_volumes(spec: ClusterSpec, observed: Observed) -> Incident | None:
    full = {number: observed.claims[number] for number in observed.disks_that_are(DISK_FULL)}
    if not full or spec.hibernates:
        return None
    incident = Incident("VolumeFull", f"the data volume of {member_names(observed, full)} is full")
    # A volume can be larger than its claim requests, so its capacity is the size that has proved too small.
    too_small = max(whole_bytes(observed.health.disk_problems[n].get("capacity") or full[n].size) for n in full)
    if quantity(spec.storage_size) <= too_small:
        doubled = f"{-(-2 * too_small // _GIBIBYTE)}Gi"
        size = max(doubled, recommended_size(spec.quota_bytes or DEFAULT_QUOTA_BYTES), key=quantity)
        command = patch_spec(observed.namespace, observed.name, {"storage": {"size": size}})
        return replace(incident, remedy=Remedy("GrowVolumes", "Raise spec.storage.size", command))
    fixed = {
        number: claim.storage_class
        for number, claim in full.items()
        if claim.denied_size == spec.storage_size or spec.storage_class not in (None, claim.storage_class)
    }
    if not fixed:
        return incident
    cause = f"{incident.cause}, and cannot be expanded in storage class {min(fixed.values())}"
    stopped = [number for number in fixed if observed.is_out_of_space(number)]
    voters = len(observed.configuration.voters if observed.configuration else observed.current_members)
    if 2 * len(stopped) < voters or not quorum_needs(observed, stopped):
        return replace(incident, cause=cause, remedy=add_node(observed) if observed.configuration else None)
    cause += ". The members cannot move to larger volumes, because that requires a quorum that can write"
    return replace(incident, cause=cause, remedy=salvage(observed))


def _cannot_restart(spec: ClusterSpec, observed: Observed) -> Incident | None:
    risks = observed.health.restart_risks
    if not risks:
        return None
    cause = f"{member_names(observed, risks)} could not start again and must keep running: {risks[min(risks)]}"
    incident, conf = Incident("CannotRestart", cause), observed.configuration
    stuck = _stuck_members(observed)
    if not stuck or conf is None:
        return incident
    if absent := absent_members(observed):
        return replace(incident, remedy=start_members(observed, absent))
    voters = [observed.health.integrity.get(member.number) for member in conf.voters]
    if any(report is not None and not report.damage for report in voters):
        return replace(incident, remedy=_replace_stuck(spec, observed, stuck))
    if stuck != risks.keys() or any(observed.may_return(member.number) for member in conf.voters):
        return incident
    cause += ". No member has an intact copy"
    if conf.feature_level < SAFE_OVERWRITE_LEVEL:
        return Incident(
            incident.reason, f"{cause}. Overwriting or compacting it can stop this release", salvage(observed)
        )
    instruction = "Overwrite the damaged keys and compact (docs/troubleshoot.md#a-member-is-damaged)"
    return Incident(
        incident.reason,
        cause,
        Remedy("OverwriteKeys", instruction, data_loss="Their old values and the history are lost"),
    )


def _stuck_members(observed: Observed) -> set[int]:
    """Returns the members that could not start again, and for which a person can do something now."""
    reports = {
        number: report
        for number, report in observed.health.integrity.items()
        if number in observed.health.restart_risks
    }
    intact = len(reports) < len(observed.nodes) or not all(report.damage for report in reports.values())
    # A replacement could decide a dispute. Members that are all damaged cannot be compared, or supply each other.
    if observed.is_disputed and not observed.chosen_members and intact:
        return set()
    # A member repairs its database and saves deleted files by itself, but it cannot repair its log.
    return {n for n, r in reports.items() if (r.repair_error if r.damage else not r.missing_files)}


def _replace_stuck(spec: ClusterSpec, observed: Observed, stuck: set[int]) -> Remedy | None:
    stuck = {number for number in stuck if f"{observed.name}-{number}" not in observed.chosen_members}
    ids = {entry.member_id for entry in observed.current_members if entry.number in stuck}
    if ids <= spec.replace_members:
        return add_node(observed)
    return replace_members(spec, observed, stuck)
