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


def add_defaults(body: Object) -> None:
    """Adds metadata to any object, and a sidecar and a priority to a pod or its template."""
    enforcing(metadata={"labels": {"team": "a"}, "annotations": {"example.com/mutated": "true"}})(body)
    pod = body.get("spec", {}).get("template", body).get("spec", {})
    if "containers" in pod and "priorityClassName" not in pod:
        pod["priorityClassName"] = "default"
        pod["containers"].append({"name": "proxy", "image": "proxy:1"})


OVERRIDES = (
    (SERVICES, enforcing(spec={"type": "NodePort"})),
    (DISRUPTION_BUDGETS, enforcing(spec={"minAvailable": None, "maxUnavailable": 1})),
    (CLAIMS, enforcing(metadata={"annotations": {"argocd.argoproj.io/sync-options": None}})),
)
"""Webhooks that undo a write to an object that every cluster has."""
