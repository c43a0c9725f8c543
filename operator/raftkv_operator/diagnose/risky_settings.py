"""Settings that work today, but that would make an incident worse. ``SpecApplied`` reports them."""

from __future__ import annotations

from collections.abc import Iterator

from raftkv_operator.api.cluster_defaults import DEFAULT_QUOTA_BYTES, recommended_size
from raftkv_operator.api.pods import DO_NOT_DISRUPT
from raftkv_operator.api.quantities import mebibytes, quantity
from raftkv_operator.api.remedy import Remedy, patch_spec
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.diagnose.finding import Finding
from raftkv_operator.diagnose.remedies import undo_edits
from raftkv_operator.observe.affinity import is_node_local
from raftkv_operator.observe.state import Observed


def editors(spec: ClusterSpec, observed: Observed) -> dict[int, str]:
    """Returns who has edited each StatefulSet directly, by member number (``observe.template_edits``)."""
    found, desired = {}, observed.template
    for number, workload in sorted(observed.sets.items()):
        same_buffer = workload.buffers.current.after_moves(0).place == spec.log_buffer.place
        kept = workload.kept_fields if same_buffer and workload.template.pod_hash == desired.pod_hash else None
        if workload.edited_by:
            found[number] = workload.edited_by
        elif kept is not None and (removed := desired.fields - kept):
            found[number] = f"a client that removed {min(removed)}"
    return found


def risky_settings(spec: ClusterSpec, observed: Observed) -> Iterator[Finding]:
    """Yields a finding for each such setting."""
    if edited := [f"{observed.name}-{number} ({editor})" for number, editor in editors(spec, observed).items()]:
        cause = f"StatefulSets were edited directly, so their next pods differ from the spec: {', '.join(edited)}"
        yield Finding("StatefulSetEdited", cause, undo_edits(observed))
    if observed.placement.priority_class_missing:
        text = f"PriorityClass {spec.pod.priority_class} does not exist, so no member's pod can be created"
        instruction = "Create the class, as in deploy/priority-class.yaml, or change spec.scheduling.priorityClassName"
        yield Finding("PriorityClassMissing", text, Remedy("CorrectSpec", instruction))
    quota = spec.quota_bytes or DEFAULT_QUOTA_BYTES
    smallest = min((claim.capacity for claim in observed.member_claims if claim.capacity), key=quantity, default="")
    if smallest and max(quantity(smallest), quantity(spec.storage_size)) <= quota:
        text = f"the volumes ({smallest}) fill up before the database reaches its quota ({mebibytes(quota)})"
        size = recommended_size(quota)
        command = patch_spec(observed.namespace, observed.name, {"storage": {"size": size}})
        yield Finding("QuotaExceedsVolume", text, Remedy("GrowVolumes", f"Raise spec.storage.size to {size}", command))
    if observed.objects.evictions is not None and observed.objects.evictions.min_available_denied:
        text = (
            "an admission policy denies minAvailable in the PodDisruptionBudget, so two quick evictions can lose the "
            "quorum while pods cannot be created (docs/node-pools.md#the-disruption-budget)"
        )
        yield Finding("BudgetDenied", text)
    volumes = (claim.volume for claim in observed.member_claims if claim.number in observed.on_consolidated_hosts)
    is_local = any(is_node_local(observed.placement.persistent_volumes.get(name, {})) for name in volumes)
    if is_local and spec.pod.annotations.get(DO_NOT_DISRUPT) != "true":
        text = "Karpenter may delete a node together with a member's local volume"
        remedy = Remedy("CorrectSpec", f'Add {DO_NOT_DISRUPT}: "true" to spec.pod.annotations')
        yield Finding("NodeMayBeConsolidated", text, remedy)
