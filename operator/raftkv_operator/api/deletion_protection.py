"""The labels that the admission policy in ``deploy/deletion-protection.yaml`` enforces."""

from __future__ import annotations

from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.objects import Object

LABEL: Final = f"{constants.GROUP}/deletion-protection"
ENABLED: Final = "enabled"
"""The value that protects an object. Any other value is a user's exemption, which the operator keeps."""
DISPOSABLE: Final = {f"{constants.GROUP}/when-deleted": "Delete"}
"""The label of a claim that is deleted with its cluster. Any other claim of a cluster protects its namespace."""


def protection_label(raw: Object) -> str:
    """Returns the value of an object's label, or an empty string."""
    return str((raw["metadata"].get("labels") or {}).get(LABEL, ""))


def is_disposable(raw: Object) -> bool:
    """Returns whether a claim has the label ``DISPOSABLE``."""
    return DISPOSABLE.items() <= (raw["metadata"].get("labels") or {}).items()
