"""The remedies that several incidents share."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from datetime import timedelta
from typing import Final

from raftkv_operator.api.remedy import Remedy, patch_spec
from raftkv_operator.api.template import DEFAULT_SECURITY_CONTEXT
from raftkv_operator.api.types import ClusterSpec, hex_id
from raftkv_operator.diagnose.members import REPORT_AFTER, injected_problem
from raftkv_operator.diagnose.summary import DecisionSummary
from raftkv_operator.observe.host_view import HostView
from raftkv_operator.observe.openshift import rejected_ids
from raftkv_operator.observe.state import Observed

RESTART_TIME: Final = timedelta(minutes=1)
ONE_SIDE_KEPT: Final = "The members hold different data, and only one member's data is kept"
RESTORE_BACKUP: Final = Remedy(
    "RestoreBackup",
    "If no disk or retained volume can be brought back, restore from a backup",
    data_loss="All writes after the backup are lost",
)
_COMPUTE_QUOTA: Final = re.compile(r"\b(cpu|memory)=")
_CLEANUP_TIME: Final = timedelta(minutes=5)
"""Time after a member's removal within which the operator deletes its pod, by force if necessary."""


def member_names(observed: Observed, numbers: Iterable[int]) -> str:
    """Returns the names of members, in order."""
    return ", ".join(f"{observed.name}-{number}" for number in sorted(numbers))


def salvage(observed: Observed) -> Remedy:
    """Returns the remedy for disks from which no member can run."""
    source = f" of {' or '.join(sorted(observed.chosen_members))}" if observed.chosen_members else ""
    loss = "The records that its report lists are lost"
    return Remedy(
        "Salvage",
        f"Copy the data{source} to new volumes with raftkv salvage (docs/salvage.md#on-kubernetes)",
        data_loss=f"{ONE_SIDE_KEPT}. {loss}" if observed.is_disputed else loss,
    )


def absent_members(observed: Observed) -> list[int]:
    """Returns the members with intact disks that have been down for longer than a normal restart."""
    numbers = (entry.number for entry in observed.current_members)
    return [n for n in numbers if observed.may_return(n) and observed.unready_for(n) >= RESTART_TIME]


def start_members(observed: Observed, numbers: Iterable[int]) -> Remedy:
    """Returns the remedy for members that are down although their disks may be intact."""
    return Remedy("StartMembers", f"Bring back {member_names(observed, numbers)}, which loses no data")


def replace_members(spec: ClusterSpec, observed: Observed, numbers: Collection[int]) -> Remedy:
    """Returns the remedy that adds members to ``spec.replaceMembers``."""
    ids = (e.member_id for e in observed.current_members if e.number in numbers or e.member_id in spec.replace_members)
    command = patch_spec(observed.namespace, observed.name, {"replaceMembers": sorted(map(hex_id, ids))})
    return Remedy("ReplaceMembers", f"Replace {member_names(observed, numbers)}", command)


def add_node(observed: Observed, *, quote_scheduler: bool = True) -> Remedy | None:
    """Returns the remedy for a replacement that cannot be scheduled, or None if no new member is in that state."""
    for entry in observed.cluster_identity.members if observed.cluster_identity is not None else ():
        pod = observed.pods.get(entry.number)
        if entry.bound or pod is None or pod.host:
            continue
        if pod.blocked_reason and observed.unready_for(entry.number) >= REPORT_AFTER:
            if observed.awaited_claim(entry.number) is not None:
                return provide_volume(observed)  # another node would not help
            if remedy := _delay_binding(observed, entry.number):
                return remedy
            why = f" ({pod.blocked_reason.removesuffix('.')})" if quote_scheduler else ""
            if pod.requires_own_host and "anti-affinity" in pod.blocked_reason and _may_be_a_trial(observed):
                why += ". For a test cluster, set spec.scheduling.antiAffinity to Preferred instead"
            return Remedy("AddNode", f"Add a Kubernetes node with storage for {observed.name}-{entry.number}{why}")
    return None


def provide_volume(observed: Observed) -> Remedy | None:
    """Returns the remedy for a claim that gets no volume on a suitable host, or None if there is no such claim."""
    for number in sorted(observed.pods):
        if remedy := _delay_binding(observed, number):
            return remedy
        claim = observed.awaited_claim(number)
        if claim is None or not observed.blocked_reason(number) or observed.unready_for(number) < REPORT_AFTER:
            continue
        source = f'storage class "{claim.storage_class}"' if claim.storage_class else "a default storage class"
        return Remedy(
            "FixStorage",
            f"Check that {source} exists and can provide a volume for claim {claim.name}, "
            "or set another class in the spec",
        )
    return None


