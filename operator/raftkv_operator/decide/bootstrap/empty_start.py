"""Reports an empty new cluster whose schedule has found the backups of an earlier cluster (M3)."""

from __future__ import annotations

from raftkv_operator.api.earlier_data import ANNOTATION_EARLIER_DATA, REASON, EarlierData, is_afresh
from raftkv_operator.api.types import hex_id
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Stall


def unconfirmed(view: ClusterView) -> Stall | None:
    """Returns a stall until the user restores the earlier data or confirms the empty start. Clients are served."""
    observed, identity = view.observed, view.cluster_identity
    annotations = observed.resource.annotations
    found = EarlierData.parse(annotations.get(ANNOTATION_EARLIER_DATA, ""))
    if found is None or found.cluster_id != hex_id(identity.cluster_id) or is_afresh(view.spec, identity, annotations):
        return None
    return Stall(
        REASON, found.problem(observed.namespace, observed.name), found.remedy(observed.namespace, observed.name)
    )
