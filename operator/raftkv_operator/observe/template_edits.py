"""Detects edits of a StatefulSet's pod spec by anyone but the operator, such as ``kubectl set resources``.

Comparing the pod spec with the desired one would mistake the changes of mutating webhooks for edits. The API server
records a field manager for each client's write, but none for a webhook, so this module reads ``managedFields``. An edit
that only removes a field adds no manager, but takes the field from the operator's entry. A webhook does not.
"""

from __future__ import annotations

from raftkv_operator.api import constants
from raftkv_operator.api.objects import Object
from raftkv_operator.api.pod_fields import managed_fields, present_fields


def template_edits(metadata: Object) -> list[Object]:
    """Returns the entries of ``managedFields`` that record an edit of the pod spec."""
    return [entry for entry in metadata.get("managedFields") or () if _is_edit(entry)]


def kept_fields(stateful_set: Object) -> frozenset[str] | None:
    """Returns the fields of the pod spec that no client has removed. None if the operator's writes are not recorded."""
    entries = stateful_set["metadata"].get("managedFields") or ()
    own = [entry.get("fieldsV1") or {} for entry in entries if entry.get("manager") == constants.FIELD_MANAGER]
    trees = [tree for item in own if (tree := item.get("f:spec", {}).get("f:template", {}).get("f:spec"))]
    if not trees:
        return None
    return frozenset(present_fields(stateful_set["spec"]["template"]["spec"])).union(*map(managed_fields, trees))


def forget_template_edits(metadata: Object) -> None:
    """Removes those entries before the template is overwritten. An editor would keep the fields whose values stay."""
    if template_edits(metadata):
        # The API server ignores an empty list, and clears the field for a list with one empty entry.
        metadata["managedFields"] = [entry for entry in metadata["managedFields"] if not _is_edit(entry)] or [{}]


def _is_edit(entry: Object) -> bool:
    spec = (entry.get("fieldsV1") or {}).get("f:spec", {})
    # The selector is immutable, so its manager created the object. That may be a tool that restored it from a backup.
    is_author = entry.get("manager") == constants.FIELD_MANAGER or "f:selector" in spec
    return not is_author and "f:spec" in spec.get("f:template", {})
