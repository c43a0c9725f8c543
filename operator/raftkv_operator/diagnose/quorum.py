"""Determines how many more voters a cluster can lose."""

from __future__ import annotations

from collections.abc import Collection

from raftkv_operator.api.crd_status import ClusterStatus
from raftkv_operator.api.types import hex_id
from raftkv_operator.observe.admin_types import NodePhase
from raftkv_operator.observe.state import Observed


def quorum_state(observed: Observed, old: ClusterStatus) -> str:
    """Returns the value of ``status.quorum``.

    The value is ``Safe`` (one more voter may fail), ``Critical`` (no voter may fail), ``Lost`` (no quorum) or
    ``Unknown``.
    """
    conf = observed.configuration
    if conf is not None and conf.voters:
        spare = observed.quorum_margin
        if spare > 0 and quorum_needs(observed, observed.irreplaceable_pods):
            return "Critical"
        return "Lost" if spare < 0 else "Critical" if spare == 0 else "Safe"
    if observed.cluster_identity is None or observed.cluster_identity.phase != "Opened" or observed.is_leader_hidden:
        return "Unknown"
    voters = [m for m in old.get("members", ()) if m.get("role") in ("Leader", "Voter")]
    reachable = {hex_id(n.member_id) for n in observed.nodes.values() if n.phase is NodePhase.OPENED}
    alive = sum(1 for m in voters if m.get("id") in reachable or m.get("number") in observed.health.rejecting_token)
    return "Lost" if voters and alive < len(voters) // 2 + 1 else "Unknown"


def quorum_needs(observed: Observed, numbers: Collection[int]) -> bool:
    """Returns whether the cluster would have no quorum without these members, or has none now."""
    conf = observed.configuration
    return conf is None or len(observed.lasting_voters.difference(numbers)) < conf.quorum
