"""Builds the pod that reads the identity on a claim's disk (``decide.bootstrap.surviving_disks``)."""

from __future__ import annotations

from raftkv_operator.api import constants
from raftkv_operator.api.types import ClusterSpec, Object
from raftkv_operator.observe.disks import ANNOTATION_INSPECTS, APPLICATION, CONTAINER, UnexplainedClaim
from raftkv_operator.resources import common, helper_pods
from raftkv_operator.resources.member import node_affinity


def inspection(spec: ClusterSpec, owner: common.Owner, claim: UnexplainedClaim, generation: int, host: str) -> Object:
    """Builds a pod that mounts a claim read-only. ``host`` is the host to which the volume is attached, if any."""
    names, user = owner.names, helper_pods.runs_as(spec)
    # The volume may belong to another application. With fsGroup, some drivers would change the group of its files.
    if (group := user["securityContext"].pop("fsGroup", None)) is not None:
        user["securityContext"]["supplementalGroups"] = [*user["securityContext"].get("supplementalGroups", ()), group]
    arguments = ["identity", constants.DATA_DIR, f"--result-file={helper_pods.RESULT_FILE}"]
    volume = {"name": "data", "persistentVolumeClaim": {"claimName": claim.name, "readOnly": True}}
    mount = {"name": "data", "mountPath": constants.DATA_DIR, "readOnly": True}
    metadata = {
        "name": f"{names.member(claim.number)}-inspection",
        "namespace": names.namespace,
        "labels": helper_pods.discovery_labels(APPLICATION, names.cluster),
        "annotations": {ANNOTATION_INSPECTS: f"{claim.number} {generation} {claim.uid}"},
        "ownerReferences": [common.owner_reference(owner)],
    }
    body = {
        **helper_pods.pod(user, [volume]),
        "restartPolicy": "Never",
        "affinity": {"nodeAffinity": node_affinity(spec, host)},
        "containers": [helper_pods.container(CONTAINER, arguments, user, (), [mount])],
    }
    pod = helper_pods.customize({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": body}, user)
    pod["spec"] |= helper_pods.where(spec)
    return pod
