"""Keeps the credential Secrets for as long as the disks that they give access to.

Each credential Secret is owned by the custom resource, as its controller, and by every claim that carries an identity.
The garbage collector deletes an object only after all of its owners are deleted. A Secret therefore survives the custom
resource under ``whenDeleted: Retain``, even in a foreground deletion, and is deleted with the last claim. A cluster
that is created again over the claims adopts the Secrets.

Each Secret also records its namespace. A Secret that was restored from a backup has no owner, and is adopted if it is
in that namespace again. Applications then keep their CA and their passwords.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.remedy import Remedy
from raftkv_operator.decide.actions.objects import SetSecretOwners
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action, Stall, independent
from raftkv_operator.observe.state import Observed

MAX_NAMED_SECRETS: Final = 10
"""Maximum number of Secrets in one command. The status shows the next ones afterwards."""


def adopt(view: ClusterView) -> Iterator[Action | Stall]:
    """Takes control of the Secrets of an earlier cluster of this name, and reports those of an unknown cluster."""
    for secret in view.observed.security.secrets.values():
        if secret.inherited:
            yield SetSecretOwners(secret, _claims(view.observed), controlled=True)
    if stall := unknown_origin(view.observed):
        yield stall


def unknown_origin(observed: Observed) -> Stall | None:
    """Returns a stall with the command that adopts the Secrets of an unknown cluster, if there are any."""
    names = sorted(secret.name for secret in observed.security.secrets.values() if secret.adoptable)[:MAX_NAMED_SECRETS]
    if not names:
        return None
    metadata = {
        "annotations": {constants.ANNOTATION_NAMESPACE: observed.namespace},
        "labels": {constants.LABEL_CLUSTER: observed.name},
        "ownerReferences": None,
    }
    patch = json.dumps({"metadata": metadata}, separators=(",", ":"))
    return Stall(
        "NameConflict",
        f"these Secrets come from another cluster, or do not record their namespace: {', '.join(names)}",
        Remedy(
            "AdoptSecrets",
            "To give this cluster the same CA and passwords as the cluster that they came from, adopt them",
            ("kubectl", "patch", "secret", *names, "-n", observed.namespace, "--type", "merge", "-p", patch),
        ),
    )


def retain(view: ClusterView) -> Iterator[Action]:
    """Adds new claims to the owners of each Secret, and records its namespace."""
    claims = _claims(view.observed)
    return independent(
        SetSecretOwners(secret, claims, controlled=True)
        for secret in view.observed.security.secrets.values()
        if secret.controlled
        and claims
        and not (secret.records_namespace and {uid for _, uid in claims} <= secret.claim_uids)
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
