"""Reports True for the notices that a user may wait for, once the healthy state is observed.

A missing report is no such observation, so a condition is absent until then. It stays True until a notice
contradicts it, so that a restart of a member or of the operator causes no transition.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from raftkv_operator.api.conditions import find_condition
from raftkv_operator.api.crd_status import ClusterStatus
from raftkv_operator.api.types import ClusterSpec, hex_id
from raftkv_operator.diagnose.credentials import AUTH_ENFORCED
from raftkv_operator.diagnose.ignored import SPEC_APPLIED
from raftkv_operator.diagnose.integrity import DATA_CONSISTENT, DATA_INTACT
from raftkv_operator.observe.state import DISK_DAMAGED, Observed
from raftkv_operator.status.condition import Condition

_CHECKSUMS_LEVEL: Final = 3


def confirmations(
    spec: ClusterSpec | None, observed: Observed, notices: Sequence[Condition], old: ClusterStatus, *, reconciled: bool
) -> Iterator[Condition]:
    """Yields the conditions that are True."""
    identity = observed.cluster_identity
    if spec is None or identity is None or observed.resource.deleting_since is not None:
        return
    same_spec = old.get("observedGeneration") == observed.resource.generation
    # None keeps the stored value.
    evidence = (
        (SPEC_APPLIED, "Applied", reconciled or (None if same_spec else False)),
        (
            AUTH_ENFORCED,
            "Enforced",
            spec.requires_auth and identity.phase == "Opened" and observed.security.auth.enabled,
        ),
        (DATA_INTACT, "NoDamage", not observed.disks_that_are(DISK_DAMAGED) and (_all_verify(observed) or None)),
        (DATA_CONSISTENT, "NoDispute", (observed.configuration is not None and _all_verify(observed)) or None),
    )
    same_cluster = old.get("clusterID") == hex_id(identity.cluster_id)
    for kind, reason, holds in evidence:
        held = same_cluster and find_condition(old, kind).get("status") == "True"
        if (held if holds is None else holds) and all(notice.type != kind for notice in notices):
            yield Condition(kind, "True", reason, "")


def _all_verify(observed: Observed) -> bool:
    """Returns whether all members respond, and run a release that would report damage and a dispute."""
    nodes = [observed.nodes.get(entry.number) for entry in observed.current_members]
    return bool(nodes) and all(n and n.member_id and n.highest_feature_level >= _CHECKSUMS_LEVEL for n in nodes)
