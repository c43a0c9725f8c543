"""Chooses the access mode of members' claims, and protects claims from pruning and deletion.

A claim binds only to a volume that offers its access mode, and the mode is immutable. A claim that has never been
bound or used is therefore re-created if it asks for the wrong mode.

With either mode a volume has one writer (D11). ``ReadWriteOnce`` confines it to one Kubernetes node, and there the
member's ``flock`` on the data directory excludes a second process.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action, MemberAction
from raftkv_operator.observe.missing_paths import missing_path
from raftkv_operator.observe.state import Observed


@dataclass(frozen=True, slots=True)
class ProtectClaim(MemberAction):
    """Adds the annotations that keep Argo CD from deleting a claim."""

    uid: str
    annotations: Mapping[str, str]

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"protecting the claim of {self.member} from pruning"


@dataclass(frozen=True, slots=True)
class RecordMissingPath(MemberAction):
    """Adds or removes the annotation that exempts a claim from the retention policy."""

    uid: str
    missing: bool

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"recording that a directory of {self.member} {'is missing' if self.missing else 'has returned'}"


@dataclass(frozen=True, slots=True)
class LabelClaim(MemberAction):
    """Adds ``storage.labels`` and ``storage.annotations`` to a claim."""

    uid: str

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"updating the labels and annotations of the claim of {self.member}"


@dataclass(frozen=True, slots=True)
class DeleteUnboundClaim(MemberAction):
    """Deletes a claim so that it is re-created with another access mode. Fails if the claim has changed since."""

    uid: str
    resource_version: str
    access_mode: str

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"re-creating the unbound claim of {self.member} with access mode {self.access_mode}"


def access_mode(spec: ClusterSpec, observed: Observed) -> str:
    """Returns the access mode for new claims. Empty if nothing indicates a mode, in which case the default applies."""
    used = [claim.access_mode for _, claim in sorted(observed.claims.items()) if claim.volume or claim.annotated]
    return spec.access_mode or (used[-1] if used else observed.placement.offered_access_mode)


def correct_access_mode(view: ClusterView) -> Iterator[Action]:
    """Deletes unbound claims that ask for the wrong mode. ``workloads`` creates them again."""
    mode = access_mode(view.spec, view.observed)
    for member in view.present:
        claim = member.claim
        if not mode or claim is None or claim.access_mode == mode or claim.deleting:
            continue
        if not claim.volume and not member.entry.bound and claim.unused_by(view.observed.uid):
            yield DeleteUnboundClaim(member.number, member.name, claim.uid, claim.resource_version, mode)


def label(view: ClusterView) -> Iterator[Action]:
    """Applies the user's metadata to existing claims."""
    for member in view.present:
        if member.claim is not None and not member.claim.metadata.covers(view.spec.claim_metadata):
            yield LabelClaim(member.number, member.name, member.claim.uid)


def protect(view: ClusterView) -> Iterator[Action]:
    """Protects claims that an earlier release created, including the retained claims of former members."""
    for number, claim in sorted(view.observed.claims.items()):
        if claim.missing_protection and not claim.deleting:
            yield ProtectClaim(number, view.names.member(number), claim.uid, claim.missing_protection)


def record_missing_paths(view: ClusterView) -> Iterator[Action]:
    """Keeps the claims of a member whose directory is missing, because its device may only be unmounted (J3)."""
    for member in view.present:
        claim = member.claim
        if claim is None or not member.entry.bound:
            continue
        if member.runs_with_identity if claim.path_missing else missing_path(view.observed, member.number):
            yield RecordMissingPath(member.number, member.name, claim.uid, not claim.path_missing)
