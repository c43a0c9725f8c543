"""Finds the access mode that statically provisioned volumes offer to a new cluster whose claims are unbound."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Final

from raftkv_operator.api.claims import READ_WRITE_ONCE, READ_WRITE_ONCE_POD
from raftkv_operator.api.quantities import quantity
from raftkv_operator.api.types import ClusterSpec, Object
from raftkv_operator.observe.interfaces import PERSISTENT_VOLUMES, KubeError, KubeReader
from raftkv_operator.observe.object_views import ClaimView
from raftkv_operator.observe.state import Observed

LIST_INTERVAL: Final = timedelta(seconds=10)
"""Minimum time between two lists of the PersistentVolumes, of which there may be thousands."""


class AccessModes:
    """Observes ``Observed.placement.offered_access_mode`` for one cluster.

    Only a claim reveals the default storage class, so the result is kept while claims are re-created. If an operator
    restart loses it, the claims are re-created once more.
    """

    def __init__(self, kube: KubeReader, clock: Callable[[], datetime]) -> None:
        self._kube = kube
        self._clock = clock
        self._offered = ""
        self._listed_at: datetime | None = None

    async def observe(self, spec: ClusterSpec, observed: Observed) -> str:
        """Returns the offered mode, if any. Lists volumes only until the first claim is bound."""
        claims = list(observed.claims.values())
        if spec.access_mode or any(claim.volume or claim.annotated for claim in claims):
            self._offered, self._listed_at = "", None
            return ""
        now = self._clock()
        if claims and (self._listed_at is None or not timedelta(0) <= now - self._listed_at < LIST_INTERVAL):
            self._listed_at = now
            try:
                volumes = await self._kube.select(PERSISTENT_VOLUMES, "", "")
            except KubeError:
                volumes = []  # An operator that is confined to namespaces may not list volumes.
            modes = {
                mode
                for volume in volumes
                if any(_could_bind(volume, claim, observed.namespace) for claim in claims)
                for mode in volume["spec"].get("accessModes") or ()
            }
            self._offered = next((mode for mode in (READ_WRITE_ONCE, READ_WRITE_ONCE_POD) if mode in modes), "")
        return self._offered


def _could_bind(volume: Object, claim: ClaimView, namespace: str) -> bool:
    """Returns whether a volume matches a claim in every respect other than the access mode."""
    spec = volume["spec"]
    reserved = spec.get("claimRef")
    if reserved and (
        (reserved.get("namespace"), reserved.get("name")) != (namespace, claim.name)
        or reserved.get("uid", claim.uid) != claim.uid
    ):
        return False
    return (
        "deletionTimestamp" not in volume["metadata"]
        and spec.get("volumeMode", "Filesystem") == "Filesystem"
        and (spec.get("storageClassName") or "") == claim.storage_class
        and quantity(str((spec.get("capacity") or {}).get("storage", "0"))) >= quantity(claim.size)
    )
