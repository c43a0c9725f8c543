"""Applies user, role and login commands, with etcd's errors.

Passwords are never hashed here, because hashing is deliberately slow and is not deterministic. The proposing member
hashes them beforehand.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv_node.pb import admin_pb2, auth_pb2, rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.auth.sessions import password_digest
from raftkv_node.store.auth.state import ROOT, AuthState
from raftkv_node.store.backend.chunk import Chunk
from raftkv_node.store.errors import (
    AUTH_FAILED,
    AUTH_NOT_ENABLED,
    INVALID_AUTH_MANAGEMENT,
    NAME_TOO_LONG,
    PERMISSION_NOT_GIVEN,
    PERMISSION_NOT_GRANTED,
    ROLE_EMPTY,
    ROLE_EXISTS,
    ROLE_NOT_FOUND,
    ROLE_NOT_GRANTED,
    ROOT_ROLE_MISSING,
    ROOT_USER_MISSING,
    USER_EMPTY,
    USER_EXISTS,
    USER_NOT_FOUND,
    EtcdError,
)

MAX_NAME_BYTES: Final = 255
"""Maximum length of a user or role name. Names are stored in LMDB keys, which are limited to 511 bytes."""
HASH_BYTES: Final = 32

Change = Callable[[Any, AuthState, Chunk], EtcdError | None]


def apply_auth(kind: int, payload: bytes, accounts: AuthState, chunk: Chunk) -> EtcdError | None:
    """Applies one user, role or login command. Returns the error for the client, or None on success.

    Raises `DecodeError` if the payload is not a valid request of that kind.
    """
    parse, change = _CHANGES[kind]
    return change(parse(payload), accounts, chunk)


# Authentication.


def _enable(_request: rpc_pb2.AuthEnableRequest, accounts: AuthState, chunk: Chunk) -> EtcdError | None:
    if accounts.enabled:
        return None
    root = accounts.users.get(ROOT)
    if root is None:
        return ROOT_USER_MISSING
    if ROOT not in root.roles:
        return ROOT_ROLE_MISSING
    accounts.enable(True, chunk)
    return None


def _disable(_request: rpc_pb2.AuthDisableRequest, accounts: AuthState, chunk: Chunk) -> EtcdError | None:
    if accounts.enabled:
        accounts.enable(False, chunk)
        accounts.bump(chunk)
    return None


class Login(NamedTuple):
    """A decoded login command, proposed after a member has verified the user's password."""

    token_hash: bytes
    proof: bytes
    """SHA-256 of the password hash that was verified. The login fails if the password has changed since."""
    name: str


def encode_login(token_hash: bytes, user: auth_pb2.User) -> bytes:
    """Encodes the payload of a LOG_IN command."""
    return token_hash + password_digest(user.password) + user.name


def _parse_login(payload: bytes) -> Login:
    if len(payload) <= 2 * HASH_BYTES:
        raise DecodeError("the login command is too short")
    name = payload[2 * HASH_BYTES :].decode(errors="replace")
    return Login(payload[:HASH_BYTES], payload[HASH_BYTES : 2 * HASH_BYTES], name)


def _log_in(login: Login, accounts: AuthState, _chunk: Chunk) -> EtcdError | None:
    if not accounts.enabled:
        return AUTH_NOT_ENABLED
    user = accounts.users.get(login.name)
    if user is None or not user.password or password_digest(user.password) != login.proof:
        return AUTH_FAILED
    accounts.sessions.begin(login.token_hash, login.name)
    return None


# Users.


def _add_user(request: rpc_pb2.AuthUserAddRequest, accounts: AuthState, chunk: Chunk) -> EtcdError | None:
    if not request.name:
        return USER_EMPTY
    if len(request.name.encode()) > MAX_NAME_BYTES:
        return NAME_TOO_LONG
    if request.name in accounts.users:
        return USER_EXISTS
    user = auth_pb2.User(name=request.name.encode(), options=request.options)
    if not request.options.no_password:
        user.password = request.hashedPassword.encode()
    accounts.put_user(user, chunk)
    accounts.bump(chunk)
    return None


def _delete_user(request: rpc_pb2.AuthUserDeleteRequest, accounts: AuthState, chunk: Chunk) -> EtcdError | None:
    if accounts.enabled and request.name == ROOT:
        return INVALID_AUTH_MANAGEMENT
    if request.name not in accounts.users:
        return USER_NOT_FOUND
    accounts.delete_user(request.name, chunk)
    accounts.sessions.end(request.name)
    accounts.bump(chunk)
    return None


def _change_password(
    request: rpc_pb2.AuthUserChangePasswordRequest, accounts: AuthState, chunk: Chunk
) -> EtcdError | None:
    user = accounts.users.get(request.name)
    if user is None:
        return USER_NOT_FOUND
    hashed = b"" if user.options.no_password else request.hashedPassword.encode()
    accounts.put_user(_updated_user(user, user.roles, hashed), chunk)
    accounts.sessions.end(request.name)
    accounts.bump(chunk)
    return None


def _set_password_only(
    request: admin_pb2.SetPasswordOnlyRequest, accounts: AuthState, chunk: Chunk
) -> EtcdError | None:
    user = accounts.users.get(request.user)
    if user is None:
        return USER_NOT_FOUND
    if user.password_only != request.password_only:
        accounts.set_password_only(request.user, request.password_only, chunk)
        accounts.bump(chunk)
    return None


def _grant_role(request: rpc_pb2.AuthUserGrantRoleRequest, accounts: AuthState, chunk: Chunk) -> EtcdError | None:
    user = accounts.users.get(request.user)
    if user is None:
        return USER_NOT_FOUND
    if request.role != ROOT and request.role not in accounts.roles:
        return ROLE_NOT_FOUND
    if request.role not in user.roles:
        accounts.put_user(_updated_user(user, sorted((*user.roles, request.role)), user.password), chunk)
        accounts.bump(chunk)
    return None


