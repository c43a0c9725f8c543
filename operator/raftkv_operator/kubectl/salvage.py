"""Builds the claim and the pod that run ``raftkv salvage`` on a stopped member's volumes.

The pod is derived from the member's StatefulSet, because the cluster's spec may already name another log buffer.
"""

from __future__ import annotations

from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.log_buffer import VOLUME as BUFFER_VOLUME
from raftkv_operator.api.types import Object

_OUTPUT_DIR: Final = "/rescue"
_POD_FIELDS: Final = (
    *("automountServiceAccountToken", "enableServiceLinks", "imagePullSecrets", "nodeSelector"),
    *("priorityClassName", "securityContext", "serviceAccountName", "tolerations"),
)
_CONTAINER_FIELDS: Final = ("image", "imagePullPolicy", "resources", "securityContext")


def claim(stateful_set: Object, size: str, storage_class: str | None) -> Object:
    """Builds the claim for the snapshot. Each member gets its own, because a volume may be local to one host."""
    spec = claim_spec(size, storage_class)
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": _metadata(stateful_set), "spec": spec}


def claim_spec(size: str, storage_class: str | None) -> Object:
    """Builds the spec of a claim for one pod. If the class is None, the default class applies."""
    spec: Object = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}
    if storage_class is not None:
        spec["storageClassName"] = storage_class
    return spec


def pod(stateful_set: Object, image: str | None, *, with_log_buffer: bool) -> Object:
    """Builds a pod that mounts the member's volumes read-only, on the host of its log buffer."""
    member, metadata = stateful_set["spec"]["template"]["spec"], _metadata(stateful_set)
    paths = {"data": constants.DATA_DIR, **({BUFFER_VOLUME: constants.LOG_BUFFER_DIR} if with_log_buffer else {})}
    volumes = [_read_only(volume) for volume in member["volumes"] if volume["name"] in paths]
    mounts = [{"name": volume["name"], "mountPath": paths[volume["name"]], "readOnly": True} for volume in volumes]
    node = next(item for item in member["containers"] if item["name"] == "node")
    container = {
        **{field: node[field] for field in _CONTAINER_FIELDS if field in node},
        **({"image": image} if image else {}),
        "name": "salvage",
        # The log's manifest records the buffer's path, which is the same as in the member's pod.
        "args": ["salvage", constants.DATA_DIR, f"{_OUTPUT_DIR}/salvaged.db", "--accept-data-loss"],
        "env": [{"name": "TMPDIR", "value": _OUTPUT_DIR}],
        "volumeMounts": [*mounts, {"name": "rescue", "mountPath": _OUTPUT_DIR}],
    }
    spec = {
        **{field: member[field] for field in _POD_FIELDS if field in member},
        "restartPolicy": "Never",
        "containers": [container],
        "volumes": [*volumes, {"name": "rescue", "persistentVolumeClaim": {"claimName": metadata["name"]}}],
    }
    host = stateful_set["metadata"].get("annotations", {}).get(constants.ANNOTATION_HOST)
    if host and with_log_buffer:
        term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [host]}]}
        required = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}
        spec["affinity"] = {"nodeAffinity": required}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


def _metadata(stateful_set: Object) -> Object:
    """Returns metadata without the cluster's labels, so that the operator and the Services ignore the object."""
    return {"name": f"salvage-{stateful_set['metadata']['name']}", "namespace": stateful_set["metadata"]["namespace"]}


def _read_only(volume: Object) -> Object:
    source = volume.get("persistentVolumeClaim")
    return {**volume, "persistentVolumeClaim": {**source, "readOnly": True}} if source else volume
