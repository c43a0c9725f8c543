"""Types for ``spec.auth``, which declares a cluster's users, roles and permissions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal, Self

from raftkv_operator.api import crd_defaults

ROOT: Final = "root"
ACCESSES: Final = ("Read", "Write", "ReadWrite")
"""Permission types. The index of each is its value in etcd's ``Permission.Type`` enum."""


@dataclass(frozen=True, slots=True, order=True)
class Permission:
    """Access to the key range [``key``, ``end``).

    As in etcd, an empty ``end`` selects the single key, and a zero byte selects all keys from ``key`` on.
    """

    key: bytes
    end: bytes
    access: str

    @classmethod
    def parse(cls, group: Mapping[str, str]) -> Self:
        """Parses one entry of a role's ``permissions``: either ``prefix``, or ``key`` with an optional ``rangeEnd``."""
        access = group.get("access", crd_defaults.AUTH_ROLES_PERMISSIONS_ACCESS)
        if "prefix" not in group:
            return cls(group["key"].encode(), group.get("rangeEnd", "").encode(), access)
        prefix = group["prefix"].encode()
        return cls(prefix or b"\0", _prefix_end(prefix), access)


StepKind = Literal[
    "WriteSecret",
    "AddRole",
    "Grant",
    "Revoke",
    "AddUser",
    "GrantRole",
    "RevokeRole",
    "DeleteUser",
    "SetPassword",
    "Enable",
    "Disable",
]


@dataclass(frozen=True, slots=True)
class Step:
    """One step in reconciling ``spec.auth``: a Secret write or a call to etcd's Auth service.

    A step never contains a password.
    """

    kind: StepKind
    name: str = ""
    role: str = ""
    permission: Permission | None = None


def _prefix_end(prefix: bytes) -> bytes:
    """Returns the range end for a prefix: the first key after all keys that start with it.

    Returns a zero byte, which means "no upper bound", if there is no such key.
    """
    trimmed = prefix.rstrip(b"\xff")
    return trimmed[:-1] + bytes([trimmed[-1] + 1]) if trimmed else b"\0"


@dataclass(frozen=True, slots=True)
class User:
    """A user who authenticates with a password."""

    name: str
    roles: frozenset[str] = frozenset()
    password_secret: str = ""
    """Name of a Secret whose ``password`` key holds the password. If empty, a random password is generated."""


@dataclass(frozen=True, slots=True)
class Auth:
    """The parsed ``spec.auth``. The operator does not modify users that were created manually."""

    enabled: bool
    users: tuple[User, ...]
    """The declared users, preceded by root."""
    roles: Mapping[str, frozenset[Permission]]

    @classmethod
    def parse(cls, spec: Mapping[str, Any]) -> Self | None:
        """Parses ``auth`` from a validated ``spec``. Returns None if it is unset."""
        group: Mapping[str, Any] | None = spec.get("auth")
        if group is None:
            return None
        return cls(
            enabled=bool(group.get("enabled", crd_defaults.AUTH_ENABLED)),
            users=(
                User(ROOT, frozenset({ROOT}), group.get("rootPasswordSecretName", "")),
                *(
                    User(entry["name"], frozenset(entry.get("roles", ())), entry.get("passwordSecretName", ""))
                    for entry in group.get("users", ())
                ),
            ),
            roles={
                entry["name"]: frozenset(map(Permission.parse, entry.get("permissions", ())))
                for entry in group.get("roles", ())
            },
        )
