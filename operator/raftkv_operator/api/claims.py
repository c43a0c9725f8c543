"""Access modes of members' claims, and the annotations that protect claims from Argo CD.

A claim has no owner, so that only the retention policy can delete it. It does carry ``app.kubernetes.io/instance``.
With label tracking, Argo CD takes such an object for a leftover of the application of that name and prunes it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Self

from raftkv_operator.api import constants

READ_WRITE_ONCE: Final = "ReadWriteOnce"
READ_WRITE_ONCE_POD: Final = "ReadWriteOncePod"
SELECTED_NODE: Final = "volume.kubernetes.io/selected-node"
"""The annotation with which the scheduler requests a volume for a host."""

_PROTECTION: Final = {
    "argocd.argoproj.io/sync-options": ("Prune=false", "Delete=false"),
    "argocd.argoproj.io/compare-options": ("IgnoreExtraneous",),
}


def missing_protection(annotations: Mapping[str, str]) -> dict[str, str]:
    """Returns the Argo CD annotations to set on a claim, given its current ``annotations``.

    Options that a user has already set are kept. The result is empty if the claim is already protected.
    """
    patch = {}
    for key, options in _PROTECTION.items():
        present = [option.strip() for option in annotations.get(key, "").split(",") if option.strip()]
        names = {option.partition("=")[0] for option in present}
        missing = [option for option in options if option.partition("=")[0] not in names]
        if missing:
            patch[key] = ",".join([*present, *missing])
    return patch


@dataclass(frozen=True, slots=True)
class ClaimMetadata:
    """Labels and annotations of a data claim."""

    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)

    @classmethod
    def parse(cls, storage: Mapping[str, Any]) -> Self:
        """Parses ``spec.storage``. The operator's own labels and Argo CD options are preserved."""
        own = (constants.LABEL_NAME, constants.LABEL_INSTANCE, constants.LABEL_COMPONENT, constants.LABEL_MANAGED_BY)
        annotations = storage.get("annotations", {})
        completed = missing_protection(annotations)
        return cls(
            {key: value for key, value in storage.get("labels", {}).items() if key not in own},
            {key: completed.get(key, value) for key, value in annotations.items()},
        )

    def covers(self, other: ClaimMetadata) -> bool:
        """Returns whether this metadata includes all of ``other``."""
        return other.labels.items() <= self.labels.items() and other.annotations.items() <= self.annotations.items()
