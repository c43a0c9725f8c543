"""Findings and remedies for volumes that do not grow or are not deleted (J24, J26).

The operator does not read StorageClasses, so all evidence comes from the claims and from the API server's responses.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from raftkv_operator.api.remedy import Remedy
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.storage.resize import awaited_expansions, resize_report
from raftkv_operator.diagnose.finding import Finding
from raftkv_operator.diagnose.quorum import quorum_needs
from raftkv_operator.diagnose.remedies import replace_members
from raftkv_operator.observe.disks import UnexplainedClaim
from raftkv_operator.observe.object_views import ClaimView
from raftkv_operator.observe.state import DISK_FULL, Observed

_RUNBOOK: Final = "docs/troubleshoot.md#a-volume-does-not-grow"
_IN_USE: Final = re.compile(r"offline|online|in[- ]use|attached|detach|published|FailedPrecondition", re.IGNORECASE)
"""Words with which drivers decline to expand a volume that is in use. CSI prescribes only the status code."""
_COSTLIER_THAN_EXPANSION: Final = ("AddNode", "FixStorage", "Salvage")


def prefer_expansion(spec: ClusterSpec, observed: Observed, remedy: Remedy | None) -> Remedy | None:
    """Returns ``remedy``, preceded by the change of a storage class that would make it unnecessary (J24)."""
    if remedy is None or remedy.action not in _COSTLIER_THAN_EXPANSION or observed.cluster_identity is None:
        return remedy
    view = ClusterView(spec, observed, observed.cluster_identity)
    affected = view.replaced if remedy.action != "Salvage" else observed.disks_that_are(DISK_FULL)
    for number in affected:
        cause, claim = view.replaced.get(number) or view.needs_new_disk.get(number), observed.claims.get(number)
        if cause is not None and cause.resize_refused and claim is not None and _can_be_allowed(claim):
            otherwise = remedy.instruction[0].lower() + remedy.instruction[1:]
            allow = (
                f'Set allowVolumeExpansion: true in storage class "{claim.storage_class}" if its driver supports that'
            )
            return replace(remedy, instruction=f"{allow}. Otherwise {otherwise}")
    return remedy


def _can_be_allowed(claim: ClaimView) -> bool:
    return bool(claim.storage_class) and not claim.requests_more_than(claim.denied_size)


def slow_expansions(view: ClusterView, *, full: bool) -> Iterator[Finding]:
    """Finds the volumes that have not reached their size, among either the full volumes or the others."""
    observed, awaited = view.observed, list(awaited_expansions(view))
    for member, wait in awaited:
        # A restart or a replacement is the remedy, so the expansion is not overdue while either is under way.
        is_restarting = member.pod is not None and observed.template.outdates(member.pod.template)
        is_leaving = member.number in view.needs_new_disk or member not in view.staying
        if full == (member.number in observed.disks_that_are(DISK_FULL)) and not is_restarting and not is_leaving:
            numbers = [other.number for other, _ in awaited]
            yield Finding(evidence=wait.text, remedy=_offline_remedy(view, member) or _driver_remedy(view, numbers))


def _offline_remedy(view: ClusterView, member: MemberView) -> Remedy | None:
    """Returns the remedy for a driver that expands only unused volumes. None if nothing indicates such a driver."""
    observed, resize = view.observed, member.claim.resize if member.claim is not None else None
    if resize is None or observed.irreplaceable_pods:
        return None
    if not resize.awaits_mount and not _IN_USE.search(resize_report(observed, member.number)):
        return None
    target = (observed.name, "-n", observed.namespace)
    created = member.pod.created if member.pod is not None else None
    # A restart detaches a volume only briefly, if at all.
    has_restarted = created is not None and resize.since is not None and created > resize.since
    if not has_restarted:
        instruction = "Restart the members, because these volumes may grow only while they are not in use"
        return Remedy("FixStorage", instruction, ("kubectl", "raftkv", "restart", *target))
    if resize.awaits_mount:
        return None
    instruction = (
        f"Hibernate the cluster, which interrupts its clients. Wake it once the volumes have grown ({_RUNBOOK})"
    )
    return Remedy("FixStorage", instruction, ("kubectl", "raftkv", "hibernate", *target))


def _driver_remedy(view: ClusterView, numbers: list[int]) -> Remedy:
    observed = view.observed
    instruction = f"Check the storage driver, its resizer and the size ({_RUNBOOK})"
    stopped = [number for number in numbers if observed.is_out_of_space(number)]
    # A replacement needs a quorum that can write, and could decide a dispute (J19).
    if quorum_needs(observed, stopped) or observed.is_disputed:
        return Remedy("FixStorage", instruction)
    replacement = replace_members(view.spec, observed, numbers)
    return replace(replacement, instruction=f"{instruction}. If the volumes cannot grow, replace their members")


def undeleted_claims(observed: Observed) -> Iterator[Finding]:
    """Finds the deleted claims that remain although their members have stopped."""
    claims: list[ClaimView | UnexplainedClaim] = [*observed.claims.values(), *observed.disks.claims.values()]
    for claim in sorted(claims, key=lambda claim: claim.number):
        if claim.deleting and claim.number not in observed.pods:
            evidence = f"claim {claim.name} is Terminating (finalizers: {', '.join(claim.finalizers) or 'none'})"
            command = ("kubectl", "describe", "pvc", claim.name, "-n", observed.namespace)
            instruction = "Stop the pods that use the claim, or repair the controllers of its finalizers"
            yield Finding(evidence=evidence, remedy=Remedy("FixError", instruction, command))
