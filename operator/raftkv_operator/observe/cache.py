"""In-memory cache of the watched objects, indexed by the cluster that they belong to.

The cache holds the last seen state of every watched object, by namespace and cluster name. A change in the cache
*triggers* a reconcile pass, and a cluster in steady state is reconciled from the cache without API requests. No side
effect is ever based on cached data: the operator reads everything again before it acts (``observe.reader``).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import (
    CLAIMS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    PODS,
    SERVICES,
    STATEFUL_SETS,
    Resource,
)
from raftkv_operator.observe.template_edits import template_edits

Key = tuple[str, str]
"""Namespace and name of a cluster."""

CHILDREN: Final = (STATEFUL_SETS, PODS, CLAIMS, SERVICES, DISRUPTION_BUDGETS)
"""Resources that are watched in addition to the clusters. Secrets are not, because the operator may only get them by
name."""


class Cache:
    """The last seen state of each cluster and of the child objects that carry its labels."""

    def __init__(self, mark_dirty: Callable[[Key], None]) -> None:
        self._mark_dirty = mark_dirty
        self._clusters: dict[Key, Object] = {}
        self._versions: dict[Key, str] = {}
        self._children: dict[Key, dict[tuple[str, str], Object]] = {}

    def feed(self, resource: Resource, raw: Object, deleted: bool) -> None:
        """Stores or removes an object in response to a watch event, and marks its cluster dirty."""
        if resource is CLUSTERS:
            self._record_version(raw["metadata"], deleted)
        # managedFields is often the largest part of an object, and only the edits in it are needed.
        meta = {key: value for key, value in raw["metadata"].items() if key != "managedFields"}
        if edits := template_edits(raw["metadata"]):
            meta["managedFields"] = edits
        raw = {**raw, "metadata": meta}
        if resource is CLUSTERS:
            key = (meta["namespace"], meta["name"])
            if deleted:
                self._clusters.pop(key, None)
                if not self._children.get(key):
                    self._children.pop(key, None)
            else:
                self._clusters[key] = raw
        else:
            name = (meta.get("labels") or {}).get(constants.LABEL_CLUSTER)
            if not name:
                return
            key = (meta["namespace"], name)
            children = self._children.setdefault(key, {})
            child = (resource.plural, meta["name"])
            if deleted:
                children.pop(child, None)
                if not children and key not in self._clusters:
                    self._children.pop(key, None)
            else:
                children[child] = raw
        self._mark_dirty(key)

    def cluster(self, key: Key) -> Object | None:
        """Returns the cached custom resource, or None if it is not in the cache."""
        return self._clusters.get(key)

    def _record_version(self, meta: Object, deleted: bool) -> None:
        """Runs first, so that an error about one cluster is not taken for a stalled watch, which would stop all."""
        if deleted:
            self._versions.pop((meta["namespace"], meta["name"]), None)
        else:
            self._versions[meta["namespace"], meta["name"]] = str(meta.get("resourceVersion", ""))

    def version(self, key: Key) -> str:
        """Returns the resourceVersion of a custom resource that the watch delivered last, or an empty string."""
        return self._versions.get(key, "")

    def child(self, key: Key, resource: Resource, name: str) -> Object | None:
        """Returns a cluster's cached child object with this name, or None if it is not in the cache."""
        return self._children.get(key, {}).get((resource.plural, name))

    def children(self, key: Key, resource: Resource) -> list[Object]:
        """Returns a cluster's cached child objects of one kind."""
        return [raw for (plural, _), raw in self._children.get(key, {}).items() if plural == resource.plural]
