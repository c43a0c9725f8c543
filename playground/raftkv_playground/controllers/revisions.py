"""ControllerRevisions, which record the history of a StatefulSet's pod template.

A revision stores the template as a patch and is named after the template's hash. It is reused when an older template is
restored (``kubectl rollout undo``). The StatefulSet's ``collisionCount`` disambiguates templates that have the same
hash.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from raftkv_playground.objects import Object, canonical, edited, labels_of, name_hash, owner_reference

HASH_LABEL = "controller.kubernetes.io/hash"
REVISION_HISTORY_LIMIT = 10
"""Number of unused revisions to keep. This is the Kubernetes default for ``spec.revisionHistoryLimit``."""


def template_data(owner: Mapping[str, Any]) -> Object:
    """Returns a revision's ``data``: a strategic merge patch that restores the owner's current pod template."""
    return {"spec": {"template": {**edited(owner["spec"]["template"]), "$patch": "replace"}}}


def build(owner: Mapping[str, Any], number: int, collision_count: int) -> Object:
    data = template_data(owner)
    digest = name_hash([data, collision_count] if collision_count else data)
    name = f"{owner['metadata']['name'][:223]}-{digest}"
    return {
        "metadata": {
            "name": name,
            "namespace": owner["metadata"]["namespace"],
            "labels": {**(owner["spec"]["template"].get("metadata", {}).get("labels") or {}), HASH_LABEL: digest},
            "ownerReferences": [owner_reference(owner)],
        },
        "data": data,
        "revision": number,
    }


def same_template(revision: Mapping[str, Any], owner: Mapping[str, Any]) -> bool:
    return canonical(revision.get("data")) == canonical(template_data(owner))


def ordered(revisions: Iterable[Object]) -> list[Object]:
    return sorted(revisions, key=lambda item: (item["revision"], item["metadata"]["name"]))


def unused(revisions: Iterable[Object], used_names: set[str], limit: int | None) -> list[Object]:
    """Returns the revisions to delete: the oldest unused ones beyond the history limit.

    ``used_names`` are the revisions that a pod or the status references.
    """
    idle = [item for item in ordered(revisions) if item["metadata"]["name"] not in used_names]
    keep = REVISION_HISTORY_LIMIT if limit is None else limit
    return idle[: max(0, len(idle) - keep)]


def pod_revision(pod: Mapping[str, Any]) -> str:
    return labels_of(pod).get("controller-revision-hash", "")
