"""Finds claims by name, because a claim that a user has re-created has none of the labels that the watches select."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from raftkv_operator.api import constants
from raftkv_operator.api.types import ClusterSpec, Object
from raftkv_operator.observe.disks import APPLICATION, InspectionView, SurvivingDisks, UnexplainedClaim
from raftkv_operator.observe.interfaces import CLAIMS, PODS, Kube
from raftkv_operator.observe.state import Observed
from raftkv_operator.observe.warning_events import WarningEvents


class DiskReader:
    """Reads one cluster's unexplained claims while the cluster may need them."""

    def __init__(self, kube: Kube) -> None:
        self._kube = kube
        self._events = WarningEvents(kube)
        self.found = SurvivingDisks()
        self.active = True
        """Whether the result can change without a watch event. An earlier process may have left inspection pods."""

    async def read(self, spec: ClusterSpec, observed: Observed) -> None:
        """Updates ``found``. A cluster that has all its disks causes no request."""
        searching = _lacks_disks(spec, observed)
        if not searching and not self.active:
            return
        selector = f"{constants.LABEL_NAME}={APPLICATION},{constants.LABEL_INSTANCE}={observed.name}"
        pods = await self._kube.select(PODS, observed.namespace, selector)
        claims = await self._kube.select(CLAIMS, observed.namespace, "") if searching else []
        explained = {claim.uid for claim in observed.buffer_claims} | {
            claim.uid for claim in observed.claims.values() if claim.annotated or claim.unused_by(observed.uid)
        }
        others = [claim["metadata"] for claim in claims if claim["metadata"]["uid"] not in explained]
        member = f"{re.escape(observed.name)}-([1-9][0-9]{{0,8}})"
        inspections = [
            view.explained_by(await self._events.about(observed.namespace, view.uid)) if view.needs_events else view
            for view in filter(None, (InspectionView.read(pod, observed.now) for pod in pods))
        ]
        self.found = SurvivingDisks(
            claims={claim.number: claim for claim in _named(f"data-{member}", others)},
            buffer_claims=tuple(_named(f"buffer-{member}-[0-9a-f]{{8}}(m[0-9]+)?", others)),
            inspections={inspection.number: inspection for inspection in inspections},
        )
        self.active = searching or bool(pods)


def _lacks_disks(spec: ClusterSpec, observed: Observed) -> bool:
    identity = observed.cluster_identity
    if spec.paused or spec.hibernates or observed.resource.deleting_since is not None:
        return False
    if identity is None or (spec.adopt == identity.cluster_id and observed.configuration is None):
        return True
    return any(
        entry.number not in observed.claims
        or (spec.buffer_claim_suffix and not observed.buffer_claims_of(entry.number))
        for entry in identity.members
        if entry.bound
    )


def _named(pattern: str, claims: Iterable[Object]) -> Iterator[UnexplainedClaim]:
    for meta in claims:
        if found := re.fullmatch(pattern, meta["name"]):
            finalizers = tuple(meta.get("finalizers") or ())
            yield UnexplainedClaim(meta["name"], meta["uid"], int(found[1]), "deletionTimestamp" in meta, finalizers)
