"""Redacts objects for a bug report. A report contains no Secrets and no values of environment variables.

Variable values are removed because some are secret. For parts that the operator did not create, such as injected
containers and their volumes and annotations, only names and states are kept, because their other content is unknown.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from raftkv_operator.api import constants
from raftkv_operator.api.types import Object

LEFT_OUT: Final = "(left out)"
_NODE: Final = "node"
_METADATA: Final = (
    "name",
    "namespace",
    "uid",
    "generation",
    "resourceVersion",
    "creationTimestamp",
    "deletionTimestamp",
    "finalizers",
    "ownerReferences",
    "labels",
)
_POD: Final = (
    "nodeName",
    "affinity",
    "tolerations",
    "nodeSelector",
    "securityContext",
    "terminationGracePeriodSeconds",
)
_FOREIGN: Final = ("name", "image", "resources")


def clean(resource: Object) -> Object:
    """Returns a redacted copy of a custom resource, pod, PersistentVolumeClaim, StatefulSet or Event."""
    found = {key: _without_values(value, key) for key, value in resource.items() if key not in ("metadata", "spec")}
    found["metadata"] = _metadata(resource["metadata"])
    if "spec" in resource:
        found["spec"] = _spec(resource["spec"])
    return found


def _metadata(meta: Mapping[str, Any]) -> Object:
    annotations = {k: v for k, v in (meta.get("annotations") or {}).items() if k.startswith(f"{constants.GROUP}/")}
    return {
        **{key: meta[key] for key in _METADATA if key in meta},
        **({"annotations": annotations} if annotations else {}),
    }


def _spec(spec: Mapping[str, Any]) -> Object:
    if "containers" in spec:
        return _pod(spec)
    found: Object = {key: _without_values(value, key) for key, value in spec.items() if key != "template"}
    if "template" in spec:
        template = spec["template"]
        found["template"] = {"metadata": _metadata(template.get("metadata") or {}), "spec": _pod(template["spec"])}
    return found


def _pod(spec: Mapping[str, Any]) -> Object:
    found: Object = {key: spec[key] for key in _POD if key in spec}
    found["volumes"] = [{"name": item["name"], "kind": _kind(item)} for item in spec.get("volumes") or ()]
    for kind in ("initContainers", "containers"):
        if spec.get(kind):
            found[kind] = [_container(item) for item in spec[kind]]
    return found


def _kind(volume: Mapping[str, Any]) -> str:
    return next((key for key in volume if key != "name"), "")


def _container(container: Mapping[str, Any]) -> Object:
    if container["name"] != _NODE:
        return {key: container[key] for key in _FOREIGN if key in container}
    return {key: _without_values(value, key) for key, value in container.items()}


def _without_values(value: Any, name: str = "") -> Any:
    """Returns a copy of `value` in which the values of all environment variable lists, at any depth, are redacted."""
    if isinstance(value, Mapping):
        return {key: _without_values(item, key) for key, item in value.items()}
    if isinstance(value, list):
        if name.lower().endswith("env"):
            return [
                {"name": item["name"], "value": LEFT_OUT} if isinstance(item, Mapping) else LEFT_OUT for item in value
            ]
        return [_without_values(item) for item in value]
    return value
