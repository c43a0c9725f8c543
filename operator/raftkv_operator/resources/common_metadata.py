"""Applies ``spec.commonMetadata`` to an object's own metadata. Selectors and pod templates never change."""

from __future__ import annotations

import json

from raftkv_operator.api import constants
from raftkv_operator.api.claims import missing_protection
from raftkv_operator.api.common_metadata import ANNOTATION_COMMON_KEYS, PARTS, is_reserved
from raftkv_operator.api.types import ClusterSpec, Object
from raftkv_operator.observe.interfaces import CLAIMS, Resource
from raftkv_operator.resources.common import recorded_keys


def common_metadata_patch(spec: ClusterSpec, resource: Resource, metadata: Object) -> Object:
    """Returns the merge patch that updates ``metadata``. It is empty if the object is up to date."""
    wanted: dict[str, dict[str, str | None]] = {}
    applied = {}
    for part in PARTS:
        specific = _specific_keys(spec, resource, metadata, part)
        values = {key: value for key, value in spec.common_metadata.get(part, {}).items() if key not in specific}
        previous = recorded_keys(metadata, ANNOTATION_COMMON_KEYS, part) - specific
        wanted[part] = {**{key: None for key in previous if not is_reserved(key)}, **values}
        if values:
            applied[part] = sorted(values)
    wanted["annotations"][ANNOTATION_COMMON_KEYS] = json.dumps(applied) if applied else None
    patch = {}
    for part in PARTS:
        present = metadata.get(part) or {}
        if changed := {key: value for key, value in wanted[part].items() if present.get(key) != value}:
            patch[part] = changed
    return patch


def with_common_metadata(spec: ClusterSpec, resource: Resource, body: Object) -> Object:
    """Returns an updated copy of a whole object. The original's labels may be shared with its selector."""
    metadata = dict(body["metadata"])
    for part, changed in common_metadata_patch(spec, resource, metadata).items():
        merged = {**(metadata.get(part) or {}), **changed}
        metadata[part] = {key: value for key, value in merged.items() if value is not None}
    return {**body, "metadata": metadata}


def _specific_keys(spec: ClusterSpec, resource: Resource, metadata: Object, part: str) -> set[str]:
    """Returns the keys that a more specific field sets on this object, for example ``service.labels``."""
    if resource is not CLAIMS:
        return recorded_keys(metadata, constants.ANNOTATION_SERVICE_KEYS, part)
    is_buffer = constants.LABEL_BUFFER_OF in (metadata.get("labels") or {})
    settings = spec.buffer_claim_template if is_buffer else spec.claim_metadata
    keys = set(missing_protection({}))
    if settings is not None:
        keys.update(settings.labels if part == "labels" else settings.annotations)
    return keys
