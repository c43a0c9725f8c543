"""Creates and deletes the claims that hold members' log buffers (``logBuffer.source.volumeClaimTemplate``).

A buffer claim has no owner and carries no identity. It is deleted just before the claim of its member's disk, under the
same conditions (M10). A missing buffer claim is created again, and the member then reports whether it needed the old
one (J3).

A claim that a member has left in a change of source is deleted in two steps, if ``whenScaled`` is ``Delete``. It is
marked as drained, and then deleted on condition that it has not changed. A member returns to a claim only after the
mark is removed, so a stale decision to delete it fails.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from raftkv_operator.api import constants
from raftkv_operator.api.types import Names
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action, MemberAction
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.storage.buffer_move import desired_buffer
from raftkv_operator.observe.buffer_claims import BufferClaimView
from raftkv_operator.observe.state import Observed


@dataclass(frozen=True, slots=True)
class CreateBufferClaim(MemberAction):
    """Creates the claim for a member's log buffer from the spec's template."""

    suffix: str

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"creating the log buffer claim of {self.member}"


@dataclass(frozen=True, slots=True)
class AnnotateBufferClaim(MemberAction):
    """Sets annotations on a buffer claim. A value of None removes the annotation."""

    name: str
    uid: str
    annotations: Mapping[str, str | None]

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"annotating the log buffer claim {self.name}"


@dataclass(frozen=True, slots=True)
class DeleteBufferClaim(MemberAction):
    """Deletes a buffer claim. Fails if the claim has changed since it was read."""

    name: str
    uid: str
    resource_version: str

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"deleting the log buffer claim {self.name}"


def maintain(view: ClusterView) -> Iterator[Action]:
    """Creates each member's buffer claim, and deletes the claims that the member has drained and left."""
    for member in view.unmarked:
        desired = desired_buffer(view.spec, view.observed, member)
        missing = view.observed.buffer_claim(member.number, desired) is None
        if missing and view.spec.buffer_claim_template is not None and member.claim is not None:
            yield CreateBufferClaim(member.number, member.name, desired.claim_suffix)
        for claim in view.observed.buffer_claims_of(member.number):
            unwanted = view.spec.when_scaled == "Delete" and _is_drained(view, member, claim)
            if unwanted and claim.drained:
                yield DeleteBufferClaim(member.number, member.name, claim.name, claim.uid, claim.resource_version)
            elif unwanted != claim.drained:
                mark = {constants.ANNOTATION_DRAINED: "true" if unwanted else None}
                yield AnnotateBufferClaim(member.number, member.name, claim.name, claim.uid, mark)


def _is_drained(view: ClusterView, member: MemberView, claim: BufferClaimView) -> bool:
    """Returns whether a member runs on another buffer, which proves that it left this claim with a clean manifest."""
    if member.set is None or member.pod is None or not member.runs_with_identity:
        return False
    state = member.set.buffers
    needed = (desired_buffer(view.spec, view.observed, member), member.pod.log_buffer, state.current, *state.earlier)
    return all(buffer.claim_suffix != claim.suffix for buffer in needed)


def protect(view: ClusterView) -> Iterator[Action]:
    """Restores the annotations that keep Argo CD from deleting a buffer claim."""
    for claim in view.observed.buffer_claims:
        if claim.missing_protection and not claim.deleting:
            member = view.names.member(claim.number)
            yield AnnotateBufferClaim(claim.number, member, claim.name, claim.uid, claim.missing_protection)


def deletions(observed: Observed, number: int) -> list[Action]:
    """Returns the actions that delete all buffer claims of a member number."""
    member = Names(observed.namespace, observed.name).member(number)
    return [
        DeleteBufferClaim(number, member, claim.name, claim.uid, claim.resource_version)
        for claim in observed.buffer_claims_of(number)
    ]


def without_disk(observed: Observed) -> list[int]:
    """Returns the member numbers for which this custom resource has a buffer claim, but no claim for a disk.

    A log buffer cannot be read without the manifest on its disk.
    """
    own = {claim.number for claim in observed.buffer_claims if claim.issued_for == observed.uid}
    return sorted(own - observed.claims.keys())
