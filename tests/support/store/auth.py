"""Builders for auth requests, and a store that applies them."""

from __future__ import annotations

from typing import Any

from raftkv_node.pb import auth_pb2, rpc_pb2

Permission = auth_pb2.Permission
READ, WRITE, READWRITE = Permission.READ, Permission.WRITE, Permission.READWRITE


def add_user(name: str, hashed: str = "$2a$10$hash", **options: bool) -> rpc_pb2.AuthUserAddRequest:
    return rpc_pb2.AuthUserAddRequest(
        name=name, hashedPassword=hashed, options=auth_pb2.UserAddOptions(**options) if options else None
    )


def delete_user(name: str) -> rpc_pb2.AuthUserDeleteRequest:
    return rpc_pb2.AuthUserDeleteRequest(name=name)


def change_password(name: str, hashed: str) -> rpc_pb2.AuthUserChangePasswordRequest:
    return rpc_pb2.AuthUserChangePasswordRequest(name=name, hashedPassword=hashed)


def grant_role(user: str, role: str) -> rpc_pb2.AuthUserGrantRoleRequest:
    return rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role)


def revoke_role(user: str, role: str) -> rpc_pb2.AuthUserRevokeRoleRequest:
    return rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role)


def add_role(name: str) -> rpc_pb2.AuthRoleAddRequest:
    return rpc_pb2.AuthRoleAddRequest(name=name)


def delete_role(name: str) -> rpc_pb2.AuthRoleDeleteRequest:
    return rpc_pb2.AuthRoleDeleteRequest(role=name)


def grant(role: str, key: bytes, end: bytes = b"", kind: Any = READWRITE) -> rpc_pb2.AuthRoleGrantPermissionRequest:
    permission = Permission(permType=kind, key=key, range_end=end)
    return rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission)


def revoke(role: str, key: bytes, end: bytes = b"") -> rpc_pb2.AuthRoleRevokePermissionRequest:
    return rpc_pb2.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=end)