def _delay_binding(observed: Observed, number: int) -> Remedy | None:
    """Returns the remedy for a new member whose volume was placed regardless of where its pod can run (J26)."""
    pod, disk, identity = observed.pods[number], observed.claims.get(number), observed.cluster_identity
    # A backup's volume can cause the same conflict. The restore has its own remedy for that.
    is_stranded = pod.has_volume_conflict and not pod.mounts_other_claim
    entry = identity.member(number) if identity is not None else None
    is_new = entry is not None and not entry.bound and disk is not None and disk.unused_by(observed.uid)
    host = observed.placement.hosts.get(observed.placement.disk_hosts.get(number, ""), HostView())
    if not is_stranded or not is_new or not host.usable or observed.unready_for(number) < REPORT_AFTER:
        return None
    buffer = observed.buffer_claim(number, pod.log_buffer)
    claims = (buffer,) if number in observed.placement.buffer_hosts else (disk, buffer)
    claim = next((c for c in claims if c is not None and c.volume and not c.placed_by_scheduler), None)
    if claim is None:
        return None
    field = "storage" if claim is disk else "logBuffer.source.volumeClaimTemplate.spec"
    instruction = f"Set spec.{field}.storageClassName to a class with volumeBindingMode: WaitForFirstConsumer"
    if claim.storage_class:
        instruction += (
            f', or re-create storage class "{claim.storage_class}" with that mode and delete the unused claim '
            f"{claim.name}"
        )
    return Remedy("FixStorage", instruction)


def _may_be_a_trial(observed: Observed) -> bool:
    """Returns whether the cluster has never opened or has one member, so that sharing a node would weaken nothing."""
    identity = observed.cluster_identity
    return identity is None or identity.phase != "Opened" or len(observed.current_members) == 1


def admit_pods(spec: ClusterSpec, observed: Observed) -> Remedy | None:
    """Returns the remedy for pods that Kubernetes refuses to create, or None if it refuses none."""
    errors = [text for number, text in observed.health.warning_events.items() if number not in observed.pods]
    own_ids = DEFAULT_SECURITY_CONTEXT if spec.security_context is None else spec.security_context
    if any(rejected_ids(error).intersection(own_ids.values()) for error in errors):
        # A merge patch removes an existing field only if it sets that field to null.
        patch = {"securityContext": dict.fromkeys(spec.security_context or ())}
        command = patch_spec(observed.namespace, observed.name, patch)
        return Remedy("AdmitPods", "Set securityContext: {} in the spec, so that OpenShift assigns the IDs", command)
    if any("failed quota" in error and "must specify" in error for error in errors):
        return Remedy("AdmitPods", "Set the requests and limits that the ResourceQuota requires in spec.resources")
    if any("exceeded quota" in error and _COMPUTE_QUOTA.search(error) for error in errors):
        return Remedy("AdmitPods", "Raise the ResourceQuota, or set smaller values in spec.resources")
    return Remedy("AdmitPods", "Correct the webhook, quota or policy that rejects the pod") if errors else None


def fix_injection(observed: Observed) -> Remedy | None:
    """Returns the remedy for the first pod that an injected container keeps unready, or None if there is none."""
    for number, pod in sorted(observed.pods.items()):
        # A sidecar beside a running member may be unready only because the cluster has no leader.
        may_be_symptom = number in observed.nodes and observed.configuration is None
        if may_be_symptom or not injected_problem(observed, number):
            continue
        instruction = "Fix the injected container, or turn off its injection"
        if not observed.irreplaceable_pods:
            # A rolling restart waits for the other members to be ready, which the same container may prevent.
            instruction += f". If pod {pod.name} then stays unready, delete it"
        return Remedy("FixError", instruction)
    return None


def delete_stuck_pod(observed: Observed) -> Remedy | None:
    """Returns the remedy for a removed member whose pod is stuck on a lost host. Its peers reject it for good (M4)."""
    for number in sorted(observed.history.removed_since):
        pod = observed.pods.get(number)
        if pod is None or observed.removed_for(number) < _CLEANUP_TIME:
            continue
        if pod.deletion_deadline is not None and observed.now > pod.deletion_deadline:
            command = ("kubectl", "delete", "pod", pod.name, "-n", observed.namespace, "--force")
            return Remedy("DeletePod", f"Delete the removed member's pod, which is stuck on host {pod.host}", command)
    return None


def undo_edits(observed: Observed) -> Remedy:
    """Returns the remedy for edited StatefulSets. A rolling restart rewrites them, and begins with stopped members."""
    command = ("kubectl", "raftkv", "restart", observed.name, "-n", observed.namespace)
    return Remedy("UndoEdit", "Undo the edit with a rolling restart", command)


def unblock(spec: ClusterSpec, observed: Observed, summary: DecisionSummary) -> Remedy | None:
    """Returns the remedy for an obstacle in Kubernetes, which can prolong any kind of wait."""
    identity = observed.cluster_identity
    # A new member is of no use without a leader, unless it is the first member of a recovered cluster.
    restores = identity is not None and identity.abandoned and not observed.current_members
    needs_members = (observed.configuration is not None or restores) and summary.kind != "Preparing"
    node = add_node(observed, quote_scheduler=False) if needs_members else None
    steps = (
        admit_pods(spec, observed),
        node,
        provide_volume(observed),
        fix_injection(observed),
        delete_stuck_pod(observed),
    )
    return next(filter(None, steps), None)
