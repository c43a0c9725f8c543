"""Permission checks, following etcd's rules.

Reads are checked when they are served, and writes when they are applied. The check uses the users and roles at that
point, so a write has the same outcome on all members. A transaction is checked as a whole, including both branches at
every nesting level, before any of it is evaluated. The branch taken would otherwise reveal information about keys.

The `require_*` and `authorize_*` functions raise the `EtcdError` to return to an unauthorized caller. They are called
only while authentication is enabled.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct
from typing import Final, final

from raftkv_node.pb import rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.auth.permissions import UserPermissions
from raftkv_node.store.auth.sessions import ANY_PASSWORD, conditions_of, is_proof, password_digest, revision_of
from raftkv_node.store.auth.state import AuthState
from raftkv_node.store.errors import AUTH_OLD_REVISION, INVALID_AUTH_TOKEN, PERMISSION, USER_EMPTY
from raftkv_node.store.lease.state import Leases
from raftkv_node.store.operations import Delete, Put, Txn

_REVISION: Final = Struct(">Q")
_NEED_CURRENT_AUTH_REVISION: Final = frozenset((commands.PUT, commands.DELETE_RANGE, commands.TXN))


@final
class Caller:
    """The user who made a request, and the auth revision at the member that received it."""

    __slots__ = ("revision", "user")

    def __init__(self, user: str, revision: int) -> None:
        self.user: Final = user
        self.revision: Final = revision


def encode_caller(accounts: AuthState, user: str) -> bytes:
    """Encodes the payload of a CALLER command. It is empty if there is no user or authentication is disabled."""
    return _REVISION.pack(accounts.revision) + user.encode() if user and accounts.enabled else b""


def decode_caller(payload: bytes) -> Caller | None:
    """Decodes the payload of a CALLER command. Returns None for an unauthenticated caller."""
    if len(payload) <= _REVISION.size:
        return None
    revision: int = _REVISION.unpack_from(payload)[0]
    return Caller(payload[_REVISION.size :].decode(errors="replace"), revision)


def identified_user(accounts: AuthState, credential: bytes) -> str:
    """Returns the user whom a token hash or a proof identifies now, or "" if it has expired or was revoked."""
    name = accounts.sessions.user_of(credential)
    if not is_proof(credential):
        return name
    password, is_certificate = conditions_of(credential)
    user = accounts.users.get(name)
    if is_certificate:
        return "" if user is not None and user.password_only else name
    is_current = password == ANY_PASSWORD or (user is not None and password_digest(user.password) == password)
    return name if is_current else ""


def user_of(accounts: AuthState, token_hash: bytes) -> str:
    """Returns the user of a request's token, or "" if it has no token. Raises `EtcdError` for an invalid token."""
    if not token_hash:
        return ""
    user = identified_user(accounts, token_hash)
    if not user:
        is_certificate = is_proof(token_hash) and conditions_of(token_hash)[1]
        raise (USER_EMPTY if is_certificate else INVALID_AUTH_TOKEN).fresh()
    return user


def user_for_key_access(accounts: AuthState, token_hash: bytes) -> str:
    """Returns the user of a token, like `user_of`, for a request that accesses keys.

    Also raises `EtcdError` if the token carries an outdated auth revision, so that the client logs in again.
    """
    user = user_of(accounts, token_hash)
    if 0 < revision_of(token_hash) < accounts.revision:
        raise AUTH_OLD_REVISION.fresh()
    return user


def permissions_of(accounts: AuthState, user: str) -> UserPermissions:
    """Returns the permissions of `user`. Raises `EtcdError` if the name is empty or the user does not exist."""
    if not user:
        raise USER_EMPTY.fresh()
    permissions = accounts.permissions(user)
    if permissions is None:
        raise PERMISSION.fresh()
    return permissions


def require_root(permissions: UserPermissions) -> None:
    """Requires the `root` role. Raises `EtcdError` otherwise."""
    if not permissions.is_root:
        raise PERMISSION.fresh()


def require_read(permissions: UserPermissions, key: bytes, range_end: bytes) -> None:
    """Requires read permission on a key range, as for a range, a comparison or `prev_kv`. Raises `EtcdError`."""
    if not permissions.may_read(key, range_end):
        raise PERMISSION.fresh()


def _require_write(permissions: UserPermissions, key: bytes, range_end: bytes) -> None:
    if not permissions.may_write(key, range_end):
        raise PERMISSION.fresh()


