"""Helpers for all of a cluster's objects: labels, the owner reference, and comparison of actual with desired state."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from raftkv_operator.api import constants
from raftkv_operator.api.types import Names, Object, hex_id


@dataclass(frozen=True, slots=True)
class Owner:
    """The cluster that owns an object: its object names, the UID of its custom resource, and its cluster ID."""

    names: Names
    uid: str
    cluster_id: int


def selector(cluster: str) -> dict[str, str]:
    """Returns the labels by which the operator lists a cluster's objects. Every such object carries them."""
    return {constants.LABEL_MANAGED_BY: constants.MANAGED_BY, constants.LABEL_CLUSTER: cluster}


def selector_text(cluster: str) -> str:
    """Returns the labels from ``selector`` as a label selector string for an API request."""
    return ",".join(f"{key}={value}" for key, value in selector(cluster).items())


def labels(owner: Owner, number: int | None = None) -> dict[str, str]:
    """Returns all labels for an object of a cluster. ``number`` is given for an object that belongs to one member."""
    cluster = owner.names.cluster
    found = {
        constants.LABEL_NAME: "raftkv",
        constants.LABEL_INSTANCE: cluster,
        constants.LABEL_COMPONENT: "node",
        **selector(cluster),
        constants.LABEL_CLUSTER_ID: hex_id(owner.cluster_id),
    }
    if number is not None:
        found[constants.LABEL_NUMBER] = str(number)
    return found


def custom_metadata(owner: Owner, extra_labels: Mapping[str, str], annotations: Mapping[str, str]) -> Object:
    """Returns the labels and annotations of an object to which the spec adds its own.

    One more annotation lists the added keys, so that their removal from the spec can be detected.
    """
    keys = {part: sorted(values) for part, values in (("labels", extra_labels), ("annotations", annotations)) if values}
    record = {constants.ANNOTATION_SERVICE_KEYS: json.dumps(keys)} if keys else {}
    return {"labels": {**extra_labels, **labels(owner)}, "annotations": {**annotations, **record}}


def recorded_keys(metadata: Object, annotation: str, part: str) -> set[str]:
    """Returns the keys that an annotation lists for ``part``, which is "labels" or "annotations"."""
    try:
        return set(map(str, json.loads(metadata["annotations"][annotation])[part]))
    except (KeyError, TypeError, ValueError):
        return set()  # The annotation is absent, or malformed after a manual edit.


def metadata_patch(actual: Object, desired: Object) -> Object:
    """Returns the merge patch that corrects an object's labels and annotations. Keys that others added are kept."""
    found, patch = actual["metadata"], {}
    for part in ("labels", "annotations"):
        previous = {*recorded_keys(found, constants.ANNOTATION_SERVICE_KEYS, part), constants.ANNOTATION_SERVICE_KEYS}
        wanted = {**dict.fromkeys(previous), **desired["metadata"].get(part, {})}
        if changed := {key: value for key, value in wanted.items() if (found.get(part) or {}).get(key) != value}:
            patch[part] = changed
    return patch


def owner_reference(owner: Owner) -> Object:
    """Returns the owner reference that makes the custom resource the controller of an object."""
    return {
        "apiVersion": constants.API_VERSION,
        "kind": constants.KIND,
        "name": owner.names.cluster,
        "uid": owner.uid,
        "controller": True,
        "blockOwnerDeletion": True,
    }


def covers(actual: Any, desired: Any) -> bool:
    """Returns whether ``actual`` contains every value in the desired state ``desired``.

    Extra fields, which the API server or another controller may have added, are ignored. Lists must have equal length.
    """
    if isinstance(desired, dict):
        return isinstance(actual, dict) and all(covers(actual.get(key), value) for key, value in desired.items())
    if isinstance(desired, list):
        same_length = isinstance(actual, list) and len(actual) == len(desired)
        return same_length and all(covers(a, w) for a, w in zip(actual, desired, strict=True))
    return bool(actual == desired)


def includes(actual: Any, desired: Any) -> bool:
    """Like ``covers``, but a list may have further entries in any position, and an empty list may be omitted."""
    if isinstance(desired, dict):
        return isinstance(actual, dict) and all(includes(actual.get(key), value) for key, value in desired.items())
    if isinstance(desired, list):
        return all(any(includes(entry, wanted) for entry in actual or ()) for wanted in desired)
    return bool(actual == desired)
