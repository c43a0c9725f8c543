"""The Secrets that hold a cluster's credentials, as decisions and the status see them."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv_operator.api.types import ClusterSpec, Names, Object
from raftkv_operator.certificates.plan import Wish


@dataclass(frozen=True, slots=True)
class SecretView:
    """The ownership of a Secret that the operator writes."""

    name: str
    resource_version: str
    controlled: bool
    """Whether this custom resource is its controller."""
    inherited: bool
    """Whether an earlier custom resource of this name left it behind together with its claims."""
    claim_uids: frozenset[str]
    """The claims among its owners."""
    other_owners: tuple[Object, ...]
    """Owner references that are neither a claim nor a cluster of this name."""


def generated(spec: ClusterSpec, names: Names) -> tuple[str, ...]:
    """The Secrets whose loss affects clients: the cluster's own CA, and one for each user."""
    own_ca = spec.tls is not None and not Wish(spec.tls, names).given("members")
    users = spec.auth.users if spec.auth is not None else ()
    return (*([names.authority_secret] if own_ca else []), *(names.user_secret(user.name) for user in users))
