"""Access modes of members' claims, and the annotations that protect claims from Argo CD.

A claim has no owner, so that only the retention policy can delete it. It does carry ``app.kubernetes.io/instance``.
With label tracking, Argo CD takes such an object for a leftover of the application of that name and prunes it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

READ_WRITE_ONCE: Final = "ReadWriteOnce"
READ_WRITE_ONCE_POD: Final = "ReadWriteOncePod"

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
