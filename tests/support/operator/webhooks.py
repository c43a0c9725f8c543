"""Mutating admission webhooks for the in-memory models."""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy

from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import CLAIMS, DISRUPTION_BUDGETS, SERVICES

from tests.support.operator.object_api import merge_patch


def enforcing(**patch: object) -> Callable[[Object], None]:
    """Returns a webhook that applies a merge patch to every object."""
    return lambda body: merge_patch(body, deepcopy(patch))


def _prepend(holder: Object, field: str, entry: object) -> None:
    if entry not in holder.setdefault(field, []):
        holder[field].insert(0, deepcopy(entry))


_ADDED_ENTRIES = {
    "Service": ("ports", {"name": "proxy", "port": 15090}),
    "NetworkPolicy": ("ingress", {"ports": [{"port": 15090, "protocol": "TCP"}]}),
    "Certificate": ("dnsNames", "alias.example.com"),
}


def add_defaults(body: Object) -> None:
    """Adds metadata to any object, and the fields and list entries that are typical for its kind."""
    enforcing(metadata={"labels": {"team": "a"}, "annotations": {"example.com/mutated": "true"}})(body)
    kind = body.get("kind")
    if kind in _ADDED_ENTRIES:
        _prepend(body["spec"], *_ADDED_ENTRIES[kind])
    elif kind == "Secret":
        body["data"]["checksum"] = "MQ=="
    elif kind == "PersistentVolumeClaim":
        body["spec"]["volumeAttributesClassName"] = "gold"
    pod = body.get("spec", {}).get("template", body).get("spec", {})
    if "containers" in pod and "priorityClassName" not in pod:
        pod["priorityClassName"] = "default"
        _prepend(pod["containers"][0], "env", {"name": "HTTPS_PROXY", "value": "proxy:3128"})
        pod["volumes"].append({"name": "proxy", "emptyDir": {}})
        pod["containers"].append({"name": "proxy", "image": "proxy:1"})


OVERRIDES = (
    (SERVICES, enforcing(spec={"type": "NodePort"})),
    (DISRUPTION_BUDGETS, enforcing(spec={"minAvailable": None, "maxUnavailable": 1})),
    (CLAIMS, enforcing(metadata={"annotations": {"argocd.argoproj.io/sync-options": None}})),
)
"""Webhooks that undo a write to an object that every cluster has."""
