"""Executes the actions that inspect and adopt existing objects (M3). Some run before the cluster has an identity."""

from __future__ import annotations

from dataclasses import replace

from raftkv_operator.api.cluster_defaults import UNREGISTERED_IMAGE
from raftkv_operator.api.types import ClusterSpec, Names
from raftkv_operator.decide.bootstrap.orphans import AdoptObject
from raftkv_operator.decide.bootstrap.surviving_disks import AdoptClaim, DeleteInspection, InspectDisk
from raftkv_operator.observe.interfaces import CLAIMS, CLUSTERS, PODS, STATEFUL_SETS, Kube, KubeError
from raftkv_operator.observe.orphans import Orphan, is_orphan
from raftkv_operator.observe.state import Observed
from raftkv_operator.resources.common import Owner, labels, owner_reference
from raftkv_operator.resources.disk_inspection import inspection

AdoptionAction = InspectDisk | DeleteInspection | AdoptClaim | AdoptObject


async def run(kube: Kube, spec: ClusterSpec, observed: Observed, action: AdoptionAction) -> None:
    """Executes one action. Raises ``KubeError`` on failure."""
    namespace = observed.namespace
    owner = Owner(Names(namespace, observed.name), observed.uid, cluster_id=0)
    match action:
        case InspectDisk(claim=claim):
            if spec.image_repository == UNREGISTERED_IMAGE:
                spec = replace(spec, image_repository=observed.defaults["image"])
            host = observed.pods[claim.number].host if claim.number in observed.pods else ""
            await kube.create(PODS, namespace, inspection(spec, owner, claim, observed.resource.generation, host))
        case DeleteInspection(name=name, uid=uid):
            await kube.delete(PODS, namespace, name, uid)
        case AdoptClaim(claim=claim):
            all_labels = {**labels(replace(owner, cluster_id=action.cluster_id)), **action.labels}
            metadata = {"uid": claim.uid, "labels": all_labels, "annotations": action.annotations}
            await kube.merge(CLAIMS, namespace, claim.name, {"metadata": metadata})
        case AdoptObject(orphan=orphan):
            await _take_control(kube, owner, orphan)


async def _take_control(kube: Kube, owner: Owner, orphan: Orphan) -> None:
    namespace, name = owner.names.namespace, owner.names.cluster
    actual = await kube.get(orphan.resource, namespace, orphan.name)
    # The deletion of this same custom resource may have just orphaned the object, so the owner is read last.
    cluster = await kube.get(CLUSTERS, namespace, name)
    if cluster is None or cluster["metadata"]["uid"] != owner.uid or "deletionTimestamp" in cluster["metadata"]:
        raise KubeError(409, "Conflict", f"{name} was deleted")
    if actual is None or not is_orphan(actual, name):
        return
    metadata = actual["metadata"]
    metadata["ownerReferences"] = [*(metadata.get("ownerReferences") or ()), owner_reference(owner)]
    if orphan.resource.group in (STATEFUL_SETS.group, "networking.k8s.io"):  # the operator may not patch these kinds
        await kube.replace(orphan.resource, namespace, orphan.name, actual)
    else:
        patch = {key: metadata[key] for key in ("resourceVersion", "ownerReferences")}
        await kube.merge(orphan.resource, namespace, orphan.name, {"metadata": patch})
