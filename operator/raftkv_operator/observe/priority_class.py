"""Checks that the members' PriorityClass exists. Running pods outlive their class, but no new pod is admitted."""

from __future__ import annotations

from raftkv_operator.observe.interfaces import PRIORITY_CLASSES, KubeError, KubeReader


async def is_priority_class_missing(kube: KubeReader, name: str) -> bool:
    """Returns whether a class is named and known not to exist."""
    try:
        return bool(name) and await kube.get(PRIORITY_CLASSES, "", name) is None
    except KubeError:
        return False  # An operator that is limited to namespaces may not read classes.
