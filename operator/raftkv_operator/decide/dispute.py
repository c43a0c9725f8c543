"""Passes a person's choice to members that hold different data (D31). The operator never chooses by itself."""

from __future__ import annotations

from collections.abc import Iterator

from raftkv_operator.decide.actions.admin import ResolveDispute
from raftkv_operator.decide.cluster_view import ClusterView


def resolve(view: ClusterView) -> Iterator[ResolveDispute]:
    """Sends the choice to the chosen member, which needs no leader. A choice for another dispute has no effect."""
    dispute_id, _, name = view.observed.dispute_choice.partition("/")
    for member in view.present:
        if member.name != name or member.node is None:
            continue
        dispute = member.node.integrity.dispute
        if dispute is not None and dispute.id == dispute_id and name in dispute.compared - dispute.kept:
            yield ResolveDispute(member.number, name, member.address, dispute_id, member.node.member_id)
