"""Recognizes the objects that ``kubectl delete --cascade=orphan`` leaves behind."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from raftkv_operator.api import constants
from raftkv_operator.api.types import Names, Object
from raftkv_operator.observe.interfaces import STATEFUL_SETS, Kube, Resource
from raftkv_operator.observe.object_views import controller_uid


@dataclass(frozen=True, slots=True)
class Orphan:
    """An object that the operator created for a cluster of this name, and that has no controller."""

    resource: Resource
    name: str


def is_orphan(raw: Object, cluster: str) -> bool:
    """Returns whether an object has the operator's labels for this cluster name, but no controller."""
    labels = raw["metadata"].get("labels") or {}
    named = labels.get(constants.LABEL_CLUSTER, labels.get(constants.LABEL_INSTANCE)) == cluster
    return named and labels.get(constants.LABEL_MANAGED_BY) == constants.MANAGED_BY and not controller_uid(raw)


async def read_orphans(
    kube: Kube, names: Names, sets: Iterable[Object], optional: Iterable[tuple[Resource, str]]
) -> list[Orphan]:
    """Returns the orphans among a cluster's StatefulSets and its ``optional`` objects.

    The StatefulSets are adopted last, so the other objects need not be read unless a StatefulSet is an orphan.
    """
    workloads = [Orphan(STATEFUL_SETS, raw["metadata"]["name"]) for raw in sets if is_orphan(raw, names.cluster)]
    others = [
        Orphan(resource, name)
        for resource, name in (optional if workloads else ())
        if (raw := await kube.get(resource, names.namespace, name)) is not None and is_orphan(raw, names.cluster)
    ]
    return others + workloads
