"""Remembers in ``status.dispute`` that members hold different data (J19).

The absence of a report proves nothing. All members may be down or in repair mode, and a member may have missed the
dispute. The claims carry a copy for a custom resource that is re-created.
"""

from __future__ import annotations

from raftkv_operator.api.crd_status import ClusterStatus, DisputeStatus
from raftkv_operator.api.types import hex_id
from raftkv_operator.observe.state import Observed


def find_dispute(observed: Observed, status: ClusterStatus) -> DisputeStatus:
    """Returns the reported dispute, or the stored one unless it is known to have ended. Empty if there is none."""
    if observed.cluster_identity is None:
        return {}
    cluster_id, stored = hex_id(observed.cluster_identity.cluster_id), status.get("dispute") or {}
    if status.get("clusterID") != cluster_id:
        stored = _recorded(observed)
    if stored.get("clusterID") != cluster_id:
        stored = {}  # a recovery keeps the data of only one member
    if reported := _reported(observed, stored):
        return {**reported, "clusterID": cluster_id}
    return {} if _has_ended(observed, stored) else stored


def encode_dispute(dispute: DisputeStatus) -> str:
    """Returns the value of the claims' annotation. It omits the message, which changes often."""
    groups = (",".join(names) for names in (dispute.get("members", ()), dispute.get("kept", ())))
    return "/".join([dispute["clusterID"], dispute.get("id", ""), *groups]) if dispute else ""


def _recorded(observed: Observed) -> DisputeStatus:
    """Returns the dispute on the claims. Its choice counts only if the copies agree, because it permits removals."""
    copies = {claim.dispute for claim in observed.member_claims if claim.dispute.count("/") == 3}
    if not copies:
        return {}
    cluster_id, dispute_id, members, kept = min(copies).split("/")
    message = "members held different data before this resource was re-created"
    found = DisputeStatus(clusterID=cluster_id, message=message, members=members.split(","))
    if dispute_id:
        found["id"] = dispute_id
    return {**found, "kept": kept.split(",")} if kept and len(copies) == 1 else found


def _reported(observed: Observed, stored: DisputeStatus) -> DisputeStatus:
    reports = [report for _, report in sorted(observed.health.integrity.items()) if report.divergence or report.dispute]
    if not reports:
        return {}
    # The longest report includes the reason why a rejected member waits.
    best = max(reports, key=lambda report: (report.dispute is not None, len(report.divergence)))
    if best.dispute is None and "id" in stored:
        return stored  # a member in repair mode reports no details
    if best.dispute is None:
        names = sorted(f"{observed.name}-{entry.number}" for entry in observed.current_members)
        return {"message": best.divergence, "members": names}
    found = DisputeStatus(id=best.dispute.id, message=best.divergence, members=sorted(best.dispute.compared))
    choices = {report.dispute.kept for report in reports if report.dispute is not None}
    # A choice cannot be withdrawn, so a member that reports none has missed it.
    earlier = stored.get("kept", []) if stored.get("id") == best.dispute.id else []
    kept = (sorted(choices.pop()) or earlier) if len(choices) == 1 else []
    return {**found, "kept": kept} if kept else found


def _has_ended(observed: Observed, stored: DisputeStatus) -> bool:
    """Returns whether all remaining parties have the leader's digest, or would report the dispute and do not."""
    parties = [e for e in observed.current_members if f"{observed.name}-{e.number}" in stored.get("members", ())]
    nodes = {node.member_id: node for node in observed.nodes.values()}
    ids, conf = {entry.member_id for entry in parties}, observed.configuration
    if "id" in stored and ids <= nodes.keys():
        return True
    if conf is None or conf.leader_id not in nodes:
        return False
    return ids <= {conf.leader_id} or ids <= nodes[conf.leader_id].integrity.verified_ids
