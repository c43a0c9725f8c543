"""Labels a cluster's claims, credential Secrets and backup schedules for the deletion policy."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv_operator.api.deletion_protection import ENABLED
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action
from raftkv_operator.observe.buffer_claims import BufferClaimView
from raftkv_operator.observe.deletion_protection import Protectable
from raftkv_operator.observe.object_views import ClaimView
from raftkv_operator.observe.state import Observed


@dataclass(frozen=True, slots=True)
class SetDeletionProtection(Action):
    """Adds or removes the label that protects an object from deletion."""

    target: Protectable
    enabled: bool

    @property
    def task(self) -> str:
        """The failure-tracking key. It names the object, so that one rejected write does not delay the others."""
        return f"{self.kind} {self.target.name}"

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        verb = "enabling" if self.enabled else "disabling"
        return f"{verb} the deletion protection of {self.target.resource.kind} {self.target.name}"


@dataclass(frozen=True, slots=True)
class SetClaimRetention(Action):
    """Adds or removes the label that permits the deletion of a claim's namespace."""

    name: str
    uid: str
    disposable: bool

    @property
    def task(self) -> str:
        """The failure-tracking key. It names the claim, so that one rejected write does not delay the others."""
        return f"{self.kind} {self.name}"

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"labelling claim {self.name} as {'deleted with its cluster' if self.disposable else 'retained'}"


def retention_changes(spec: ClusterSpec, observed: Observed) -> list[Action]:
    """Returns the claims to relabel. ``whenDeleted: Delete`` does not apply to the claims of an earlier cluster."""
    cluster_id = observed.cluster_identity.cluster_id if observed.cluster_identity is not None else None
    own = {n for n, disk in observed.claims.items() if disk.cluster_id == cluster_id or disk.unused_by(observed.uid)}
    claims: list[tuple[ClaimView | BufferClaimView, bool]] = [
        *((disk, number in own) for number, disk in sorted(observed.claims.items())),
        *((claim, claim.number in own or claim.issued_for == observed.uid) for claim in observed.buffer_claims),
    ]
    return [
        SetClaimRetention(claim.name, claim.uid, spec.deletes_data)
        for claim, is_own in claims
        if is_own and claim.disposable != spec.deletes_data and not claim.deleting
    ]


def label_changes(spec: ClusterSpec, observed: Observed) -> list[Action]:
    """Returns the pending changes. Claims lose the label last, because it is the reason to examine the others."""
    objects = observed.objects.protection.objects
    if spec.deletion_protection:
        return [SetDeletionProtection(item, enabled=True) for item in objects if not item.label]
    labelled = [item for item in objects if item.label == ENABLED]
    return [SetDeletionProtection(labelled[-1], enabled=False)] if labelled else []


def sync(view: ClusterView) -> list[Action]:
    """The rule that applies ``retention_changes`` and ``label_changes``."""
    return [*retention_changes(view.spec, view.observed), *label_changes(view.spec, view.observed)]
