"""Helper functions for Kubernetes objects, which are the plain ``dict`` values that the API returns.

None of the functions has side effects. Fields have the meaning defined in the Kubernetes API reference.
"""

from __future__ import annotations

import datetime
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any

Object = dict[str, Any]


def now() -> str:
    """Returns the current time in the API's format: RFC 3339, UTC, whole seconds."""
    return format_time(datetime.datetime.now(datetime.UTC))


def format_time(moment: datetime.datetime) -> str:
    return moment.astimezone(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def parse_time(text: str) -> datetime.datetime:
    """Parses a ``metav1.Time`` or ``MicroTime`` into a timezone-aware datetime. Raises ValueError."""
    return datetime.datetime.fromisoformat(text)


def labels_of(item: Mapping[str, Any]) -> dict[str, str]:
    return item["metadata"].get("labels") or {}


def annotations_of(item: Mapping[str, Any]) -> dict[str, str]:
    return item["metadata"].get("annotations") or {}


def uid_of(item: Mapping[str, Any]) -> str:
    return str(item["metadata"]["uid"])


def deleting(item: Mapping[str, Any]) -> bool:
    return bool(item["metadata"].get("deletionTimestamp"))


def status_of(item: Mapping[str, Any]) -> Object:
    return item.get("status") or {}


def object_reference(item: Mapping[str, Any]) -> Object:
    """Returns an ObjectReference to the item, as used in Events and endpoints."""
    metadata = item["metadata"]
    reference = {
        "apiVersion": item.get("apiVersion"),
        "kind": item.get("kind"),
        "name": metadata["name"],
        "namespace": metadata.get("namespace"),
        "uid": metadata.get("uid"),
        "resourceVersion": metadata.get("resourceVersion"),
    }
    return {name: value for name, value in reference.items() if value}


def condition(item: Mapping[str, Any], type: str) -> Object | None:
    for entry in status_of(item).get("conditions") or []:
        if entry.get("type") == type:
            return dict(entry)
    return None


def condition_true(item: Mapping[str, Any], type: str) -> bool:
    found = condition(item, type)
    return found is not None and found.get("status") == "True"


def with_condition(conditions: Sequence[Object], new: Object, at: str | None = None) -> list[Object]:
    """Returns ``conditions`` with ``new`` added, or replacing the condition of the same type.

    The transition time changes only if the condition's status changes.
    """
    result: list[Object] = []
    new = {"lastTransitionTime": at or now(), **new}
    placed = False
    for entry in conditions:
        if entry.get("type") != new["type"]:
            result.append(entry)
            continue
        if entry.get("status") == new["status"] and entry.get("lastTransitionTime"):
            new["lastTransitionTime"] = entry["lastTransitionTime"]
        result.append(new)
        placed = True
    if not placed:
        result.append(new)
    return result


def pod_ready(pod: Mapping[str, Any]) -> bool:
    return condition_true(pod, "Ready")


def pod_finished(pod: Mapping[str, Any]) -> bool:
    """Returns True if the pod is in a terminal phase (Succeeded or Failed)."""
    return status_of(pod).get("phase") in ("Succeeded", "Failed")


def quantity(text: str | int | float) -> Decimal:
    """Parses a ``resource.Quantity`` into a number. Raises ValueError if it is invalid."""
    from kubernetes.utils import parse_quantity  # The import is slow, and most playgrounds never need it.

    return Decimal(parse_quantity(text))  # type: ignore[no-untyped-call]
