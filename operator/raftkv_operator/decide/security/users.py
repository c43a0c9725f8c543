"""Computes the steps that reconcile a cluster's users and roles with ``spec.auth``.

Authentication is enabled last.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from raftkv_operator.api.auth import ROOT, Auth, Permission, Step, StepKind
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action, Wait

MARKER_ROLE: Final = "declared-by-operator"
"""Marker role, without permissions, that is granted to every user declared in ``spec.auth``.

It lets the operator recognize and delete its own users after they are removed from the spec.
"""


@dataclass(frozen=True, slots=True)
class AuthState:
    """The observed authentication state of a cluster: its users, its roles and whether authentication is enabled."""

    enabled: bool = False
    users: Mapping[str, frozenset[str]] = field(default_factory=dict)
    roles: Mapping[str, frozenset[Permission]] = field(default_factory=dict)
    wrong_passwords: tuple[str, ...] = ()
    """Users that cannot log in with the password in their Secret."""


def steps(auth: Auth, found: AuthState) -> Iterator[Step]:
    """Yields, in order, every step toward ``auth`` that is possible now.

    Steps that depend on a missing role or user are yielded by a later call, after that role or user exists.
    """
    if ROOT in found.wrong_passwords:
        yield Step("SetPassword", ROOT)  # nothing else can be read without root's password
        return
    for role, desired in {MARKER_ROLE: frozenset[Permission](), **auth.roles}.items():
        if role not in found.roles:
            yield Step("AddRole", role)
            continue
        present = found.roles[role]
        # Grant before revoking, so that clients allowed by both the old and new permissions are never rejected.
        yield from (Step("Grant", role, permission=p) for p in sorted(desired - present))
        # A permission is identified by its key range. Granting another access type on the same range replaces it.
        kept = {(permission.key, permission.end) for permission in desired}
        yield from (Step("Revoke", role, permission=p) for p in sorted(present) if (p.key, p.end) not in kept)
    for user in auth.users:
        if user.name not in found.users:
            yield Step("AddUser", user.name)
            continue
        roles, present_roles = user.roles | {MARKER_ROLE}, found.users[user.name]
        yield from (Step("GrantRole", user.name, role) for role in sorted(roles - present_roles))
        yield from (Step("RevokeRole", user.name, role) for role in sorted(present_roles - roles))
    declared = {user.name for user in auth.users}
    for name, present_roles in sorted(found.users.items()):
        if MARKER_ROLE in present_roles and name not in declared:
            yield Step("DeleteUser", name)
    yield from (Step("SetPassword", name) for name in found.wrong_passwords)
    if auth.enabled != found.enabled:
        yield Step("Enable" if auth.enabled else "Disable")


_DESCRIPTIONS: Final[Mapping[StepKind, str]] = {
    "WriteSecret": "writing the connection Secret of user {0.name}",
    "AddRole": "adding role {0.name}",
    "Grant": "granting a permission to role {0.name}",
    "Revoke": "revoking a permission from role {0.name}",
    "AddUser": "adding user {0.name}",
    "GrantRole": "granting role {0.role} to user {0.name}",
    "RevokeRole": "revoking role {0.role} from user {0.name}",
    "DeleteUser": "deleting user {0.name}",
    "SetPassword": "setting the password of user {0.name}",
    "Enable": "enabling authentication",
    "Disable": "disabling authentication",
}


@dataclass(frozen=True, slots=True)
class ChangeAccounts(Action):
    """Changes a user or a role, or enables or disables authentication."""

    step: Step

    @property
    def task(self) -> str:
        """The failure-tracking key. It is specific to the step, so that one rejected step does not delay the others."""
        keys = (self.step.permission.key, self.step.permission.end) if self.step.permission else ""
        return f"{self.kind} {self.step.kind} {self.step.name} {self.step.role} {keys}".rstrip()

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return _DESCRIPTIONS[self.step.kind].format(self.step)


def accounts(view: ClusterView) -> Iterator[Action | Wait]:
    """Yields the pending changes to users and roles, which are due only after the cluster serves clients.

    Authentication is enabled only when no other step or problem remains. Enabling it earlier would lock out users that
    have not been created yet.
    """
    due, problem = view.observed.pending_auth_steps, view.observed.auth_problem
    if problem:
        yield Wait("Users", problem)
    yield from (ChangeAccounts(step) for step in due if step.kind != "Enable" or (len(due) == 1 and not problem))
