"""The labels that the admission policy in ``deploy/deletion-protection.yaml`` enforces."""

from __future__ import annotations

from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.objects import Object

LABEL: Final = f"{constants.GROUP}/deletion-protection"
ENABLED: Final = "enabled"
"""The value that protects an object. Any other value is a user's exemption, which the operator keeps."""
DISABLED: Final = "disabled"
"""The value that also exempts a CRD, a namespace or a retained claim."""
DISPOSABLE: Final = {f"{constants.GROUP}/when-deleted": "Delete"}
"""The label of a claim that is deleted with its cluster. Any other claim of a cluster protects its namespace."""
NAMESPACE_LABEL: Final = f"{constants.GROUP}/retained-claims"
"""The label of a namespace that holds retained claims. Its value is the name of one of their clusters."""


def protection_label(raw: Object) -> str:
    """Returns the value of an object's label, or an empty string."""
    return str((raw["metadata"].get("labels") or {}).get(LABEL, ""))


def is_disposable(raw: Object) -> bool:
    """Returns whether a claim has the label ``DISPOSABLE``."""
    return DISPOSABLE.items() <= (raw["metadata"].get("labels") or {}).items()


def retained_for(claim: Object) -> str | None:
    """Returns the name of the claim's cluster if the claim protects its namespace, as the policy defines that."""
    has_data = claim["spec"].get("volumeName") and "deletionTimestamp" not in claim["metadata"]
    if not has_data or is_disposable(claim) or protection_label(claim) == DISABLED:
        return None
    cluster: str | None = (claim["metadata"].get("labels") or {}).get(constants.LABEL_CLUSTER)
    return cluster