def require_lease_write(permissions: UserPermissions, leases: Leases, lease: int) -> None:
    """Requires write permission on all keys of a lease. Raises `EtcdError` otherwise.

    Revoking a lease, renewing it and attaching a key to it all need this permission.
    """
    if not permissions.is_root and lease and not leases.keys_within(lease, permissions.writes):
        raise PERMISSION.fresh()


def require_lease_read(permissions: UserPermissions, leases: Leases, lease: int) -> None:
    """Requires read permission on all keys of a lease, in order to list them. Raises `EtcdError` otherwise."""
    if not permissions.is_root and not leases.keys_within(lease, permissions.reads):
        raise PERMISSION.fresh()


def authorize_put(permissions: UserPermissions, leases: Leases, put: Put) -> None:
    """Requires permission for a put, its lease and its `prev_kv`. Raises `EtcdError` otherwise."""
    _require_write(permissions, put.key, b"")
    require_lease_write(permissions, leases, put.lease)
    if put.prev_kv:
        require_read(permissions, put.key, b"")


def authorize_delete(permissions: UserPermissions, delete: Delete) -> None:
    """Requires permission for a deletion and its `prev_kv`. Raises `EtcdError` otherwise."""
    _require_write(permissions, delete.key, delete.range_end)
    if delete.prev_kv:
        require_read(permissions, delete.key, delete.range_end)


def authorize_txn(permissions: UserPermissions, leases: Leases, txn: rpc_pb2.TxnRequest) -> None:
    """Requires permission for all comparisons and both branches of a transaction, recursively. Raises `EtcdError`."""
    for _ in authorize_txn_in_steps(permissions, leases, Txn(txn)):
        pass


def authorize_txn_in_steps(permissions: UserPermissions, leases: Leases, txn: Txn) -> Iterator[int]:
    """Like `authorize_txn`, but yields after each operation, with the maximum number of keys that it has examined."""
    unchecked = [] if permissions.is_root else [txn]
    while unchecked:
        txn = unchecked.pop()
        for compare in txn.comparisons():
            require_read(permissions, compare.key, compare.range_end)
            yield 1
        for succeeded in (True, False):
            for op in txn.branch(succeeded):
                keys = 1
                if isinstance(op, Put):
                    authorize_put(permissions, leases, op)
                    keys += leases.max_checked_keys(op.lease)
                elif isinstance(op, Delete):
                    authorize_delete(permissions, op)
                elif isinstance(op, Txn):
                    unchecked.append(op)
                else:
                    require_read(permissions, op.key, op.range_end)
                yield keys


def authorize_read(
    accounts: AuthState, leases: Leases, user: str, request: rpc_pb2.RangeRequest | rpc_pb2.TxnRequest
) -> None:
    """Raises `EtcdError` unless `user` may run this range or read-only transaction, which bypasses the log."""
    permissions = permissions_of(accounts, user)
    if isinstance(request, rpc_pb2.RangeRequest):
        require_read(permissions, request.key, request.range_end)
    else:
        authorize_txn(permissions, leases, request)


def current_permissions(accounts: AuthState, caller: Caller | None) -> UserPermissions | None:
    """Returns the permissions of `caller`, or None unless the user exists and has the current auth revision."""
    return None if caller is None or caller.revision < accounts.revision else accounts.permissions(caller.user)


def may_put(accounts: AuthState, caller: Caller | None, key: bytes) -> bool:
    """Returns whether `caller` may put `key` with only a value, and has the current auth revision."""
    permissions = current_permissions(accounts, caller)
    return permissions is not None and permissions.may_write(key, b"")


def permissions_of_caller(kind: int, caller: Caller | None, accounts: AuthState) -> UserPermissions:
    """Returns the permissions of a log command's caller. Raises `EtcdError` if the caller is missing or outdated."""
    if caller is None:
        raise USER_EMPTY.fresh()
    if caller.revision < accounts.revision and kind in _NEED_CURRENT_AUTH_REVISION:
        raise AUTH_OLD_REVISION.fresh()
    return permissions_of(accounts, caller.user)


def authorize_command(kind: int, payload: bytes, caller: Caller | None, accounts: AuthState, leases: Leases) -> None:
    """Raises `EtcdError` unless `caller` may run this log command.

    The command must not be a put, a deletion or a transaction. One without a specific rule requires the `root` role.
    """
    if kind in commands.INTERNAL_KINDS:
        return
    permissions = permissions_of_caller(kind, caller, accounts)
    if kind == commands.LEASE_REVOKE:
        require_lease_write(permissions, leases, rpc_pb2.LeaseRevokeRequest.FromString(payload).ID)
    elif kind not in (commands.LEASE_GRANT, commands.LEASE_GRANT_WITH_ID):
        require_root(permissions)
