"""Passes a person's choice to members that hold different data (D31). The operator never chooses by itself."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from raftkv_operator.decide.actions.admin import ResolveDispute
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import MemberAction, Wait
from raftkv_operator.observe.disputes import encode_dispute


@dataclass(frozen=True, slots=True)
class RecordDispute(MemberAction):
    """Copies ``status.dispute`` to a claim. An empty ``value`` removes the copy."""

    claim_uid: str
    value: str

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"recording {'the' if self.value else 'the end of the'} dispute on the claim of {self.member}"


def record(view: ClusterView) -> Iterator[RecordDispute]:
    """Keeps the dispute on the claims, so that it survives the loss of the status (J19)."""
    value = encode_dispute(view.observed.health.dispute)
    for claim in view.observed.member_claims:
        if claim.dispute != value and not claim.deleting:
            yield RecordDispute(claim.number, view.names.member(claim.number), claim.uid, value)


def resolve(view: ClusterView) -> Iterator[ResolveDispute]:
    """Sends the choice to the chosen member, which needs no leader. A choice for another dispute has no effect."""
    dispute_id, _, name = view.observed.resource.dispute_choice.partition("/")
    for member in view.present:
        if member.name != name or member.node is None:
            continue
        dispute = member.node.integrity.dispute
        if dispute is not None and dispute.id == dispute_id and name in dispute.compared - dispute.kept:
            yield ResolveDispute(member.number, name, member.address, dispute_id, member.node.member_id)


def postponed_removals(view: ClusterView) -> Wait | None:
    """Explains why a replacement or a scale-in does not finish (J19)."""
    pending = {*view.replaced, *(member.number for member in view.unneeded)}
    members = (m for m in view.present if m.number in pending or m.entry.replacement_reason)
    names = [member.name for member in members if view.is_held_by_dispute(member)]
    if not names:
        return None
    text = f"waiting for the end of the dispute before removing {', '.join(names)}, which may hold the correct data"
    return Wait("RemoveMember", text, names[0], awaits_member=False)