def _revoke_role(request: rpc_pb2.AuthUserRevokeRoleRequest, accounts: AuthState, chunk: Chunk) -> EtcdError | None:
    if accounts.enabled and request.name == request.role == ROOT:
        return INVALID_AUTH_MANAGEMENT
    user = accounts.users.get(request.name)
    if user is None:
        return USER_NOT_FOUND
    if request.role not in user.roles:
        return ROLE_NOT_GRANTED
    _remove_role(request.role, user, accounts, chunk)
    accounts.bump(chunk)
    return None


def _remove_role(role: str, user: auth_pb2.User, accounts: AuthState, chunk: Chunk) -> None:
    accounts.put_user(_updated_user(user, (name for name in user.roles if name != role), user.password), chunk)


def _updated_user(user: auth_pb2.User, roles: Iterable[str], hashed: bytes) -> auth_pb2.User:
    return auth_pb2.User(
        name=user.name, password=hashed, roles=roles, options=user.options, password_only=user.password_only
    )


# Roles.


def _add_role(request: rpc_pb2.AuthRoleAddRequest, accounts: AuthState, chunk: Chunk) -> EtcdError | None:
    if not request.name:
        return ROLE_EMPTY
    if len(request.name.encode()) > MAX_NAME_BYTES:
        return NAME_TOO_LONG
    if request.name in accounts.roles:
        return ROLE_EXISTS
    accounts.put_role(auth_pb2.Role(name=request.name.encode()), chunk)
    accounts.bump(chunk)
    return None


def _delete_role(request: rpc_pb2.AuthRoleDeleteRequest, accounts: AuthState, chunk: Chunk) -> EtcdError | None:
    if accounts.enabled and request.role == ROOT:
        return INVALID_AUTH_MANAGEMENT
    if request.role not in accounts.roles:
        return ROLE_NOT_FOUND
    accounts.delete_role(request.role, chunk)
    for name in accounts.holders(request.role):
        _remove_role(request.role, accounts.users[name], accounts, chunk)
    accounts.bump(chunk)
    return None


def _grant_permission(
    request: rpc_pb2.AuthRoleGrantPermissionRequest, accounts: AuthState, chunk: Chunk
) -> EtcdError | None:
    if not request.HasField("perm"):
        return PERMISSION_NOT_GIVEN
    granted = request.perm
    if not _is_interval(granted.key, granted.range_end):
        return INVALID_AUTH_MANAGEMENT
    role = accounts.roles.get(request.name)
    if role is None:
        return ROLE_NOT_FOUND
    permissions = list(role.keyPermission)
    for i, existing in enumerate(permissions):
        if (existing.key, existing.range_end) == (granted.key, granted.range_end):
            permissions[i] = granted
            break
    else:
        permissions.append(granted)
        permissions.sort(key=lambda permission: permission.key)
    accounts.put_role(auth_pb2.Role(name=role.name, keyPermission=permissions), chunk)
    accounts.bump(chunk)
    return None


def _revoke_permission(
    request: rpc_pb2.AuthRoleRevokePermissionRequest, accounts: AuthState, chunk: Chunk
) -> EtcdError | None:
    role = accounts.roles.get(request.role)
    if role is None:
        return ROLE_NOT_FOUND
    interval = (request.key, request.range_end)
    permissions = [perm for perm in role.keyPermission if (perm.key, perm.range_end) != interval]
    if len(permissions) == len(role.keyPermission):
        return PERMISSION_NOT_GRANTED
    accounts.put_role(auth_pb2.Role(name=role.name, keyPermission=permissions), chunk)
    accounts.bump(chunk)
    return None


def _is_interval(key: bytes, range_end: bytes) -> bool:
    """Returns whether `key` and `range_end` describe a valid, non-empty key range."""
    return bool(key) and (not range_end or range_end == b"\0" or key < range_end)


_CHANGES: Final[Mapping[int, tuple[Callable[[bytes], object], Change]]] = {
    commands.AUTH_ENABLE: (rpc_pb2.AuthEnableRequest.FromString, _enable),
    commands.AUTH_DISABLE: (rpc_pb2.AuthDisableRequest.FromString, _disable),
    commands.LOG_IN: (_parse_login, _log_in),
    commands.USER_ADD: (rpc_pb2.AuthUserAddRequest.FromString, _add_user),
    commands.USER_DELETE: (rpc_pb2.AuthUserDeleteRequest.FromString, _delete_user),
    commands.USER_CHANGE_PASSWORD: (rpc_pb2.AuthUserChangePasswordRequest.FromString, _change_password),
    commands.USER_SET_PASSWORD_ONLY: (admin_pb2.SetPasswordOnlyRequest.FromString, _set_password_only),
    commands.USER_GRANT_ROLE: (rpc_pb2.AuthUserGrantRoleRequest.FromString, _grant_role),
    commands.USER_REVOKE_ROLE: (rpc_pb2.AuthUserRevokeRoleRequest.FromString, _revoke_role),
    commands.ROLE_ADD: (rpc_pb2.AuthRoleAddRequest.FromString, _add_role),
    commands.ROLE_DELETE: (rpc_pb2.AuthRoleDeleteRequest.FromString, _delete_role),
    commands.ROLE_GRANT_PERMISSION: (rpc_pb2.AuthRoleGrantPermissionRequest.FromString, _grant_permission),
    commands.ROLE_REVOKE_PERMISSION: (rpc_pb2.AuthRoleRevokePermissionRequest.FromString, _revoke_permission),
}
