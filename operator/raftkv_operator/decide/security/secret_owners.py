"""Keeps the credential Secrets for as long as the disks that they give access to.

Each credential Secret is owned by the custom resource, as its controller, and by every claim that carries an identity.
The garbage collector deletes an object only after all of its owners are deleted. A Secret therefore survives the custom
resource under ``whenDeleted: Retain``, even in a foreground deletion, and is deleted with the last claim. A cluster
that is created again over the claims adopts the Secrets.
"""

from __future__ import annotations

from collections.abc import Iterator

from raftkv_operator.decide.actions.objects import SetSecretOwners
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action, independent
from raftkv_operator.observe.state import Observed


def adopt(view: ClusterView) -> Iterator[Action]:
    """Takes control of the Secrets that an earlier cluster of this name left with its claims."""
    for secret in view.observed.security.secrets.values():
        if secret.inherited:
            yield SetSecretOwners(secret, _claims(view.observed), controlled=True)


def retain(view: ClusterView) -> Iterator[Action]:
    """Adds new claims to the owners of each Secret."""
    claims = _claims(view.observed)
    return independent(
        SetSecretOwners(secret, claims, controlled=True)
        for secret in view.observed.security.secrets.values()
        if secret.controlled and not {uid for _, uid in claims} <= secret.claim_uids
    )


def release(observed: Observed) -> Iterator[Action]:
    """Hands the Secrets of a deleted cluster over to the claims that remain, if any do."""
    claims = _claims(observed)
    for secret in observed.security.secrets.values():
        if secret.controlled and claims:
            yield SetSecretOwners(secret, claims, controlled=False)


def _claims(observed: Observed) -> tuple[tuple[str, str], ...]:
    return tuple(
        (claim.name, claim.uid)
        for _, claim in sorted(observed.claims.items())
        if claim.annotated and not claim.deleting
    )
